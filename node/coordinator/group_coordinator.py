"""The group coordinator: consumer group membership, sessions and committed offsets.

Offsets and membership share one replicated state machine, so commits from stale members can be fenced. Session
deadlines exist only in the leader's memory, and a new leader gives every member a full session timeout. A
heartbeat succeeds only after ReadIndex confirms leadership, so a deposed leader cannot keep a session alive.

There are two kinds of group. In `groups`, the broker assigns the partitions, for Plait's SDK and for Kafka's
consumer protocol (KIP-848). In `classic`, a Kafka client does. *Positions* are committed offsets.

A *subscription* is the name under which offsets are committed, such as a group's. `replica.ready` means that this
node leads the coordinator partition.

Rule: a group is deleted only while it has no members, and a topic's state only after the topic was deleted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import cbor2

from cluster.catalogue.group_configs import GroupConfig
from cluster.catalogue.topics import Topic
from cluster.consumer_groups.commands import (
    GROUP_COMMAND,
    AcknowledgeAssignment,
    CommitAsMember,
    JoinGroup,
    LeaveGroup,
    PartitionsAdded,
    decode_group_command,
    encode_group_command,
)
from cluster.consumer_groups.deadlines import Deadlines
from cluster.consumer_groups.kafka.classic import ClassicGroup, ClassicGroups
from cluster.consumer_groups.kafka.classic_commands import (
    CLASSIC_COMMAND,
    Assign,
    ClassicCommand,
    Join,
    Leave,
    NoteEmpty,
    TimeOutRebalance,
    decode_classic_command,
)
from cluster.consumer_groups.kafka.consumer_protocol import HEARTBEAT_COMMAND, apply_heartbeat, decode_heartbeat
from cluster.consumer_groups.limits import LEVEL_6_LIMITS, LIMITS
from cluster.consumer_groups.membership import ChangedMembers, GroupMembership, MemberAssignment
from cluster.consumer_groups.membership import Group as Members
from cluster.model.features import FEATURES
from cluster.transactions.commands import TRANSACTION_COMMAND
from node.clock.cluster_clock import ClockStatus
from node.coordinator.command_levels import REWIND_COMMAND, coordinator_level
from node.coordinator.handover import read_note, write_note
from node.coordinator.kafka.classic_coordinator import ClassicCoordinator
from node.coordinator.kafka.group_offsets import GROUP_OFFSETS_COMMAND, apply_group_offsets
from node.coordinator.kafka.group_reports import describe_for_sdk, topics_of
from node.coordinator.kafka.offset_log import OffsetLog
from node.coordinator.kafka.share_members import ShareMembers
from node.coordinator.kafka.tickets import TicketIssuer
from node.coordinator.offsets import (
    ANY_SEEK,
    CommitOffsets,
    ForgetSubscription,
    ForgetTopic,
    OffsetStore,
    decode_command,
    encode_command,
)
from node.coordinator.pending_offsets import CoordinatedTransactions
from node.coordinator.seek_watchers import SEEK_WAIT_MS_MAX, Position, SeekWatchers
from node.coordinator.transaction_coordinator import SendMarker, TransactionCoordinator
from node.raft_groups.command_replica import CommandReplica
from node.raft_groups.log_gate import LogGate
from plait.wire.errors import InUse, NotFound, PlaitError, WrongKind
from replication.group.driver import Group
from replication.machine.interface import NewerVersion, RestoreCallback, Steps, gather_steps
from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.promise import Promise

MemberKey = tuple[str, str]
"""(consumer group name, member id)."""

SNAPSHOT_FORMAT = 4
"""Newest snapshot format.

Format 1 has the offsets, 2 adds groups, 3 transactions and 4 classic groups. Format 1 is no longer written. Of the
others, a snapshot uses the oldest that can hold the state.
"""
LEVEL_7_PREFIX = b"\xf7"
"""Precedes each command.

