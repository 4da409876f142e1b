"""Catalogue commands and their encoding in the metadata log.

A command is the CBOR array [FORMAT, kind, *fields]. New versions may only append fields or kinds. A replica must
stop at an unknown kind (CommandUnknown).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import astuple, dataclass, field
from typing import Any, get_origin, get_type_hints

import cbor2

from cluster.model.account_commands import ACCOUNT_NUMBERS, AccountCommand
from cluster.model.definition_commands import NUMBERS, ChangeClusterSettings, ConfigureFanout, Definition
from cluster.model.features import (
    ACCOUNTING_FEATURE,
    AUTHENTICATION_FEATURE,
    DEFINITIONS_FEATURE,
    EXTENDED_OPERATIONS_FEATURE,
    FIRST_FEATURE,
    PARITY_FEATURE,
)
from cluster.model.key_commands import KEY_NUMBERS, KeyCommand, MoveStrings, RewindTime
from cluster.model.names import feature_of_name
from cluster.model.subscription_commands import (
    SUBSCRIPTION_NUMBERS,
    ChangeSubscription,
    Subscribe,
    SubscriptionCommand,
)
from cluster.model.subscription_settings import SubscriptionSettings
from cluster.model.topic_settings import KINDS, declared_feature, feature_of_partitions, feature_of_settings
from replication.machine.interface import NewerVersion
from replication.runtime.environment import Buffer

FORMAT = 1
"""Version of the encoding of commands."""


class CommandUnknown(NewerVersion):
    """A committed command that this version cannot read."""


@dataclass(frozen=True, slots=True)
class Bootstrap:
    """Initialize the cluster with its id and internal topics."""

    cluster_id: str
    log_time_ms: int
    initial_nodes: Mapping[int, int] = field(default_factory=lambda: {1: 0}, hash=False)
    """The id of each founding node's data directory, by node id."""
    coordinators: int = 1
    """Partition count of the internal topic for offsets and consumer groups. Fixed for the cluster's lifetime."""


@dataclass(frozen=True, slots=True)
class AddNode:
    """Allocate an id to a joining node. A retry with the same `disk` (data directory id) gets the same id."""

    disk: int
    name: str
    peer: str
    """The node's peer address, as host:port."""
    native: str
    rack: str
    features: int
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class RegisterNode:
    """Record that a node has started or restarted, with its current addresses.

    Safe to retry or delay: repeating the current `start` changes nothing, and an older one is rejected.
    """

    node_id: int
    name: str
    log_time_ms: int
    start: int = 0
    """How many times the node has started, or 0 to add one to the count in the catalogue."""
    native: str = ""
    """The node's client address as host:port, or empty if not advertised."""
    peer: str = ""
    """The node's peer address as host:port, or empty to keep the previous one."""
    rack: str = ""
    """The rack label used to spread replicas, or empty for none."""
    features: int = 0
    """The highest feature level the node supports."""


@dataclass(frozen=True, slots=True)
class ChangeNode:
    """Set a node to "active", "draining" (move its replicas away) or "leaving" (drain, then remove)."""

    node_id: int
    state: str
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class SetLiveness:
    """Mark a node as dead or alive again. Ignored if `incarnation` is not the node's current start count."""

    node_id: int
    incarnation: int
    dead: bool
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class RemoveNode:
    """Remove a leaving node that has no replicas left. Its id is never reused."""

    node_id: int
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class CreateTopic:
    """Create a topic or queue, with one new Raft group per partition."""

    kind: str
    name: str
    settings: Mapping[str, Any] = field(hash=False)
    log_time_ms: int
    avoid: list[int] = field(default_factory=list, hash=False)
    """Nodes that are down. They get replicas only as a last resort."""


@dataclass(frozen=True, slots=True)
class DeleteTopic:
    """Delete a topic or queue and its Raft groups."""

    name: str
    topic_id: int
    """The expected id, which protects a topic recreated under the same name. Use 0 to skip the check."""
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class ResizeTopic:
    """Increase the partition count or change the replication factor of a topic or queue."""

    name: str
    partitions: int
    """The new partition count, or 0 to leave it unchanged."""
    replicas: int
    """The new replication factor, or 0 to leave it unchanged."""
    log_time_ms: int
    avoid: list[int] = field(default_factory=list, hash=False)
    """Nodes that are down. They get replicas only as a last resort."""


@dataclass(frozen=True, slots=True)
class ChangeTopic:
    """Change the settings of an existing topic or queue."""

    name: str
    settings: Mapping[str, Any] = field(hash=False)
    """Only the settings to change."""
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class ChangeTopicIf(ChangeTopic):
    """Change settings only if the id and the `attributes` are as expected (compare-and-set)."""

    topic_id: int
    attributes: Mapping[str, Any] = field(hash=False)


@dataclass(frozen=True, slots=True)
class Reassign:
    """Choose the nodes that should host a Raft group's replicas, with the preferred leader first."""

    group: int
    epoch: int
    """The assignment epoch this command is based on. The command is rejected if the epoch has changed."""
    places: list[list[int]] = field(hash=False)
    """One [node, is_voter] pair per replica, with 1 for a voter and 0 for a learner."""
    renew: list[int] = field(hash=False)
    """Nodes whose replica was lost and must be replaced by a new one."""
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class CompleteReassignment:
    """Record that a Raft group has reached its target members, so that removed replicas may be deleted."""

    group: int
    epoch: int
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class AllocateProducers:
    """Give a node a block of producer ids to hand out."""

    node_id: int
    incarnation: int
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class ActivateFeatures:
    """Activate a feature level that all nodes support. Older nodes can no longer join."""

    features: int
    log_time_ms: int


