"""Applies a committed command to the catalogue: checks its feature level and passes it to its handler.

The handlers for nodes, topics, replicas and definitions are in the `*_changes.py` modules. The rest are here.
"""

from __future__ import annotations

from cluster.catalogue import definition_changes, node_changes, replica_changes, topic_changes
from cluster.catalogue.command_features import feature_to_apply
from cluster.catalogue.machine import (
    COORDINATOR_TOPIC,
    COORDINATORS_MAX,
    METADATA_GROUP,
    PRODUCER_BLOCK_IDS,
    Catalogue,
    ProducerBlock,
    Result,
    Value,
    initial_voters,
)
from cluster.model.account_commands import AccountCommand
from cluster.model.commands import (
    ActivateFeatures,
    ActivateWithoutOldNodes,
    AddNode,
    AddShard,
    AllocateProducers,
    Bootstrap,
    ChangeMirrors,
    ChangeNode,
    ChangeTopic,
    Command,
    CompleteReassignment,
    CreateTopic,
    DeleteTopic,
    FinishRestore,
    Reassign,
    RecordArchive,
    RecordCheckpoint,
    RecordClaim,
    RegisterNode,
    RemoveNode,
    ResizeTopic,
    RestoreTopic,
    SetHomes,
    SetLiveness,
    SetShards,
    decode_command,
)
from cluster.model.comparison_commands import ComparisonCommand, RecordMismatch
from cluster.model.definition_commands import ChangeClusterSettings, Definition
from cluster.model.mirror_commands import ApproveFinish, RecordCopiedGroups
from cluster.model.redis_key_commands import ChangeKeys, ExpireKeys, KeyCommand, MoveStrings, RewindTime
from cluster.model.subscription_commands import SubscriptionCommand
from cluster.model.time_shift import TimeShift
from cluster.model.topic_settings import settings_from
from cluster.placement.assignment import initial_metadata_assignment
from plait.wire.errors import AlreadyExists, BadRequest, NotFound, PlaitError, Unavailable
from replication.runtime.environment import Buffer

CLUSTER_ID_CHARACTERS_MAX = 64

_MayPrecedeActivation = (
    CreateTopic
    | ResizeTopic
    | ChangeTopic
    | SubscriptionCommand
    | Definition
    | AccountCommand
    | ChangeClusterSettings
    | KeyCommand
    | AddShard
    | SetShards
    | FinishRestore
    | ActivateFeatures
)
"""Commands that may use any level that all nodes support. Most handlers then activate it."""


def apply_command(catalogue: Catalogue, index: int, payload: Buffer) -> Result:
    """Apply a committed command. Raises CommandUnknown without changing the state."""
    assert index > catalogue.applied_index, f"index {index} is not after {catalogue.applied_index}: applied twice"
    command = decode_command(payload)
    catalogue.applied_index = index
    # If look_ahead.py has computed the topics' new settings, the topic table uses them for this command.
    catalogue.topic_table.planned = catalogue.prepared_topics.pop(index, None)
    before = catalogue.version
    try:
        value = _apply(catalogue, command)
    except PlaitError as error:
        assert catalogue.version == before, "a rejected command changed the catalogue"
        return Result(command, value=None, error=error, changed=False, version=catalogue.version)
    finally:
        catalogue.topic_table.planned = None
        catalogue.prepared_assignments = {}
    return Result(command, value, error=None, changed=catalogue.version != before, version=catalogue.version)


def _apply(catalogue: Catalogue, command: Command) -> Value:
    if isinstance(command, Bootstrap):
        return _bootstrap(catalogue, command)
    if not catalogue.cluster_id:
        raise Unavailable("the cluster is not bootstrapped yet; nothing was done; try again")
    if isinstance(command, ActivateWithoutOldNodes):  # it precedes its own level
        _activate_without_old_nodes(catalogue, command)
        return None
    needed = _check_command_level(catalogue, command)
    match command:
        case RestoreTopic():
            return topic_changes.restore(catalogue, command, needed)
        case FinishRestore():
            topic_changes.finish_restore(catalogue, command)
            return None
        case RecordArchive() | RecordClaim() | RecordCheckpoint():
            # The version is not raised. Otherwise every checkpoint would back up the definitions again.
            catalogue.archives.apply(command)
            return None
        case ChangeMirrors() | ApproveFinish() | RecordCopiedGroups():
            definition_changes.change_mirrors(catalogue, command)
            return None
        case CreateTopic():
            return topic_changes.create(catalogue, command, needed)
        case DeleteTopic():
            return topic_changes.delete(catalogue, command)
        case ResizeTopic():
            return topic_changes.resize(catalogue, command, needed)
        case ChangeTopic():
            return topic_changes.change(catalogue, command, needed)
        case AllocateProducers():
            return _allocate_producers(catalogue, command)
        case Reassign():
            return replica_changes.reassign(catalogue, command)
        case CompleteReassignment():
            return replica_changes.complete_reassignment(catalogue, command)
        case SetHomes():
            replica_changes.set_homes(catalogue, command)
            return None
        case RegisterNode():
            return node_changes.register(catalogue, command)
        case AddNode():
            return node_changes.add(catalogue, command)
        case ChangeNode():
            return node_changes.change_state(catalogue, command)
        case SetShards():
            return node_changes.set_shards(catalogue, command)
        case RemoveNode():
            return node_changes.remove(catalogue, command)
        case SetLiveness():
            return node_changes.set_liveness(catalogue, command)
        case ActivateFeatures():
            _activate_features(catalogue, command)
            return None
        case ChangeKeys() | ExpireKeys():
            definition_changes.change_keys(catalogue, command, needed)
            return None
        case MoveStrings():
            return topic_changes.move_strings(catalogue, command)
        case RewindTime():
            _rewind_time(catalogue, command)
            return None
    if isinstance(command, SubscriptionCommand):
        return definition_changes.change_subscriptions(catalogue, command, needed)
    if isinstance(command, ComparisonCommand):
        _change_comparisons(catalogue, command)
        return None
    definition_changes.apply_definition(catalogue, command, needed)
    return None