Replay only: a log from below feature level 7 has commands without it, which are applied with LEVEL_6_LIMITS.
"""
HEARTBEAT_WAIT_MS_MAX = 30_000
"""Maximum long-poll time of a heartbeat."""
EXPIRE_RETRY_MS = 200
"""Delay before retrying to remove a member whose session has expired."""


class CoordinatorState:
    """A coordinator partition's replicated state: offsets, consumer groups and transactions."""

    def __init__(self, wake_members: Callable[[ChangedMembers], None]) -> None:
        """`wake_members` is called with the members whose assignment or membership has changed."""
        self.positions = OffsetStore()
        self.groups = GroupMembership()
        self.classic = ClassicGroups()
        self.on_classic_change: Callable[[str], None] = lambda name: None
        """Called with the name of a classic group that may have changed."""
        self.on_emptied: Callable[[str], None] = lambda name: None
        """Called with the name of a group whose last Kafka member has left."""
        self.transactions = CoordinatedTransactions(self.positions, lambda: self.groups, self.classic)
        self._wake_members = wake_members
        self.on_seek: Callable[[tuple[str, int]], None] = lambda place: None
        """Called with (subscription, topic id) after a seek."""

    def apply_command(self, index: int, command: bytes) -> object:
        """Apply a committed transaction, group or offset command."""
        limits = LIMITS if command.startswith(LEVEL_7_PREFIX) else LEVEL_6_LIMITS
        self.positions.limits = limits
        self.groups.limits = limits
        self.classic.limits = limits
        self.transactions.table.limits = limits
        command = command.removeprefix(LEVEL_7_PREFIX)
        kind = command[0]
        if kind == REWIND_COMMAND:
            self._rewind(cbor2.loads(command[1:]))
            return None
        if kind == TRANSACTION_COMMAND:
            return self.transactions.apply_command(command)
        if kind == GROUP_COMMAND:
            return self._apply_group(index, command)
        if kind == GROUP_OFFSETS_COMMAND:
            return apply_group_offsets(self, command)
        if kind == HEARTBEAT_COMMAND:
            heartbeat = decode_heartbeat(command)
            # A name belongs to one kind of group at a time. So refuse the heartbeat if a classic group of this
            # name has members, and otherwise forget that classic group.
            self.classic.check_unused(heartbeat.group)
            status, woken = apply_heartbeat(self.groups, heartbeat)
            self.classic.forget(heartbeat.group)
            self._wake_members(woken)
            self._report_if_empty(heartbeat.group)
            return status
        if kind == CLASSIC_COMMAND:
            classic = decode_classic_command(command)
            had_members = self.classic.has_members(classic.group)
            result = self._apply_classic(index, classic)
            self.on_classic_change(classic.group)
            if had_members:
                self._report_if_empty(classic.group)
            return result
        # Any other kind is an offset command (offsets.py).
        decoded = decode_command(command)
        if isinstance(decoded, CommitOffsets) and not decoded.is_seek:
            # This commit names no member, so a group of either kind that is using these offsets refuses it.
            self.groups.check_standalone_commit(decoded.subscription, decoded.topic_id)
            self.classic.check_commit(
                decoded.subscription, member_id="", generation=-1, instance_id=None, transactional=False
            )
        elif isinstance(decoded, CommitOffsets):
            # This is a seek. Refuse it while a classic group has members, because they would not notice it.
            self.classic.check_unused(decoded.subscription)
        self.positions.apply_command(index, command)
        if isinstance(decoded, CommitOffsets) and decoded.is_seek:
            self.on_seek((decoded.subscription, decoded.topic_id))
        if isinstance(decoded, ForgetTopic):
            self._wake_members(self.groups.remove_topic(decoded.topic_id))
        return None

    @property
    def log_time_ms(self) -> int:
        """The latest time that any part of the state has seen in a command."""
        parts = self.groups, self.transactions.table, self.transactions.staged
        return max(self.positions.last_log_time_ms, *(part.log_time_ms for part in parts))

    def _rewind(self, to_ms: int) -> None:
        self.positions.cap_times(to_ms)
        self.transactions.table.cap_times(to_ms)
        for part in self.groups, self.transactions.staged:
            part.log_time_ms = min(part.log_time_ms, to_ms)

    def _apply_group(self, index: int, command: bytes) -> MemberAssignment | None:
        decoded = decode_group_command(command)
        if isinstance(decoded, CommitAsMember):
            commit = decode_command(decoded.commit)
            assert isinstance(commit, CommitOffsets), "a member commit must wrap an offset commit"
            self.groups.check_commit(decoded, commit.topic_id, [partition for partition, _ in commit.positions])
            self.positions.apply_command(index, decoded.commit)
        elif isinstance(decoded, JoinGroup):
            self.classic.check_unused(decoded.group)
            assigned, woken = self.groups.join(decoded)
            self.classic.forget(decoded.group)
            self._wake_members(woken)
            return assigned
        elif isinstance(decoded, LeaveGroup):
            group = self.groups.group(decoded.group)
            member = group.members.get(decoded.member) if group is not None else None
            self._wake_members([*self.groups.leave(decoded), (decoded.group, decoded.member)])
            if member is not None and member.kafka is not None:  # it was a Kafka client, not the SDK
                self._report_if_empty(decoded.group)
        elif isinstance(decoded, AcknowledgeAssignment):
            self._wake_members(self.groups.acknowledge(decoded))
        else:  # PartitionsAdded
            self._wake_members(self.groups.resize(decoded))
        return None

    def _apply_classic(self, index: int, command: ClassicCommand) -> str | list[str] | None:
        if isinstance(command, Join):
            if self.groups.group(command.group) is not None:
                raise WrongKind(
                    f"group {command.group} has members whose partitions the broker assigns; nothing was done: "
                    "stop them first, or use another group name",
                    reason="inconsistent_protocol",
                )
            return self.classic.join(command)
        if isinstance(command, Leave):
            return self.classic.leave(command)
        if isinstance(command, Assign):
            self.classic.assign(command)
        elif isinstance(command, TimeOutRebalance):
            self.classic.time_out(command)
        elif isinstance(command, NoteEmpty):
            self.positions.restart_expiry(command.group)
            if self.groups.group(command.group) is None:
                self.classic.keep_empty(command.group, command.log_time_ms)
        else:  # DeleteGroup
            self._delete_group(index, command.group, unstages=command.unstages)
        return None

    def _report_if_empty(self, name: str) -> None:
        if self.groups.group(name) is None and not self.classic.has_members(name):
            self.on_emptied(name)

    def _delete_group(self, index: int, name: str, *, unstages: bool) -> None:
        """Delete an empty group and its offsets. With `unstages`, also those pending in open transactions."""
        if self.classic.has_members(name) or self.groups.group(name) is not None:
            raise InUse(f"group {name} has members; nothing was deleted: stop its consumers first")
        offsets_before = len(self.positions)
        self.positions.apply_command(index, encode_command(ForgetSubscription(name)))
        had_staged = unstages and self.transactions.staged.unstage_group(name)
        had_offsets = len(self.positions) != offsets_before
        if not had_offsets and not had_staged and self.classic.group(name) is None:
            raise NotFound(f"group {name} does not exist; nothing was deleted")
        self.classic.forget(name)

    def snapshot(self) -> Steps[bytes]:
        """Serialize the state in the oldest format that can hold it."""
        parts: list[Any] = [self.positions.snapshot(), self.groups.snapshot()]
        # `self.classic` is true if there are classic groups, and `self.transactions` once any transaction command
        # has been applied. The parts are positional, so b"" holds the place of unused transactions.
        if self.classic:
            parts += [self.transactions.snapshot() if self.transactions else b"", self.classic.snapshot()]
        elif self.transactions:
            parts.append(self.transactions.snapshot())
        return _snapshot(parts)

    def restore(self, state: bytes) -> Steps[RestoreCallback]:
        """Decode a snapshot, yielding to the event loop between chunks. Return a function that installs it."""
        format_version, *rest = cbor2.loads(state)
        if format_version > SNAPSHOT_FORMAT:
            raise NewerVersion(
                f"the coordinator snapshot has format {format_version}; this version reads up to {SNAPSHOT_FORMAT}"
            )
        parts = rest if format_version > 1 else [state]  # format 1 is a bare snapshot of the offsets
        while len(parts) < SNAPSHOT_FORMAT:  # each format has added one part
            parts.append(b"")
        positions, groups, transactions, classic, *_ = parts
        classic_groups = ClassicGroups.from_snapshot(classic)
        offsets = yield from OffsetStore.from_snapshot(positions)
        members = GroupMembership()
        if groups:
            yield from members.restore(groups)
        install_transactions = yield from self.transactions.restore(transactions)

        def install() -> None:
            self.positions.restore(offsets)
            self.groups = members
            self.classic.restore(classic_groups)
            install_transactions()

        return install