Command = (
    Bootstrap
    | RegisterNode
    | CreateTopic
    | DeleteTopic
    | AllocateProducers
    | AddNode
    | ChangeNode
    | RemoveNode
    | ResizeTopic
    | Reassign
    | CompleteReassignment
    | SetLiveness
    | Definition
    | ChangeClusterSettings
    | ChangeTopic
    | SubscriptionCommand
    | ActivateFeatures
    | AccountCommand
    | KeyCommand
    | MoveStrings
    | RewindTime
)

_NUMBERS: dict[type[Command], int] = {
    Bootstrap: 1,
    RegisterNode: 2,
    CreateTopic: 3,
    DeleteTopic: 4,
    AllocateProducers: 5,
    AddNode: 6,
    ChangeNode: 7,
    RemoveNode: 8,
    ResizeTopic: 9,
    Reassign: 10,
    CompleteReassignment: 11,
    SetLiveness: 12,
    ChangeTopic: 30,
    ActivateFeatures: 75,
    ChangeTopicIf: 185,
    **NUMBERS,
    **ACCOUNT_NUMBERS,
    **SUBSCRIPTION_NUMBERS,
    **KEY_NUMBERS,
}
_REQUIRED_FIELDS: dict[type[Command], int] = {Bootstrap: 2, RegisterNode: 3, CreateTopic: 4}
"""The original field count of commands that later gained optional fields."""
_KINDS: dict[int, type[Command]] = {number: kind for kind, number in _NUMBERS.items()}


def _field_types(kind: type) -> tuple[type, ...]:
    """Return the type that each of a command's fields has when decoded from CBOR."""
    declared = (get_origin(hint) or hint for hint in get_type_hints(kind).values())
    return tuple(dict if each is Mapping else each for each in declared)


_FIELD_TYPES = {kind: _field_types(kind) for kind in _NUMBERS}


def feature_of(command: Command) -> int:
    """Return the feature level that a command's kind, names and topic or subscription settings require.

    cluster/catalogue/command_features.py adds the levels of cluster settings.
    """
    names = [command.name] if isinstance(command, CreateTopic | Subscribe) else []
    if isinstance(command, CreateTopic | ChangeTopic | Subscribe):
        names.append(command.settings.get("dead_letter", ""))
    return max([_feature_of_kind(command), _feature_of_settings(command), *map(feature_of_name, names)])


def _feature_of_settings(command: Command) -> int:
    if isinstance(command, CreateTopic):
        return feature_of_settings(command.kind, command.settings)
    if isinstance(command, ChangeTopic):
        return max(feature_of_settings(kind, command.settings) for kind in KINDS)
    if isinstance(command, Subscribe | ChangeSubscription):
        return declared_feature(SubscriptionSettings, command.settings)
    return FIRST_FEATURE


def _feature_of_kind(command: Command) -> int:
    if isinstance(command, ResizeTopic):
        return feature_of_partitions(command.partitions)
    if isinstance(command, MoveStrings | RewindTime):
        return PARITY_FEATURE
    if isinstance(command, ChangeSubscription | ChangeTopicIf | KeyCommand):
        return ACCOUNTING_FEATURE
    if type(command) in ACCOUNT_NUMBERS:
        return AUTHENTICATION_FEATURE
    if isinstance(command, ConfigureFanout):
        return ACCOUNTING_FEATURE
    if isinstance(command, ChangeTopic | ActivateFeatures) or type(command) in SUBSCRIPTION_NUMBERS:
        return EXTENDED_OPERATIONS_FEATURE
    return DEFINITIONS_FEATURE if type(command) in NUMBERS else FIRST_FEATURE


def encode_command(command: Command) -> bytes:
    return cbor2.dumps([FORMAT, _NUMBERS[type(command)], *astuple(command)], canonical=True)


def decode_command(payload: Buffer) -> Command:
    """Decode a log entry payload. Raises CommandUnknown, which omits field values because they may be secret."""
    try:
        parts = cbor2.loads(bytes(payload))
    except (cbor2.CBORError, ValueError, EOFError) as error:
        raise CommandUnknown(f"a command of {len(payload)} bytes is not CBOR: {error}") from error
    if not isinstance(parts, list) or len(parts) < 2 or parts[0] != FORMAT:
        raise CommandUnknown(f"{len(payload)} bytes are not a command of format {FORMAT}")
    kind = _KINDS.get(parts[1]) if isinstance(parts[1], int) else None
    if kind is None:
        raise CommandUnknown(f"there is no command {parts[1]!r:.100} in format {FORMAT}")
    values, types = parts[2:], _FIELD_TYPES[kind]
    required = _REQUIRED_FIELDS.get(kind, len(types))
    if not required <= len(values) <= len(types) or not all(
        type(v) is t for v, t in zip(values, types, strict=False)
    ):
        raise CommandUnknown(
            f"{kind.__name__} with fields of types {[type(value).__name__ for value in values]!r:.100}"
        )
    return kind(*values)
