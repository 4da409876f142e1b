"""The metadata service: this node's catalogue replica and the operations that change the catalogue.

Commands are forwarded to the catalogue's leader and return only after the local replica has applied them, so
callers read their own writes.

`catalogue.features` is the feature level.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from hashlib import sha256
from typing import Any

import structlog
import trio
from msgspec.structs import replace

from cluster.catalogue import handlers, look_ahead
from cluster.catalogue.cluster_settings import validate_change
from cluster.catalogue.command_features import CATALOGUE_LEVELS, feature_to_propose
from cluster.catalogue.machine import Catalogue, ProducerBlock, Result, Value
from cluster.catalogue.snapshot import StagedSnapshot
from cluster.catalogue.topics import Expected, Topic
from cluster.model.command_table import CATALOGUE
from cluster.model.commands import (
    AddNode,
    AddShard,
    AllocateProducers,
    Bootstrap,
    ChangeNode,
    ChangeTopic,
    ChangeTopicIf,
    Command,
    CreateLocalTopic,
    CreateOwnedTopic,
    CreateTopic,
    DeleteTopic,
    RegisterNode,
    ResizeTopic,
    decode_command,
    encode_command,
)
from cluster.model.definition_commands import ChangeClusterSettings
from cluster.model.features import FIRST_FEATURE, FLOOR
from cluster.model.level_rules import level_of
from cluster.model.nodes import Node
from cluster.model.spread_commands import spread
from cluster.model.topic_settings import (
    check_applicable,
    check_tiering,
    level_for_kind,
    may_end_by_itself,
    settings_changed,
    settings_from,
)
from node.metadata.copier import CatalogueCopier
from node.metadata.floor import LeadsToFloor, why_below_floor
from node.metadata.misplaced import misplaced_groups
from node.metadata.quorum import Quorum, quorum_of
from node.metadata.rpc import CatalogueRpc
from node.metadata.visibility import CATCH_UP_MS, CatalogueVisibility, ReadLocally
from node.metadata.voter_reads import VoterReads
from node.metadata.waiters import CatalogueWaiters, Progress
from node.raft_groups.command_replica import CommandReplica
from node.raft_groups.leader_hints import LeaderHints
from node.raft_groups.log_gate import LogGate
from node.raft_groups.outages import Outages
from node.records.entries import KIND_COMMANDS
from plait.wire.errors import NameInvalid, OutcomeUnknown, PlaitError, StorageDamaged, Unavailable
from plait.wire.native.pinning import parse_pinned
from plait.wire.native.requests.backup import is_restore_marker
from plait.wire.queue_arguments import without_policy
from replication.group.witness import Witness, is_confirmed_by, witness_of
from replication.machine.interface import Entry, RestoreCallback, Steps
from replication.machine.time_slice import TimeSlice
from replication.peers.join import Join
from replication.peers.peers import Peers
from replication.runtime.actor import ActorScheduler
from replication.runtime.environment import Environment, Tasks
from replication.runtime.promise import Promise, rejected, resolved, spawn

_logger = structlog.get_logger("plait.node")

PRODUCER_EPOCH = 0
"""The epoch of a new producer id."""
JOIN_RETRY_MS = 100
"""Delay before a failed node registration is retried."""
JOIN_WARN_INTERVAL_MS = 5_000
"""Interval between warnings that the node cannot register."""


class Metadata:
    """Reads and changes the catalogue: the cluster's nodes, topics and settings, replicated in Raft group 0."""

    def __init__(
        self,
        scheduler: ActorScheduler,
        tasks: Tasks,
        environment: Environment,
        node_id: int,
        bootstrap: Bootstrap | None,
        peers: Peers,
    ) -> None:
        """`bootstrap` is the command that initializes a new cluster, or None if this node must not send it."""
        self.catalogue = Catalogue()
        self.outages = Outages(scheduler, peers, self.catalogue)
        self.leader_hints = LeaderHints(self.catalogue, self.outages.lost_majority)
        self.unreachable_nodes = self.outages.unreachable_nodes
        # A leader's catalogue is current, so its refusal can be final.
        gate = LogGate(lambda: self.catalogue.features, payload_level, self.catalogue.level_error)
        # The lambda looks up `on_role_change` at each call, because that callback is set later.
        self.replica = CommandReplica(
            scheduler, "metadata", self, self.leader_hints.refusal, lambda: self.on_role_change(), gate
        )
        self.node_id = node_id
        self.incarnation = 0
        """The number of this start of the node, or 0 until `join` has registered it."""
        self.has_archive = environment.objects is not None
        self.create_deferred: Callable[[str], Awaitable[None]] = lambda name: resolved(None).wait()
        """Adds a temporary queue of this name to the catalogue, if there is one.

        A new temporary queue exists only on its connection's node at first, because many are deleted again at
        once.
        """
        self.on_change: Callable[[Result | None], None] = lambda result: None
        """Called with the result of each catalogue change, or with None after a snapshot is installed."""
        self.on_misplaced: Callable[[set[int]], None] = lambda groups: None
        """Called before `on_change` with the Raft groups that a rebuilt catalogue had wrong (misplaced.py)."""
        self.nodes_without_space: Callable[[], list[int]] = list
        """Returns the nodes that are short of disk space. The default returns an empty list."""
        self.on_role_change: Callable[[], None] = lambda: None
        """Called when the Raft role of the local catalogue replica changes."""
        self._bootstrap = bootstrap
        self._clock = environment.clock
        self._tasks = tasks
        self._peers = peers
        self._rpc = CatalogueRpc(
            peers,
            self.replica.submit,
            self._confirmed_version,
            self._confirmed_quorum,
            lambda: self.catalogue.applied_index,
        )
        self._voter_reads = VoterReads(peers, self.replica)
        # While the local disk is stalled, the copier fetches commands from a peer and applies them ahead of Raft.
        self.copier = CatalogueCopier(
            environment, peers, self.catalogue, self._raft_leader, self.apply_command, self.restore
        )
        self._waiters = CatalogueWaiters(self.catalogue)
        self._last_barrier_ns = 0  # when the last successful read barrier began
        self._nodes_changed_ns = 0  # when a peer last came up or went down
        peers.on_node.append(self._node_changed)
        self.visibility = CatalogueVisibility(peers, self.catalogue, self._reach_version)
        self._block = ProducerBlock(first=1, last=0)  # producer ids that this node can still issue; none yet
        self._block_lock = trio.Lock()

    @property
    def cluster_id(self) -> str:
        """The cluster id, or an empty string before the bootstrap."""
        return self.catalogue.cluster_id

    @property
    def leader(self) -> int:
        """The node that leads the catalogue, or 0 if that is unknown."""
        return self.copier.leader

    @property
    def has_reached_floor(self) -> bool:
        return self.catalogue.features_used >= FLOOR

    @property
    def leads_above_floor(self) -> bool:
        """Whether this node leads the catalogue, and may propose any command."""
        return self.replica.ready and self.has_reached_floor

    @property
    def is_being_rebuilt(self) -> bool:
        """Whether the local catalogue must not be trusted until the leader's snapshot has replaced it."""
        group = self.replica.group
        return group is not None and group.needs_snapshot

    # Operations

    async def join(self, registration: RegisterNode) -> None:
        """Initialize the cluster if it is new, and record in the catalogue that this node has started.

        Retries until the local catalogue has the record, the floor, and all features that every node supports.
        Raises StorageDamaged, or AlreadyExists if a later start is already recorded or the node was removed.
        """
        next_warning_ns = self._clock.monotonic_ns() + JOIN_WARN_INTERVAL_MS * 1_000_000
        while True:
            if self.replica.failure:
                # A disk failure stops the node with a more specific error. Let that one come first.
                await self._clock.sleep_ms(JOIN_RETRY_MS)
                raise StorageDamaged(f"the catalogue cannot be served: {self.replica.failure}")
            try:
                await self._bootstrap_if_needed()
                node = await self.submit(replace(registration, log_time_ms=self._clock.wall_ms()))
                # Wait for node/metadata/feature_upgrade.py to raise the feature level.
                while self.catalogue.features_used < max(FLOOR, self.catalogue.features_supported):
                    await self.wait_for_version(self.catalogue.version + 1)
            except PlaitError as error:
                if not error.retriable:
                    raise
                now_ns = self._clock.monotonic_ns()
                if now_ns >= next_warning_ns:
                    next_warning_ns = now_ns + JOIN_WARN_INTERVAL_MS * 1_000_000
                    _logger.warning(
                        "waiting for a majority of the nodes", why=why_below_floor(self.catalogue) or error.message
                    )
                await self._clock.sleep_until(now_ns + JOIN_RETRY_MS * 1_000_000)
            else:
                assert isinstance(node, Node)
                self.incarnation = node.incarnation
                return

    async def create(
        self,
        kind: str,
        name: str,
        settings: dict[str, Any],
        record_limit_bytes: int,
        owner: str = "",
        is_local: bool = False,
    ) -> Topic:
        """Create a topic or queue. `is_local` asks for its leader to be on this host. Raises PlaitError."""
        if is_restore_marker(name):
            raise NameInvalid(f"the name {name!r} is reserved for `plait restore`; choose another")
        declared = settings_from(kind, settings, record_limit_bytes)
        check_tiering(declared, self.has_archive)
        check_applicable(kind, settings)
        await self.require_level(level_for_kind(kind, settings))
        fields = kind, name, _declarable(settings), self._clock.wall_ms(), self._nodes_to_avoid()
        command = CreateTopic(*fields)
        if is_local and self.catalogue.is_led_where_declared(name, declared):
            command = CreateLocalTopic(*fields, owner, self.catalogue.host_of(self.node_id))
        elif owner:
            command = CreateOwnedTopic(*fields, owner)
        # Skip the command if the topic certainly exists with these settings already.
        existing = self.catalogue.existing_topic(command) if self.catalogue.topic(name) else None
        if existing is not None and self.is_known_to_exist(existing):
            return existing
        topic = await self.submit(command)
        assert isinstance(topic, Topic)
        return topic

    def _nodes_to_avoid(self) -> list[int]:
        """Return the nodes that should get no new replica: the unreachable ones, or else those with full disks.

        If both kinds were avoided, a new partition might be placed on unreachable nodes instead of full ones.
        """
        return self.unreachable_nodes() or self.nodes_without_space()

    async def resize(self, name: str, partitions: int, replicas: int) -> Topic:
        """Add partitions or change the replication factor. Pass 0 to keep a value. Raises PlaitError."""
        topic = await self.submit(
            ResizeTopic(name, partitions, replicas, self._clock.wall_ms(), self._nodes_to_avoid())
        )
        assert isinstance(topic, Topic)
        return topic

    async def change(
        self, name: str, settings: dict[str, Any], record_limit_bytes: int, expected: Expected | None = None
    ) -> Topic:
        """Change the settings of a topic or queue. Raises PlaitError.

        With `expected`, the change applies only if the topic still has that id and those attributes.
        """
        await self.create_deferred(name)
        known = self.catalogue.topic(name)
        if known is not None:
            changed = settings_changed(known.kind, known.declared, settings, record_limit_bytes)
            check_tiering(changed, self.has_archive, known.declared)
            check_applicable(known.kind, settings)
            await self.require_level(level_for_kind(known.kind, settings))
        declared = _declarable(settings)
        now_ms = self._clock.wall_ms()
        if expected is None:
            command = ChangeTopic(name, declared, now_ms)
        else:
            topic_id, attributes = expected
            command = ChangeTopicIf(name, declared, now_ms, topic_id, without_policy(attributes))
        topic = await self.submit(command)
        assert isinstance(topic, Topic)
        return topic

    async def delete(self, name: str, topic_id: int) -> Topic:
        """Delete a topic or queue. If `topic_id` is nonzero, only if it has that id. Raises PlaitError."""
        await self.create_deferred(name)
        topic = await self.submit(DeleteTopic(name, topic_id, self._clock.wall_ms()))
        assert isinstance(topic, Topic)
        return topic

    def submit_nowait(self, command: Command) -> Promise[Value]:
        """Timestamp a command and submit it in a background task, for callers that cannot await."""
        return spawn(
            self._tasks, "catalogue/ask", self.submit(replace(command, log_time_ms=self._clock.wall_ms()))
        )

    async def add_node(self, join: Join, shard: int = 0) -> Node:
        """Add a joining host, or a shard of this one. The catalogue assigns its id. Raises PlaitError."""
        fields = join.disk, join.name, join.peer, join.native, join.rack, join.features, self._clock.wall_ms()
        node = await self.submit(AddShard(*fields, self.node_id, shard) if shard else AddNode(*fields))
        assert isinstance(node, Node)
        return node

    async def change_node(self, node_id: int, state: str) -> Node:
        """Activate, drain or decommission a node. Raises PlaitError."""
        node = await self.submit(ChangeNode(node_id, state, self._clock.wall_ms()))
        assert isinstance(node, Node)
        return node

    async def change_settings(self, values: Mapping[str, Any], reset: Sequence[str]) -> None:
        """Change cluster settings, and restore the defaults of those in `reset`. Raises PlaitError."""
        given = validate_change(values, reset)
        await self.submit(ChangeClusterSettings(given, list(reset), self._clock.wall_ms()))

    def lacks_quorum(self) -> bool:
        """Return whether this node cannot reach a majority of the catalogue's voters."""
        group = self.replica.group
        if group is None or not group.membership.members():
            return False
        return not group.has_quorum(lambda node: node == self.node_id or self._peers.is_up(node))

    async def new_producer(self) -> tuple[int, int]:
        """Allocate an unused producer id and return (id, epoch)."""
        async with self._block_lock:
            is_used_up = self._block.first > self._block.last
            if is_used_up:
                command = AllocateProducers(self.node_id, self.incarnation, self._clock.wall_ms())
                block = await self.submit(command)
                assert isinstance(block, ProducerBlock)
                self._block = block
            given = self._block.first
            self._block = ProducerBlock(given + 1, self._block.last)
        return _producer_id_base(self.cluster_id) + given, PRODUCER_EPOCH

    def resolve(self, name: str) -> Topic | None:
        """Look up a topic or queue in this node's catalogue, which may lag behind the leader's.

        `name` may embed a cluster id and topic id. Raises NotFound if that topic is deleted or in another cluster.
        """
        pinned = parse_pinned(name)
        if pinned is None:
            return self.catalogue.topic(name)
        if pinned.cluster_id != self.cluster_id or self.catalogue.topic_is_deleted(pinned.topic_id):
            raise pinned.gone(self.cluster_id)
        topic = self.catalogue.topic(pinned.name)
        return topic if topic is not None and topic.topic_id == pinned.topic_id else None

    async def read_barrier(self, name: str = "") -> None:
        """Wait until the local catalogue has every change committed before this call (a linearizable read).

        Pass the `name` that will be looked up. Raises NotLeader or Unavailable if that cannot be confirmed.
        """
        if name:
            await self.create_deferred(name)
        if self.is_being_rebuilt:
            raise Unavailable(f"node {self.node_id} is rebuilding its catalogue; nothing was done; try again")
        began_ns = self._clock.monotonic_ns()
        if leader := self._remote_leader():
            await self._catch_up(leader)
        else:
            # Try asking only the voters. Unlike ReadIndex, that does not wake an idle Raft group.
            is_confirmed = await self._voter_reads.confirm().wait()
            if not is_confirmed:
                await self.replica.read_index().wait()
        self._last_barrier_ns = max(self._last_barrier_ns, began_ns)

    async def require_level(self, needed: int) -> None:
        """Raise Unavailable, naming the nodes to upgrade, unless the cluster has a feature level.

        Raises as `read_barrier` does if this node cannot tell.
        """
        if self.catalogue.features < needed:
            await self.read_barrier()  # the refusal is final, so it must not come from an outdated copy
            self.catalogue.check_level(needed)

    def has_confirmed_changes(self) -> bool:
        """Return whether the local catalogue has every change that was confirmed to a client (visibility.py).

        Before a node confirms a change, it waits until the other nodes have it, but it skips those that seem down.
        So this node may have been skipped after any event that could make it seem down, such as a broken link. The
        result is then False until a read barrier has succeeded.
        """
        group = self.replica.group
        if self.copier.is_copying:
            return False
        if group is None or not group.leader_node or group.needs_snapshot:
            return False
        if self.catalogue.version < self.visibility.awaited_version or group.has_unapplied_entries:
            return False
        last_disruption_ns = max(self._nodes_changed_ns, self._peers.interrupted_ns(group.leader_node))
        return self._last_barrier_ns > last_disruption_ns

    def is_known_to_exist(self, topic: Topic | None) -> bool:
        """Return whether a topic or queue that the local catalogue has needs no read barrier."""
        # An automatic deletion does not wait for all nodes, so this one may have missed it.
        if topic is None or may_end_by_itself(topic.settings):
            return False
        return self.has_confirmed_changes()

    def _node_changed(self, node: int, up: bool) -> None:
        self._nodes_changed_ns = self._clock.monotonic_ns()

    def _reach_version(self, version: int) -> Promise[None]:
        """Resolve once the local catalogue has `version`, for a peer that waits for this node."""
        if not self.incarnation:  # this node has not registered yet
            return rejected(Unavailable(f"node {self.node_id} is starting, and catches up before it serves"))
        return spawn(self._tasks, "catalogue/catch up", self.wait_for_version(version))

    def may_be_behind(self) -> bool:
        """Return whether the local catalogue may lack changes that were made while this node was away.

        That is so while no leader is known, and while it is being rebuilt. It is also so for CATCH_UP_MS after the
        leader may have taken this node to be down, unless a read barrier has succeeded since.
        """
        interrupted_ns = self._peers.interrupted_ns(self.leader)
        is_recent = self._clock.monotonic_ns() - interrupted_ns < CATCH_UP_MS * 1_000_000
        return not self.leader or self.is_being_rebuilt or (is_recent and self._last_barrier_ns < interrupted_ns)

    def check_current(self) -> None:
        """Raise Unavailable if the local catalogue may be behind, and start catching up.

        Call this before denying a permission. Such checks are synchronous, so they cannot await `read_barrier`.
        """
        if self.may_be_behind():
            spawn(self._tasks, "catalogue/catch up", self.read_barrier())
            raise Unavailable(
                "the request is not allowed by this node's copy of the permissions, which may be outdated; "
                "nothing was done; try again"
            )

    async def _catch_up(self, leader: int) -> None:
        # `cause` always describes a failure of the step that comes next.
        cause = f"the catalogue's leader, node {leader}, did not answer"
        try:
            # A witness tells the leader this replica's Raft term, which may save it a round of heartbeats.
            witness = witness_of(self.replica.group)
            progress = await self._rpc.read(leader, witness)
            cause = f"node {self.node_id} is behind the catalogue's leader"
            await self._wait_for(progress)
        except OutcomeUnknown:  # a read changes nothing, so its outcome is never unknown
            raise Unavailable(f"{cause}; nothing was done; try again") from None

    async def quorum(self) -> Quorum:
        """Ask the catalogue's leader for the state of its Raft group. Raises PlaitError."""
        leader = self._remote_leader()
        return await (self._rpc.quorum(leader) if leader else self._confirmed_quorum().wait())

    def prepare_entry(self, entry: Entry) -> Steps[None] | None:
        """Return the expensive work of a command as steps that run before it is applied, or None."""
        if entry.kind != KIND_COMMANDS or entry.index <= self.copier.copied_index:
            return None
        return look_ahead.prepare(self.catalogue, entry.index, entry.payload)

    # CommandMachine interface

    def apply_command(self, index: int, command: bytes) -> Result | None:
        """Apply a committed command, unless it was copied from a peer, and notify listeners of any change."""
        if index <= self.copier.copied_index:
            return None
        result = handlers.apply_command(self.catalogue, index, command)
        self.copier.on_applied(index, command)
        self._waiters.wake()
        if result.changed:
            self.visibility.on_applied(result.command)
            self.on_change(result)
        return result

    def snapshot(self) -> bytes | None:
        """Serialize the catalogue, or return None while copied commands have put it ahead of the local log."""
        group = self.replica.group
        is_ahead_of_log = group is not None and group.applied_index < self.copier.copied_index
        return None if is_ahead_of_log else self.catalogue.snapshot()

    def restore(self, state: bytes) -> Steps[RestoreCallback]:
        staged = yield from Catalogue.stage(state)
        return partial(self._install_snapshot, staged)

    def _install_snapshot(self, staged: StagedSnapshot) -> None:
        copier = self.copier
        may_have_diverged = self.is_being_rebuilt and staged.parts.applied_index >= self.catalogue.applied_index
        is_installed = self.catalogue.install(staged, copier.copied_index)
        self._tasks.spawn("catalogue/free", TimeSlice(self._clock).finish, staged.free())
        if not is_installed:  # the copier has already brought the catalogue further
            # Raft will apply the log from the snapshot on. Skip the commands that the catalogue has.
            copier.copied_index = self.catalogue.applied_index
            return
        if may_have_diverged:  # `staged` now has the former tables
            self.on_misplaced(misplaced_groups(staged.topics, staged.assignments, self.catalogue))
        copier.on_installed()
        self.visibility.on_applied(None)
        self._waiters.wake()
        self.on_change(None)

    # Submitting commands

    async def _bootstrap_if_needed(self) -> None:
        """Initialize a new cluster's metadata if this node leads the catalogue and it is still empty."""
        if self.replica.ready and not self.catalogue.cluster_id and self._bootstrap is not None:
            await self.submit(replace(self._bootstrap, log_time_ms=self._clock.wall_ms()))

    async def submit(self, command: Command) -> Value:
        """Submit a command and wait until the local catalogue has applied it. Raises the command's error.

        Nodes read some data, such as users, without a read barrier. After a change of such data (`ReadLocally`),
        also wait until every connected node has applied it.
        """
        command = spread(command)  # creates and resizes topics with the commands that place replicas evenly
        if not isinstance(command, LeadsToFloor):
            # The leader may run an older release, whose gate lets through what it does not know.
            await self.require_level(max(FLOOR, feature_to_propose(command)))
        leader = self._remote_leader()
        payload = encode_command(command)
        began_ns = self._clock.monotonic_ns()
        if leader:
            progress, value, error = await self._rpc.submit(leader, payload)
            await self._wait_for(progress)
            # A topic in the response lacks the settings that policies add (its `overlay`). The local one has them.
            local = self.catalogue.topic_by_id(value.topic_id) if isinstance(value, Topic) else None
            if local is not None and local.overlay is not None:
                value = local
        else:
            result: Result = await self.replica.submit(payload).wait()
            value = result.value
            error = result.error
        self._last_barrier_ns = max(self._last_barrier_ns, began_ns)  # a command is as good as a read barrier
        if isinstance(command, ReadLocally):
            await self.visibility.wait()
        if error is not None:
            raise error
        return value

    def _remote_leader(self) -> int:
        """Return the node id of the catalogue's leader, or 0 if the leader is this node or unknown."""
        return self.leader if self.leader != self.node_id else 0

    def _raft_leader(self) -> int:
        group = self.replica.group
        return group.leader_node if group is not None else 0

    def _confirmed_version(self, witness: Witness | None) -> Promise[int]:
        """Confirm leadership and return the catalogue version that a linearizable read must see.

        The cheapest proof is tried first: the `witness`, which has the asking node's Raft term, then a question to
        the voters, and last a ReadIndex.
        """
        if witness is not None and is_confirmed_by(self.replica.group, witness):
            return resolved(self.catalogue.version)
        return self._voter_reads.confirm().and_then(self._version_once_confirmed)

    def _version_once_confirmed(self, is_confirmed: bool) -> Promise[int]:
        """Return the catalogue version, after a ReadIndex unless the leadership `is_confirmed` already."""
        if is_confirmed:
            return resolved(self.catalogue.version)
        return self.replica.when_current(lambda: self.catalogue.version)

    def _confirmed_quorum(self) -> Promise[Quorum]:
        return self.replica.when_current(lambda: quorum_of(self.replica.group))

    async def wait_for_version(self, version: int) -> None:
        """Wait until the local catalogue reaches `version`. Raises OutcomeUnknown after CATCH_UP_MS."""
        await self._wait_for(Progress(version))

    async def _wait_for(self, goal: Progress) -> None:
        if self._waiters.has_reached(goal):
            return
        event = self._waiters.add(goal)
        with trio.move_on_after(CATCH_UP_MS / 1_000):
            await event.wait()
        if not self._waiters.has_reached(goal):
            raise OutcomeUnknown(
                f"node {self.node_id} is behind the leader of the catalogue: the request may have "
                "succeeded, but is not visible on this node yet; try again"
            )


def payload_level(payload: bytes) -> int:
    if isinstance(decode_command(payload), LeadsToFloor):
        return FIRST_FEATURE
    return max(FLOOR, level_of(CATALOGUE_LEVELS, CATALOGUE.read_list(payload)))


def _declarable(settings: dict[str, Any]) -> dict[str, Any]:
    """Remove the attributes that policies added. A client that changes one attribute sends all of them back."""
    attributes = settings.get("attributes")
    is_valid = isinstance(attributes, dict) and all(isinstance(name, str) for name in attributes)
    return settings | {"attributes": without_policy(settings["attributes"])} if is_valid else settings


def _producer_id_base(cluster_id: str) -> int:
    """Return the start of a cluster's range of producer ids.

    A producer can outlive its cluster. If the next cluster issued the same id, it would drop one producer's
    batches as duplicates of the other's. The range is above the ids that older nodes issue, and below 2**53 so
    that ids are exact in JSON.
    """
    return (1 << 48) + (int.from_bytes(sha256(cluster_id.encode()).digest()) % (1 << 52))