def _snapshot(parts: list[Any]) -> Steps[bytes]:
    encoded = yield from gather_steps(parts)
    format_version = len(encoded)  # each format has added one part
    return cbor2.dumps([format_version, *encoded])


class Coordinator(Actor):
    """One coordinator partition: its replica and, on the leader, session timeouts and long polls."""

    def __init__(
        self,
        scheduler: ActorScheduler,
        name: str,
        refusal: Callable[[str, Group | None], PlaitError],
        on_leadership: Callable[[Group, bool], None],
        wall_ms: Callable[[], int],
        partition_count: Callable[[int], int | None],
        send_marker: SendMarker,
        find_topic: Callable[[str | int], Topic | None] = lambda key: None,
        features: Callable[[], int] = lambda: FEATURES,
        clock_status: ClockStatus | None = None,
        configs_of: Callable[[str], GroupConfig] = lambda group: GroupConfig({}),
        has_same_voters: Callable[[int], bool] = lambda group: True,
    ) -> None:
        """`partition_count` takes a topic id, and returns 0 for a deleted topic and None for an unknown one.

        `find_topic` takes a name or an id. `refusal` builds the error for a request that this replica cannot
        serve because it does not lead.
        """
        super().__init__(scheduler, f"{name}/sessions")
        self.state = CoordinatorState(self._wake_members)
        gate = LogGate(features, coordinator_level)
        self.replica = CommandReplica(scheduler, name, self.state, refusal, self._on_role_change, gate)
        self.replica.before_submit = lambda command: LEVEL_7_PREFIX + command
        transactions = self.state.transactions
        self.transactions = TransactionCoordinator(
            scheduler, self.replica, transactions.table, send_marker, wall_ms
        )
        transactions.on_change = self.transactions.on_change
        self.classic = ClassicCoordinator(scheduler, self.replica, self.state.classic, wall_ms)
        self.state.on_classic_change = self.classic.on_change
        self.state.on_emptied = self._note_empty
        self.shares = ShareMembers(scheduler.clock)  # the members of Kafka's share groups, kept only in memory
        self.tickets = TicketIssuer()
        self.offset_log = OffsetLog(
            self.state.positions, find_topic, lambda topic_id: partition_count(topic_id) == 0, wall_ms
        )
        self.replica.handover_note = lambda: write_note(self.shares, self.classic, self.tickets)
        self._find_topic = find_topic
        self._configs_of = configs_of
        self.has_same_voters = has_same_voters
        """Whether another Raft group votes on the same hosts as this one."""
        self._refusal = refusal
        self._on_leadership = on_leadership
        self.wall_ms = wall_ms
        self._clock_status = clock_status or ClockStatus()
        self._partition_count = partition_count
        self._sessions: Deadlines[MemberKey] = Deadlines()
        self._expiring: dict[MemberKey, Promise[None]] = {}
        """In-flight removals of members whose session has expired."""
        self._waiting: dict[MemberKey, Promise[MemberAssignment]] = {}
        """The latest long-polling heartbeat of each member."""
        self._poll_deadlines: Deadlines[MemberKey] = Deadlines()
        self._acknowledging: set[tuple[MemberKey, int]] = set()
        """The (member, generation) of each AcknowledgeAssignment in flight."""
        self._topics_changing: set[int] = set()
        """The ids of the topics for which `_propose_size` has a command in flight."""
        self.seek_watchers = SeekWatchers(self._position)
        self.state.on_seek = self.seek_watchers.notify

    @property
    def group(self) -> Group | None:
        """The Raft group whose local replica is taken out of service if this actor raises."""
        return self.replica.group

    def close(self) -> None:
        """Stop the replica and fail all waiting requests."""
        replica = self.replica
        replica.stop()
        replica.ready = False
        if replica.group is not None:
            replica.group.stop()
        replica.settled.set()  # wakes the tasks that wait for it to lead
        self._on_role_change()
        self.transactions.stop()
        self.classic.stop()
        self.stop()

    def rewind_if_ahead(self) -> None:
        """Set the log's time back if a wrong clock has moved it into the future."""
        if self.replica.ready and self._clock_status.must_rewind(self.state.log_time_ms, self.wall_ms()):
            self.replica.submit(bytes([REWIND_COMMAND]) + cbor2.dumps(self.wall_ms()))

    def expiry_time_ms(self) -> int:
        """Return the present time for the purpose of expiring unused offsets.

        For a while after the clock has jumped forward this is 0, so that a wrong clock expires nothing.
        """
        return self.wall_ms() if self.scheduler.clock.monotonic_ns() >= self._clock_status.grace_until_ns else 0

    def _note_empty(self, name: str) -> None:
        """Record that a group's last Kafka member has left, which restarts the expiry of its offsets."""
        if self.replica.ready:
            self.classic.submit(NoteEmpty(name, self.wall_ms()))

    # Requests

    def join(self, command: JoinGroup) -> Promise[MemberAssignment]:
        """Add a new or returning member to a group and return its assignment."""
        promise: Promise[MemberAssignment] = self.replica.submit(encode_group_command(command))
        promise.then(lambda done: self._renew_session((command.group, command.member)))
        return promise

    def leave(self, group: str, member: str) -> Promise[None]:
        """Remove a member from a group at its own request."""
        return self.replica.submit(
            encode_group_command(LeaveGroup(group, member, expired=False, log_time_ms=self.wall_ms()))
        )

    def heartbeat(
        self, group: str, member: str, acknowledged: int, known_generation: int, wait_ms: int
    ) -> Promise[MemberAssignment]:
        """Renew a member's session and return its assignment.

        Waits up to `wait_ms` while the generation equals `known_generation`; a newer heartbeat ends the wait.
        `acknowledged` is the generation whose assignment the member has adopted. Fails with StaleGeneration if the
        member is not in the group.
        """
        promise: Promise[MemberAssignment] = Promise()
        key = (group, member)
        self._renew_session(key)

        def confirmed(done: Promise[Any]) -> None:
            if done.error is not None:
                promise.reject(done.error)
            elif key in self._expiring:  # check again once the member's removal has succeeded or failed
                self._expiring[key].then(lambda _: self.replica.read_index().then(confirmed))
            else:
                self._handle_heartbeat(promise, key, acknowledged, known_generation, wait_ms)

        self.replica.read_index().then(confirmed)
        return promise

    def renew_session(self, group: str, member: str) -> None:
        """Restart the session timer of a member that has sent a Kafka heartbeat."""
        self._renew_session((group, member))

    def position(self, subscription: str, topic_id: int, known_epoch: int, wait_ms: int) -> Promise[Position]:
        """Return a subscription's offsets, waiting up to `wait_ms` for a seek newer than `known_epoch`.

        A new reader passes ANY_SEEK, and gets Overloaded while an open transaction may still change the offsets.
        """
        promise: Promise[Position] = Promise()

        def confirmed(done: Promise[Any]) -> None:
            if done.error is not None:
                promise.reject(done.error)
                return
            if known_epoch == ANY_SEEK:
                try:
                    self.state.transactions.staged.check_decided(subscription, topic_id)
                except PlaitError as error:
                    promise.reject(error)
                    return
            now_ns = self.scheduler.clock.monotonic_ns()
            until_ns = now_ns + min(wait_ms, SEEK_WAIT_MS_MAX) * 1_000_000
            self.seek_watchers.watch((subscription, topic_id), known_epoch, until_ns, now_ns, promise)
            self._set_alarm()

        self.replica.read_index().then(confirmed)
        return promise

    def _position(self, subscription: str, topic_id: int) -> Position:
        positions = self.state.positions
        # `pending` includes the start positions that are not yet resolved to an offset (offsets.py).
        offsets = positions.positions(subscription, topic_id, pending=True)
        return Position(positions.seek_epoch(subscription, topic_id), offsets)

    def describe(self, name: str) -> list[dict[str, Any]]:
        """Describe one consumer group, or summarize all if `name` is empty. Topics and members appear by id."""
        if not name:
            return self._summarize_groups()
        group = self.state.groups.group(name)
        if group is not None:
            return [self._describe_group(name, group)]
        kafka = self._kafka_group(name)
        if kafka is not None:
            return [describe_for_sdk(name, kafka, self.state.positions, self._find_topic)]
        return []

    def _summarize_groups(self) -> list[dict[str, Any]]:
        offsets = self.state.positions
        broker_assigned = self.state.groups.names()
        summaries = []
        for name in broker_assigned:
            group = self.state.groups.group(name)
            if group is not None:
                summaries.append({"name": name, "members": len(group.members), "topics": sorted(group.partitions)})
        other_names = {*self.state.classic.names(), *offsets.names()}.difference(broker_assigned)
        for name in sorted(other_names):
            kafka = self._kafka_group(name)
            if kafka is not None:
                topic_ids = [topic.topic_id for topic in topics_of(name, kafka, offsets, self._find_topic)]
                summaries.append({"name": name, "members": len(kafka.members), "topics": topic_ids})
        return summaries

    def _kafka_group(self, name: str) -> ClassicGroup | None:
        """Return a classic group with members, or an empty one for offsets that Kafka clients committed."""
        if self.state.classic.has_members(name):
            return self.state.classic.group(name)
        return ClassicGroup() if self.state.positions.is_kafka_group(name) else None

    def _describe_group(self, name: str, group: Members) -> dict[str, Any]:
        members = [
            {
                "member": member_id,
                "client": member.client,
                "session_ms": member.session_ms,
                "joined_ms": member.joined_ms,
                "generation": member.generation,
            }
            for member_id, member in sorted(group.members.items())
        ]
        topics = []
        for topic_id, count in sorted(group.partitions.items()):
            stored = dict(self.state.positions.positions(name, topic_id))
            partitions = [
                {
                    "partition": number,
                    "member": group.owners.get((topic_id, number), ""),
                    "meant_for": group.targets.get((topic_id, number), ""),  # its owner after the rebalance
                    "position": stored.get(number, -1),  # -1 if no offset is committed
                }
                for number in range(count)
            ]
            topics.append([topic_id, partitions])
        return {"name": name, "members": members, "topics": topics}

    # Heartbeats

    def _handle_heartbeat(
        self,
        promise: Promise[MemberAssignment],
        key: MemberKey,
        acknowledged: int,
        known_generation: int,
        wait_ms: int,
    ) -> None:
        try:
            assigned = self.state.groups.assigned(*key)
        except PlaitError as error:
            promise.reject(error)
            return
        name, member_id = key
        group = self.state.groups.group(name)
        # Deleting a topic removes it from each member's `topics`.
        if group is not None and not group.members[member_id].topics:
            promise.reject(NotFound(f"the topic that group {name} was reading was deleted; subscribe again"))
            return
        self._renew_session(key)
        self._reconcile_topics(name)
        if acknowledged == assigned.generation and self.state.groups.owes_acknowledgement(*key):
            self._acknowledge(key, acknowledged)
        self._complete_poll(key)  # answers the previous heartbeat, if it is still waiting
        if assigned.generation != known_generation or wait_ms <= 0 or not self.replica.ready:
            promise.resolve(assigned)
            return
        # Nothing has changed, so hold the heartbeat as a long poll. It must end well before the session does.
        self._waiting[key] = promise
        session_ms = self._session_ms(key)
        wait_ms = min(wait_ms, HEARTBEAT_WAIT_MS_MAX, session_ms // 2)
        self._poll_deadlines.set(key, self.scheduler.clock.monotonic_ns() + wait_ms * 1_000_000)
        self._set_alarm()

    def _complete_poll(self, key: MemberKey) -> None:
        """Complete a member's long-polling heartbeat, if any, with its current assignment."""
        promise = self._waiting.pop(key, None)
        self._poll_deadlines.drop(key)
        if promise is None:
            return
        try:
            promise.resolve(self.state.groups.assigned(*key))
        except PlaitError as error:
            promise.reject(error)

    def _acknowledge(self, key: MemberKey, generation: int) -> None:
        in_flight = (key, generation)
        if in_flight not in self._acknowledging:
            self._acknowledging.add(in_flight)
            command = AcknowledgeAssignment(*key, generation, self.wall_ms())
            self.replica.submit(encode_group_command(command)).then(
                lambda _: self._acknowledging.discard(in_flight)
            )

    def _wake_members(self, woken: ChangedMembers) -> None:
        for key in woken:
            if key in self._waiting:
                self._complete_poll(key)

    # Sessions

    def _session_ms(self, key: MemberKey) -> int:
        """Return a member's session timeout, or 0 if it is not in the group."""
        name, member_id = key
        group = self.state.groups.group(name)
        member = group.members.get(member_id) if group is not None else None
        if member is None:
            return 0
        if member.kafka is None:  # an SDK member; for a Kafka member, the group's config may override the timeout
            return member.session_ms
        return int(self._configs_of(name).overrides.get("consumer.session.timeout.ms", member.session_ms))

    def _has_session(self, key: MemberKey) -> bool:
        return self._session_ms(key) != 0

    def _renew_session(self, key: MemberKey) -> None:
        session_ms = self._session_ms(key)
        if session_ms and self.replica.ready and key not in self._expiring:
            self._sessions.set(key, self.scheduler.clock.monotonic_ns() + session_ms * 1_000_000)
            self._set_alarm()

    def _set_alarm(self) -> None:
        times = [
            at
            for at in (self._sessions.next_ns, self._poll_deadlines.next_ns, self.seek_watchers.next_ns)
            if at is not None
        ]
        if times and (self.alarm_ns is None or min(times) < self.alarm_ns):
            self.scheduler.alarm(min(times), self, None)

    def handle(self, messages: list[Any]) -> None:
        """Complete long polls that have timed out and remove members whose session has expired."""
        now_ns = self.scheduler.clock.monotonic_ns()
        for key in self._poll_deadlines.due(now_ns):
            self._complete_poll(key)
        for key in self._sessions.due(now_ns):
            self._expire_session(key)
        self.seek_watchers.expire(now_ns)
        self._set_alarm()

    def _expire_session(self, key: MemberKey) -> None:
        if not self.replica.ready or not self._has_session(key):
            return
        command = LeaveGroup(*key, expired=True, log_time_ms=self.wall_ms())
        promise = self.replica.submit(encode_group_command(command))
        self._expiring[key] = promise

        def ended(done: Promise[None]) -> None:
            self._expiring.pop(key, None)
            if done.error is not None and self.replica.ready and self._has_session(key):
                self._sessions.set(key, self.scheduler.clock.monotonic_ns() + EXPIRE_RETRY_MS * 1_000_000)
                self._set_alarm()

        promise.then(ended)

    def _on_role_change(self) -> None:
        """Restart all session timers on gaining leadership, or fail all long polls on losing it."""
        replica = self.replica
        if replica.group is not None:
            self._on_leadership(replica.group, replica.ready)
        self.transactions.on_role_change()
        self.classic.on_role_change(lambda: self._refusal(replica.name, replica.group))
        self.shares.reset()
        self.tickets.load([])
        self.offset_log.on_role_change(replica.term)
        self._sessions.clear()
        self._poll_deadlines.clear()
        if replica.ready:
            read_note(replica.received_note, self.shares, self.classic, self.tickets)
            for group, member, _ in self.state.groups.sessions():
                self._renew_session((group, member))
            self.forget_deleted()
            return
        # This node does not lead, so it fails the long polls.
        waiting = self._waiting
        self._waiting = {}
        for promise in waiting.values():
            promise.reject(self._refusal(replica.name, replica.group))
        self.seek_watchers.fail(self._refusal(replica.name, replica.group))

    def on_partitions_added(self) -> None:
        """Rebalance the groups with long-polling members after partitions were added."""
        for name in dict.fromkeys(group for group, _ in self._waiting):
            self._reconcile_topics(name)

    # Topics

    def forget_topic(self, topic_id: int) -> None:
        """Remove a deleted topic's state if this node leads. On failure, the next leader removes it."""
        if self.replica.ready:
            self.replica.submit(encode_command(ForgetTopic(topic_id)))
            self.seek_watchers.topic_deleted(topic_id)

    def forget_deleted(self) -> None:
        """Remove the offsets and assignments of all deleted topics."""
        for topic_id in {*self.state.positions.topics(), *self.state.groups.topics()}:
            if self._partition_count(topic_id) == 0:
                self.forget_topic(topic_id)

    def _propose_size(self, topic_id: int, partitions: int) -> None:
        """Replicate a topic's new partition count, which is 0 if the topic was deleted."""
        self._topics_changing.add(topic_id)
        if partitions:
            command = encode_group_command(PartitionsAdded(topic_id, partitions, self.wall_ms()))
        else:
            command = encode_command(ForgetTopic(topic_id))
        self.replica.submit(command).then(lambda _: self._topics_changing.discard(topic_id))

    def _reconcile_topics(self, name: str) -> None:
        """Propose updates for the group's topics that have gained partitions or been deleted."""
        group = self.state.groups.group(name)
        if group is None:
            return
        for topic_id, known_count in group.partitions.items():
            current_count = self._partition_count(topic_id)
            if (
                current_count is not None
                and current_count != known_count
                and topic_id not in self._topics_changing
            ):
                self._propose_size(topic_id, current_count)