def _check_command_level(catalogue: Catalogue, command: Command) -> int:
    """Return the level that a logged command needs. Raises Unavailable if an older replica refuses it."""
    needed = feature_to_apply(command, catalogue.nodes())
    available = catalogue.features_supported if isinstance(command, _MayPrecedeActivation) else catalogue.features
    if needed > available:
        raise catalogue.level_error(needed)
    return needed


def _bootstrap(catalogue: Catalogue, command: Bootstrap) -> str:
    if not 0 < len(command.cluster_id) <= CLUSTER_ID_CHARACTERS_MAX:
        raise BadRequest(f"a cluster id has 1 to {CLUSTER_ID_CHARACTERS_MAX} characters")
    if not 0 < command.coordinators <= COORDINATORS_MAX:
        raise BadRequest(f"a cluster has 1 to {COORDINATORS_MAX} coordinators, not {command.coordinators}")
    if catalogue.cluster_id and catalogue.cluster_id != command.cluster_id:
        raise AlreadyExists(
            f"cannot bootstrap {command.cluster_id}: this is already cluster {catalogue.cluster_id}"
        )
    if not catalogue.cluster_id:
        if not command.initial_nodes:
            raise BadRequest("bootstrapping a cluster requires at least one node")
        catalogue.node_table.bootstrap(command.initial_nodes, command.log_time_ms)
        catalogue.cluster_id = command.cluster_id
        catalogue.assignments.put(
            METADATA_GROUP, initial_metadata_assignment(initial_voters(command.initial_nodes))
        )
        settings = settings_from("topic", {"partitions": command.coordinators, "retention_ms": None})
        created_ms = catalogue.bump_version(command.log_time_ms)
        topic_changes.add(catalogue, "topic", COORDINATOR_TOPIC, settings, created_ms, command)
    return catalogue.cluster_id


def _activate_features(catalogue: Catalogue, command: ActivateFeatures) -> None:
    if command.features > catalogue.features_supported:
        raise Unavailable(f"not every node supports feature level {command.features}; nothing was changed")
    _raise_level(catalogue, command)


def _activate_without_old_nodes(catalogue: Catalogue, command: ActivateWithoutOldNodes) -> None:
    if not catalogue.only_old_nodes_lack(command.features, command.floor):
        raise Unavailable(f"not every node supports feature level {command.features}; nothing was changed")
    _raise_level(catalogue, command)


def _raise_level(catalogue: Catalogue, command: ActivateFeatures) -> None:
    if command.features > catalogue.features_used:
        raised_ms = catalogue.bump_version(command.log_time_ms)
        catalogue.comparisons.on_level_raised(catalogue.features_used, command.features, raised_ms)
        catalogue.features_used = command.features


def _change_comparisons(catalogue: Catalogue, command: ComparisonCommand) -> None:
    """The version is not raised for each comparison, or every one would back up the definitions again."""
    if isinstance(command, RecordMismatch):
        if catalogue.assignments.get(command.group) is None:  # it was deleted meanwhile
            return
        catalogue.version = max(catalogue.version, command.min_version)
    catalogue.comparisons.apply(command)


def _allocate_producers(catalogue: Catalogue, command: AllocateProducers) -> ProducerBlock:
    node = catalogue.node_table.get(command.node_id)
    if node is None or node.incarnation != command.incarnation:
        raise NotFound(
            f"cannot allocate producer ids: incarnation {command.incarnation} of node "
            f"{command.node_id} is not current"
        )
    catalogue.bump_version(command.log_time_ms)
    first = catalogue.next_producer
    catalogue.next_producer += PRODUCER_BLOCK_IDS
    return ProducerBlock(first, catalogue.next_producer - 1)


def _rewind_time(catalogue: Catalogue, command: RewindTime) -> None:
    """Move the log time back after a clock was ahead, with the deadlines that were derived from it."""
    shift = TimeShift.rewind(catalogue.log_time_ms, command.log_time_ms)
    deadlines = catalogue.keys.deadlines
    deadlines.update({name: shift.of_key_deadline(deadline_ms) for name, deadline_ms in deadlines.items()})
    for name, old in catalogue.accounts.old_passwords.items():
        rotated_ms = old.until_ms - old.kept_ms
        if rotated_ms > shift.since_ms:  # the clock was ahead at the rotation
            catalogue.accounts.old_passwords[name] = old._replace(until_ms=old.until_ms + shift.by_ms)
    if catalogue.moves_paused_at_ms is not None:
        catalogue.moves_paused_at_ms = shift.of(catalogue.moves_paused_at_ms)
    catalogue.version += 1  # not `bump_version`, which only moves the log time forward
    catalogue.log_time_ms = shift.of(catalogue.log_time_ms)
