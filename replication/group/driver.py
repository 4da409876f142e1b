"""Driver for one replica of a Raft group: connects the Raft core to the log, network and state machine.

A single-replica group uses the same code and commits each entry as soon as the local disk has synced it.

- A *diverged* replica has another state than the group's others. It applies nothing until a snapshot rebuilds it.
- A log that `defers` does not wait for its syncs, which is allowed only while the group has no other replica.
- A node limits its concurrent elections, so a replica may have to wait for a *slot* before it campaigns.
- A node's groups share a *gate*. While a backup keeps it closed, they commit entries but apply none. The gate's
  `observer` lets the backup act before a group's state changes.

`self.post(message)` puts a message in the actor's mailbox. With `always`, it does so even if the mailbox is full.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any, Protocol

import structlog

from plait.wire.errors import NotLeader, PlaitError, StorageDamaged, StorageFull, Unavailable
from replication.group.apply_gate import ApplyGate
from replication.group.catch_up import CatchUp
from replication.group.handover import SUCCESSION_MS, Handover, Predecessor, Succession
from replication.group.pending_requests import PendingRequests
from replication.group.replica_log import ReplicaLog
from replication.group.space_guard import SpaceGuard
from replication.group.state_capture import StateCapture
from replication.group.transport import NO_NODE, GroupTransport, Links
from replication.machine.interface import (
    KIND_MEMBERSHIP,
    KIND_NOOP,
    Checkpoint,
    Entry,
    Prepare,
    PrepareRestore,
    Proposal,
    Range,
    RestoreCallback,
    Role,
    RoleChange,
    StateMachine,
    Steps,
    failure_reason,
)
from replication.machine.time_slice import TimeSlice
from replication.raft.core import RaftCore
from replication.raft.envelope import unwrap, wrap, wrap_incrementally
from replication.raft.follower_lag import FollowerStatus, followers, lagging
from replication.raft.leader import check_successor, expect_readers, is_needed
from replication.raft.log import NO_FLOOR, Floor, Vote
from replication.raft.membership import Membership, decode_membership
from replication.raft.messages import Append, Message, SnapshotOffer, TimeoutNow
from replication.raft.output import RoleState
from replication.raft.progress import ReplicationMode
from replication.raft.quorum import has_quorum
from replication.raft.settings import RaftSettings
from replication.runtime.actor import Actor, ActorScheduler, ActorTasks
from replication.runtime.environment import NS_PER_MS, Tasks
from replication.runtime.promise import Promise, rejected, resolved
from replication.storage.damage import WAL_CLOSED, Damage, StorageFailed
from replication.storage.log import GroupLog, HardState
from replication.storage.throttle import Throttle

_logger = structlog.get_logger("plait.replication")

APPLY_ENTRIES = 512
"""Maximum entries applied before the group yields to other actors."""
APPLY_NS = 2_000_000
"""Maximum time spent applying entries before the group yields to other actors."""
FOLLOWER_APPLY_NS = 20_000_000
"""Interval at which a follower applies entries while appends keep arriving. The next heartbeat applies the rest.

Applying in batches costs less, and does not delay the write and acknowledgement of each append.
"""
REPLAY_BYTES = 256 * 1024
"""Payload bytes per disk read when replaying committed entries."""
REPLAY_SLICE_ENTRIES = 8
"""Entries replayed between checks of whether to yield to the event loop."""
ESSENTIAL_OFFERS = 4
"""After this many snapshot offers, the transfer of an essential group, such as the catalogue, becomes urgent. It
is probably queued behind the transfers of partitions.
"""
BOOTSTRAP_TERM = 1
"""Term of the entry that holds a new group's initial membership."""


class SnapshotFetcher(Protocol):
    async def fetch(
        self,
        log: GroupLog,
        node_id: int,
        offer: SnapshotOffer,
        agreed_index: int,
        prepare: PrepareRestore,
    ) -> tuple[int, bytes]:
        """Durably install the offered snapshot, or a newer one, and return its (index, state).

        `prepare` runs first, and the callback it returns runs atomically with the install. On failure, raises
        PlaitError and leaves the log unchanged.
        """

    def hurry(self, node_id: int) -> None:
        """Exempt the transfers to a node from the disk budget for a while."""


_RAFT_KINDS = (KIND_NOOP, KIND_MEMBERSHIP)
"""Kinds of entries that the state machine never sees."""
_NEVER_NS = 1 << 63
_TICK = object()
"""Mailbox message: the Raft core's deadline may have passed."""
_POLL = object()
"""Mailbox message: the Raft core's state has changed."""


class Group(Actor):
    """The actor that runs one replica of a Raft group. Call `open` once before use.

    Its mailbox takes Raft messages, _TICK, _POLL and deferred calls. A deferred call is a tuple
    `(method, *arguments)`, which `handle` runs as `method(core, now_ns, *arguments)`.
    """

    __slots__ = (
        "_applied_ns",
        "_applied_term",
        "_apply_deferred",
        "_capture",
        "_catching_up",
        "_checkpointing",
        "_gate",
        "_handover",
        "_kept_index",
        "_later_live",
        "_links",
        "_loader",
        "_log",
        "_machine",
        "_needs_snapshot",
        "_note",
        "_note_index",
        "_observer",
        "_pending",
        "_raft_log",
        "_random",
        "_reported_role",
        "_retired",
        "_settings",
        "_snapshots",
        "_space",
        "_succession",
        "_tasks",
        "_throttle",
        "_transport",
        "applied_index",
        "core",
        "failure",
        "group",
        "lost",
        "predecessor",
        "prepare_entry",
        "readers_until_ns",
        "replica",
    )

    def __init__(
        self,
        scheduler: ActorScheduler,
        group: int,
        replica: int,
        log: GroupLog,
        machine: StateMachine,
        tasks: Tasks,
        random: Random,
        links: Links | None = None,
        snapshots: SnapshotFetcher | None = None,
        settings: RaftSettings | None = None,
        observer: Callable[[Group, RoleChange], None] | None = None,
        throttle: Throttle | None = None,
        essential: bool = False,
        gate: ApplyGate | None = None,
        space: SpaceGuard | None = None,
    ) -> None:
        """Create a replica. `links` and `snapshots` may be None if the group will never have other members.

        `observer` is notified of role changes. `throttle` limits the traffic to followers that catch up. The
        elections of an `essential` group, such as the catalogue, never wait for those of other groups.
        """
        super().__init__(scheduler, f"group/{group}")
        self.group = group
        self.replica = replica
        self.applied_index = 0
        self.failure = ""
        """Why this replica was taken out of service, or "" if it is healthy."""
        self.lost = False
        """Whether the disk lost acknowledged data. If so, this replica id must never serve again."""
        self._applied_term = 0
        self._log = log
        self._machine = machine
        self._tasks = ActorTasks(self, tasks)
        self._random = random
        self._links = links
        self._snapshots = snapshots
        self._settings = settings or RaftSettings()
        self._observer = observer
        self._throttle = throttle or Throttle(scheduler.clock)
        self._loader: CatchUp | None = None  # reads entries for followers that are behind
        self._gate = gate or ApplyGate()
        self._space = space or SpaceGuard()
        self._later_live: tuple[int, Sequence[Range]] | None = None  # the arguments of `release_as_of`
        self._retired = False  # the node is shutting down, so the replica must not become leader
        self._raft_log = ReplicaLog(log, self._on_synced)
        self.core: RaftCore | None = None
        self._reported_role = RoleState(term=0, role=Role.FOLLOWER, leader=0, ready=False)
        self.prepare_entry: Prepare | None = None
        """Returns steps that make a costly entry quick to apply, or None for an ordinary entry."""
        self.predecessor: Predecessor | None = None
        """The state machine, if it takes part in a handover."""
        self._handover: Handover | None = None
        self._succession: Succession | None = None
        self._note_index = 0  # the last applied handover note
        self._note = b""
        self._catching_up = False  # whether the `_catch_up` task is applying entries from this replica's log
        self._applied_ns = 0  # when the last batch was applied
        self._apply_deferred = False  # see FOLLOWER_APPLY_NS
        self.readers_until_ns = 0
        """Until then clients read from this follower, so it applies entries at once."""
        self._checkpointing = False
        self._needs_snapshot = False  # damage prevents applying entries until a snapshot arrives
        self._capture = StateCapture()
        self._kept_index = 0  # the index of the last diverged state that was kept for inspection
        self._transport = GroupTransport(group, links, self._post_tick)
        self._transport.essential = essential
        self._pending = PendingRequests(self.name)

    async def open(self, initial: Membership | None, *, eager: bool = False, floor: Floor = NO_FLOOR) -> None:
        """Recover the replica from its log, fencing it if it cannot serve safely.

        `initial` is the bootstrap membership for an empty log. An `eager` replica campaigns before the others.
        Entries are applied later, once they are known to be committed.
        """
        try:
            self._check_damage()
            memberships = await self._recover(initial)
        except StorageDamaged as error:
            self.lost = True
            self.fence(error.message)
            return
        except Exception as error:  # fence only this replica; the node keeps running
            _logger.error("log cannot be read back", group=self.group, exc_info=error)
            self.fence(f"its snapshot or members cannot be read: {failure_reason(error)}")
            return
        state = self._log.hard_state
        if self._log.snapshot_term > state.term:  # a crash came between installing a snapshot and saving its term
            state = HardState(self._log.snapshot_term, 0)
        if floor.term > state.term or (floor is not NO_FLOOR and floor.term == state.term and not state.vote):
            state = HardState(floor.term, self.replica)  # the original may have voted in that term
            self._log.append([], state, self._on_bootstrapped)
        self.core = RaftCore(
            self.replica,
            self._raft_log,
            Vote(state.term, state.vote),
            memberships,
            self._settings,
            self._random,
            self.scheduler.clock.monotonic_ns(),
            damaged=self._log.damage is not None,
            eager=eager,
            floor=floor,
        )
        is_only_voter = list(self.membership.voters) == [self.replica]
        if is_only_voter and (self._log.last_term, self._log.last_index) < floor.last_entry:
            fix = "if no other replica can lead, run `plait recover` on the node that has them"
            _logger.error("the only voter lacks entries that another node has", group=self.group, fix=fix)
        self._transport.update_members(self.core.membership)
        if not self._is_alone():
            self._log.defers = False  # other replicas rely on this one's syncs
        # A damaged snapshot may leave no stored membership. `initial` then shows who the members are.
        known = self.membership if memberships else initial
        # A group's only replica has no other copy from which to repair its damage.
        if self._log.damage is not None and known is not None and list(known.members()) == [self.replica]:
            self.lost = True
            self.fence(self._log.damage.error(self.group).message)
            return
        self._log.on_damage = self._on_damage
        self._log.fail_over = self._fail_over
        self._log.is_up_to_date = self._is_ready_leader
        self._log.attach(self)
        self._log.has_stalled_follower = self._has_stalled_follower
        self.post(_TICK)

    def _post_tick(self) -> None:
        self.post(_TICK, always=True)

    # ---- state

    @property
    def term(self) -> int:
        return self.core.term if self.core is not None else self._log.hard_state.term

    @property
    def role(self) -> Role:
        if self.failure:
            return Role.FENCED
        return self.core.role if self.core is not None else Role.FOLLOWER

    @property
    def disk_failed(self) -> bool:
        """Whether the node's disk has failed. The process will exit and may recover on restart."""
        return self._log.failed

    @property
    def ready(self) -> bool:
        """Whether this replica is the leader and can serve requests."""
        return self.core is not None and self.core.ready

    @property
    def is_current(self) -> bool:
        """Whether a read needs no ReadIndex, because this leader has no followers and has applied every commit."""
        core = self.core
        return core is not None and not core.progress and core.ready and core.commit == self.applied_index

    @property
    def leader_node(self) -> int:
        """Node id of the last known leader, or 0 if unknown."""
        return self._transport.node(self.core.leader) if self.core is not None else 0

    async def wait_for_leader(self) -> None:
        """Wait until a leader is known, or this replica is fenced or stopped, or the node's disk hangs."""
        while not self.leader_node and not self._is_inactive():
            if self._links is not None and self._links.has_withdrawn:  # the disk hangs
                return
            await self._pending.leader().wait()

    @property
    def membership(self) -> Membership:
        """The current membership, which may not be committed yet."""
        return self.core.membership if self.core is not None else Membership({})

    def has_quorum(self, is_up: Callable[[int], bool]) -> bool:
        """Return whether a majority of voters are on nodes for which `is_up` is true."""
        voter_sets = self.membership.voter_sets()
        nodes = self.membership.members()
        return has_quorum(voter_sets, lambda voter: is_up(nodes[voter]))

    @property
    def members_committed(self) -> bool:
        """Whether the current membership is committed, so no later leader can roll it back."""
        return self.core is not None and self.core.membership_index <= self.core.commit

    @property
    def quiesced(self) -> bool:
        """Whether the replica is idle, with heartbeats and timers stopped."""
        return self.core is not None and self.core.asleep

    @property
    def needs_snapshot(self) -> bool:
        """Whether the state is unusable until the leader's snapshot replaces it."""
        return self._needs_snapshot

    @property
    def has_reached_floor(self) -> bool:
        """Whether the log durably has every committed entry that an earlier disk of this replica can have had."""
        core = self.core
        if core is None:
            return False
        index = min(core.commit, core.stable_index)
        return (self._log.term_at(index) or 0, index) >= core.floor.last_entry

    @property
    def last_index(self) -> int:
        return self._log.last_index

    @property
    def synced_index(self) -> int:
        """The index of the last entry that is durable on this replica."""
        return self.core.stable_index if self.core is not None else 0

    # ---- requests

    def propose(self, proposals: Sequence[Proposal], expected_term: int) -> int:
        """Append proposals as the leader of `expected_term` and return the index of the first.

        Raises NotLeader, appending nothing, if the replica does not lead that term: a decision made in one term
        must not be appended in another. Raises Overloaded if too much data is uncommitted.
        """
        if self.core is None:
            raise NotLeader(f"this node is not the leader of {self.name}; nothing was done; try again")
        first = self.core.propose(self.scheduler.clock.monotonic_ns(), proposals, expected_term)
        self._process_output()
        return first

    def read_index(self) -> Promise[int]:
        """Start a linearizable read (ReadIndex).

        The promise resolves with the applied index once leadership is confirmed and every entry committed before
        the call has been applied.
        """
        if self.is_current:
            return resolved(self.applied_index)
        if self.core is None:
            return rejected(NotLeader(f"this node is not the leader of {self.name}; nothing was read; try again"))
        try:
            ticket = self.core.read_index(self.scheduler.clock.monotonic_ns())
        except PlaitError as error:
            return rejected(error)
        promise = self._pending.add_read(ticket)
        self._process_output()
        return promise

    def state_at(self, index: int) -> Promise[bytes | Steps[bytes]]:
        """Return the state machine's snapshot once it has applied exactly the entries up to `index`.

        The caller must limit its wait. Rejects with Unavailable if the replica cannot give that state.
        """
        capture = self._capture
        promise = capture.request(index)
        if self._is_inactive():
            capture.refuse("its replica is out of service")
        elif self._needs_snapshot:
            capture.refuse("its replica is being rebuilt")
        elif self._log.damage is not None:
            capture.refuse("some of its replica's data cannot be read")
        else:
            capture.on_applied(self.applied_index, self._machine)
        return promise

    async def keep_copy(self, index: int) -> None:
        """Keep the log's files for inspection, and the state if it is at `index`. Raises PlaitError."""
        state = self._machine.snapshot() if self.applied_index == index else None
        await self._log.keep_copy(self.group, index, await TimeSlice(self.scheduler.clock).finish(state))

    def mark_diverged(self) -> None:
        """Stop using this follower's state. It still votes and stores entries, and the leader rebuilds it."""
        assert self.role is Role.FOLLOWER, "a leader must hand over first"
        assert not self._is_alone(), "another replica must be able to rebuild it"
        if not self._needs_snapshot:
            _logger.error("replica differs and will be rebuilt", group=self.group, index=self.applied_index)
            self._needs_snapshot = True
            self._log.mark_diverged(self.applied_index)

    def change_membership(self, voters: Mapping[int, int], learners: Mapping[int, int]) -> Promise[None]:
        """Change the membership (replica id to node id). The promise resolves when the change is committed.

        New voters must be caught-up learners. Rejects with NotLeader, Unavailable or BadRequest if the change did
        not start, and with OutcomeUnknown if leadership was lost during it.
        """
        if self.core is None:
            return rejected(NotLeader(f"this node is not the leader of {self.name}; nothing was done; try again"))
        self._log.defers = False  # other replicas would rely on this one
        try:
            self.core.change_membership(self.scheduler.clock.monotonic_ns(), voters, learners, self.core.term)
        except PlaitError as error:
            return rejected(error)
        promise = self._pending.add_change()
        self._process_output()
        return promise

    def transfer(self, replica: int, *, is_slow: bool = False) -> Promise[None]:
        """Hand the leadership over to a voter. It may take longer if this host `is_slow`.

        The promise resolves when this replica steps down, or rejects with NotLeader or Unavailable.
        """
        core = self.core
        if core is None:
            return rejected(NotLeader(f"this node is not the leader of {self.name}; nothing was done; try again"))
        if replica == self.replica:
            return rejected(Unavailable(f"replica {replica} already leads {self.name}; choose another replica"))
        if self._handover is not None:
            return rejected(NotLeader("this replica is transferring its leadership; nothing was done; try again"))
        try:
            core.require_leader(core.term)
            check_successor(core, replica)
        except PlaitError as error:
            return rejected(error)
        promise = self._pending.add_transfer()
        now_ns = self.scheduler.clock.monotonic_ns()
        self._handover = Handover(self.predecessor, replica, is_slow, now_ns)
        self._advance_handover(core, now_ns)
        self._process_output()
        if self._handover is None or self._handover.drain_until_ns is not None:
            self.continue_handover()  # to reject the promise, or to set the alarm
        return promise

    def continue_handover(self) -> None:
        self.post(_POLL, always=True)

    def _advance_handover(self, core: RaftCore, now_ns: int) -> None:
        if self._handover is None or core.role is not Role.LEADER:
            return
        if not self._handover.advance(core, now_ns, self._reported_role.ready):
            self._handover = None

    @property
    def is_transferring(self) -> bool:
        """Whether a leadership transfer is running."""
        return self._handover is not None or (self.core is not None and self.core.transferring_to != 0)

    def handed_over_term(self) -> int:
        """Return the term that this replica has just handed over, or 0 once it knows the successor."""
        succession = self._succession
        if succession is None or self.leader_node or self.failure:
            return 0
        return succession.led_term if self.scheduler.clock.monotonic_ns() < succession.until_ns else 0

    def set_throttled(self, replicas: Collection[int]) -> None:
        """Set the replicas that are being added, whose catch-up traffic is throttled."""
        if self.core is not None:
            self.core.throttled = replicas

    def is_throttled(self, replica: int) -> bool:
        return self.core is not None and replica in self.core.throttled

    def expect_readers(self, node_id: int, until_ns: int) -> None:
        """Keep the follower on a node up to date without delay, because clients read from it."""
        if self.core is not None:
            expect_readers(self.core, node_id, until_ns)

    def expedite_election(self) -> None:
        """Record that a client waits for a leader. If none is known, this group's election goes first."""
        core = self.core
        transport = self._transport
        if core is None or transport.urgent:
            return
        if not core.leader or transport.awaiting_slot:
            transport.urgent = True
            self.post(_TICK, always=True)

    def campaign_now(self) -> None:
        """Start a new group's first election without a delay. Only one of its replicas does this."""
        if self.core is not None and self.core.election_ns is not None and not self.core.leader:
            self.core.election_ns = self.scheduler.clock.monotonic_ns()
            self.post(_TICK, always=True)

    def retire(self) -> None:
        """Stop campaigning and accepting leadership transfers. A current leader keeps leading."""
        self._retired = True
        if self.core is not None and not self.failure:
            self._set_alarm()

    @property
    def may_win_election(self) -> bool:
        return self.core is not None and self.core.candidate == "real"

    def checkpoint(self) -> Checkpoint | None:
        """Return a checkpoint for log compaction, or None if unavailable. Storage calls this on each flush."""
        core = self.core
        if core is None or self._needs_snapshot or self.failure:
            return None
        if self.applied_index == 0 or self.applied_index < self._log.snapshot_index:
            return None  # nothing applied yet, or the log has just installed a newer snapshot
        committed = [membership for index, membership in core.memberships if index <= core.commit]
        if not committed:
            return None
        membership = committed[-1]
        state = self._machine.snapshot()
        if state is None:
            return None
        return Checkpoint(
            self.applied_index,
            self._applied_term,
            wrap(membership, state) if isinstance(state, bytes) else wrap_incrementally(membership, state),
            self.live_entries(),
        )

    def _has_stalled_follower(self) -> bool:
        core = self.core
        if core is None or not self.ready or self._throttle.is_low_on_space():
            return False
        return any(
            progress.mode is ReplicationMode.PROBE
            and self._log.snapshot_index < progress.next <= self.applied_index
            and progress.node not in core.down
            for progress in core.progress.values()
        )

    def live_entries(self) -> Sequence[Range]:
        """Return the ranges of message offsets that the state machine or a backup still needs."""
        live = self._machine.live_entries()
        if self._later_live is not None:
            later_index, later_live = self._later_live
            if later_index > self.applied_index:
                live = later_live
            else:
                self._later_live = None
        observer = self._gate.observer
        return live if observer is None else observer.with_pinned(self, live)

    def release(self) -> None:
        """Tell the log which message offsets are still needed, so that it can delete the other segments.

        Does nothing while the state machine lacks the log's snapshot or needs a new one: its offsets may be wrong.
        """
        if self.applied_index >= self._log.snapshot_index and not self._needs_snapshot:
            self._log.retain(self.live_entries())

    def release_as_of(self, index: int, live: Sequence[Range]) -> None:
        """Let the log delete the messages that a later state, after the committed entry `index`, does not need."""
        if index > self.applied_index and not self._is_inactive():
            self._later_live = index, live
            self.release()

    def fence(self, reason: str) -> None:
        """Take this replica out of service, leaving its data on disk."""
        if self.failure:
            return
        if not reason.endswith(WAL_CLOSED):  # a closed log only means that the node is stopping
            _logger.error("replica fenced", group=self.group, reason=reason)
        self.failure = reason
        term = self.term
        if self.core is not None:
            self.core.fence(self.scheduler.clock.monotonic_ns(), reason)
            self.core.take()  # discards its pending output
            self._transport.report_state(self.core, failed=True)
        self.scheduler.cancel_alarm(self)
        self._handover = None
        self._pending.on_leadership_lost()
        self._change_role(RoleChange(term, Role.FENCED, ready=False, reason=reason))

    def stop(self) -> None:
        """Stop the actor and complete all pending requests."""
        super().stop()
        self._pending.on_leadership_lost()

    # ---- network events

    def receive(self, node_id: int, message: Message) -> None:
        if self._transport.accept_sender(message.source, node_id):
            self.post(message)

    def node_down(self, node_id: int) -> None:
        if self.core is None or self._transport.has_used(node_id):
            self.post((self._on_node_down, node_id))
        else:  # the group has no replica on that node, so only remember this in case one moves there
            self.core.down[node_id] = None  # a dict that serves as a set

    def node_up(self, node_id: int) -> None:
        if self.core is None or self._transport.has_used(node_id):
            self.post((self._on_node_up, node_id))
        else:
            self.core.down.pop(node_id, None)

    def wake(self) -> None:
        """Resume this idle replica's heartbeats and timers, because a peer does not consider the group idle."""
        if self.quiesced:
            self._transport.request_wake(NO_NODE)
            self.post(_TICK)

    def unreachable(self, node_id: int) -> None:
        """Notify the Raft core that messages to a node may have been lost."""
        for replica in self._transport.replicas_on(node_id):
            self.post((RaftCore.unreachable, replica))

    def followers(self) -> list[FollowerStatus]:
        """Return each follower's replication status, or [] if this replica is not the leader."""
        return followers(self.core, self.scheduler.clock.monotonic_ns()) if self.core is not None else []

    def lagging(self, now_ns: int) -> int:
        """Return the number of followers that are not caught up."""
        return lagging(self.core, now_ns) if self.core is not None else 0

    @property
    def apply_lag(self) -> int:
        """Number of committed entries not yet applied on this replica."""
        return max(0, self.core.commit - self.applied_index) if self.core is not None else 0

    @property
    def has_unapplied_entries(self) -> bool:
        """Whether the log has entries, committed or not, that the state machine lacks."""
        return self._log.last_index > self.applied_index

    def summary(self) -> dict[str, Any]:
        return {"term": self.term, "role": self.role.value, "applied": self.applied_index}

    # ---- message handling

    def handle(self, messages: list[Any]) -> None:
        """Feed messages to the Raft core, process its output and apply committed entries."""
        core = self.core
        if core is None or self.failure:
            return
        now_ns = self.scheduler.clock.monotonic_ns()
        may_defer = core.role is Role.FOLLOWER and now_ns >= self.readers_until_ns
        self._apply_deferred = may_defer and now_ns - self._applied_ns < FOLLOWER_APPLY_NS
        has_tick = False
        for message in messages:
            if type(message) is Append:
                # The replica is behind if the leader has committed entries that are not on this disk yet. An
                # essential group never counts as behind, so its appends are never dropped here.
                is_behind = message.commit > core.stable_index and not self._transport.essential
                if is_behind and message.commit > message.previous_index + len(message.entries):
                    self._throttle.on_catch_up(now_ns)  # even this append leaves committed entries missing
                # A slow disk must not fill the memory. The leader sends dropped entries again.
                must_drop = is_behind and self._throttle.is_backlogged()
                if self._space.is_nearly_full and self._space.refuses(self.group, core, message):
                    must_drop = True
                if not must_drop:
                    core.step(now_ns, message)
                continue
            self._apply_deferred = False  # applying is deferred only while nothing but appends arrives
            if message is _TICK:
                has_tick = True
            elif isinstance(message, tuple):
                method, *arguments = message  # a call that was deferred to the mailbox
                method(core, now_ns, *arguments)
            elif self._retired and isinstance(message, TimeoutNow):
                pass  # a node that is shutting down must not take over the leadership
            elif type(message) is SnapshotOffer and self._lacks_room_for(core, message):
                pass  # the leader offers it again
            elif message is not _POLL:
                core.step(now_ns, message)
        if has_tick:  # last, so that a message that has already arrived prevents a timeout
            self._tick(core, now_ns)
        self._dispatch_output(core)
        self._report_role(core)
        if self._needs_snapshot:
            self._raft_log.clear_unapplied()
        elif self._can_apply(core):
            self._applied_ns = now_ns
            self._apply_committed(core)
            if core.ready != self._reported_role.ready:  # a new leader is ready once its first entry is applied
                self._dispatch_output(core)
                self._report_role(core)
        if self._handover is not None:
            self._advance_handover(core, now_ns)
            self._process_output()
        self._pending.poll(core, self.applied_index, is_handing_over=self._handover is not None)
        if self._loader is not None and self._loader.steps:
            self._loader.poll()  # wakes the catch-up tasks that wait for a follower's acknowledgement
        self._set_alarm()

    def _lacks_room_for(self, core: RaftCore, offer: SnapshotOffer) -> bool:
        """Return whether to ignore a snapshot. The node cannot do without those of its essential groups."""
        if not self._space.is_nearly_full or self._transport.essential:
            return False
        return self._space.refuses(self.group, core, offer)

    def _on_node_down(self, core: RaftCore, now_ns: int, node_id: int) -> None:
        self._transport.cancel_wake(node_id)
        core.node_down(now_ns, node_id)

    def _on_node_up(self, core: RaftCore, now_ns: int, node_id: int) -> None:
        """Tell the Raft core that a node is up.

        If this is a quiesced leader with a follower on that node, the core is told only when the group's turn to
        wake has come. That keeps thousands of groups from waking at once.
        """
        self._transport.attempts = 0  # ends the election backoff
        if core.asleep and any(progress.node == node_id for progress in core.progress.values()):
            self._transport.request_wake(node_id)
            self._wake_if_due(core, now_ns)
        else:
            core.node_up(now_ns, node_id)

    def _wake_if_due(self, core: RaftCore, now_ns: int) -> None:
        for node_id in self._transport.due_wakes(core):
            if node_id != NO_NODE:
                core.node_up(now_ns, node_id)
            core.wake(now_ns)

    def _tick(self, core: RaftCore, now_ns: int) -> None:
        """Run the Raft core's timer if it is due. An election waits while too many others run on this node."""
        self._wake_if_due(core, now_ns)
        if self._is_due(core, now_ns) and self._links is not None and self._transport.leader_is_slow(core):
            core.leader_is_slow(now_ns, self._links.silence_ms)  # may postpone the deadline, so check it again
        if self._is_due(core, now_ns) and (self._is_alone() or self._transport.may_campaign(core)):
            core.tick(now_ns)

    def _is_due(self, core: RaftCore, now_ns: int) -> bool:
        due_ns = self._deadline_ns(core)
        return due_ns is not None and now_ns >= due_ns

    def _deadline_ns(self, core: RaftCore) -> int | None:
        retired = self._retired and core.role is not Role.LEADER  # a follower's timer only starts elections
        deadline_ns = None if retired else core.next_deadline_ns()
        has_retried_election = self._transport.attempts > 1
        if has_retried_election and deadline_ns is not None:
            return deadline_ns + self._transport.backoff_ns(core)
        return deadline_ns

    def _on_synced(self, io: int, error: Exception | None) -> None:
        """Handle the completion of the log write numbered `io`. The Raft core may be appending at this moment."""
        if self._raft_log.writing:  # the core is not re-entrant
            call = (RaftCore.persisted, io) if error is None else (RaftCore.fence, _write_failure(error))
            self.post(call, always=True)
        elif error is not None:
            self.fence(_write_failure(error))
        elif self.core is not None and not self.stopped:
            self.core.persisted(self.scheduler.clock.monotonic_ns(), io)
            # A truncation may have removed the damaged entries.
            if self.core.damaged and self._log.damage is None and not self._needs_snapshot:
                self.core.repaired(self.scheduler.clock.monotonic_ns())
            if self.core.role is Role.LEADER and self.core.commit > self.applied_index:
                self.post(_POLL, always=True)  # `handle` applies the entries, and processes the output
            else:
                self._process_output()

    def _process_output(self) -> None:
        """Process the Raft core's output. Work that could re-enter the caller is deferred to the mailbox."""
        core = self.core
        assert core is not None, "the group is not open"
        role_changed = self._dispatch_output(core)
        if self._scheduled or self.failure:  # if scheduled, `handle` runs soon and does the rest
            return
        needs_alarm = (
            self.alarm_ns is None and not self._transport.awaiting_slot and self._deadline_ns(core) is not None
        )
        if role_changed or needs_alarm or self._can_apply(core):
            self.post(_POLL, always=True)
        elif core.spare_due is not None:  # the leader holds entries back from a spare follower until a deadline
            self._set_alarm()

    def _dispatch_output(self, core: RaftCore) -> bool:
        """Send the Raft core's messages and start its background work. Return whether the role state changed."""
        output = core.take()
        if core.role is Role.FENCED and not self.failure:
            self.lost = core.lost
            self.fence(core.failure)
            return True
        if output.membership is not None:
            self._transport.update_members(output.membership)
        for message in output.messages:
            self._transport.send(message)
            if type(message) is SnapshotOffer:
                self._hurry_if_needed(core, message)
        for replica, first_index in output.to_load:
            self._tasks.spawn(f"{self.name}/load", self._load_entries, replica, first_index)
        if output.install is not None:
            self._tasks.spawn(f"{self.name}/install", self._install, output.install)
        if output.checkpoint and not self._checkpointing:
            self._checkpointing = True
            self._tasks.spawn(f"{self.name}/checkpoint", self._checkpoint_now)
        if output.reads or output.lost_reads:
            self._pending.on_read_results(output, self.applied_index)
        self._transport.report_state(core, bool(self.failure))
        return output.role_state is not None

    def _report_role(self, core: RaftCore) -> None:
        """Report any role change to the state machine. Must run before applying another leader's entries."""
        reported = self._reported_role
        same = core.role is reported.role and core.term == reported.term and core.ready == reported.ready
        if same or self.failure:
            return
        current = RoleState(core.term, core.role, 0, core.ready)  # the 0 is `leader`, which is not compared
        if reported.role is Role.LEADER and (current.role is not Role.LEADER or current.term != reported.term):
            until_ns = self.scheduler.clock.monotonic_ns() + SUCCESSION_MS * NS_PER_MS
            self._succession = None if self._handover is None else Succession(reported.term, until_ns)
            self._handover = None
            self._pending.on_leadership_lost()
        self._reported_role = current
        follows_note = current.ready and self._note_index + 1 == core.first_of_term
        note = self._note if follows_note else b""
        self._change_role(RoleChange(current.term, current.role, current.ready, handover_note=note))
        if self._handover is not None:
            self.continue_handover()

    def _change_role(self, change: RoleChange) -> None:
        self._machine.role_changed(change)
        if self._observer is not None:
            self._observer(self, change)

    def _can_apply(self, core: RaftCore) -> bool:
        if self._gate.closed_by:  # a backup has paused applying, so ask for a tick when that ends
            self._gate.waiting[self._post_tick] = None
            return False
        is_postponed = self._apply_deferred or self._catching_up
        is_broken = self._needs_snapshot or self.failure
        return core.commit > self.applied_index and not is_postponed and not is_broken

    def _apply_committed(self, core: RaftCore) -> None:
        """Apply a batch of committed entries, or start reading them from disk."""
        entries = self._raft_log.take_unapplied(self.applied_index + 1, core.commit, APPLY_ENTRIES)
        # An entry that needs slow preparation is left to the `_catch_up` task, which can yield meanwhile.
        if self.prepare_entry is not None and any(map(self.prepare_entry, entries)):
            self._raft_log.put_back(entries)
            entries = []
        if entries:
            remaining = self._apply(entries, self.scheduler.clock.monotonic_ns() + APPLY_NS)
            if remaining:
                self._raft_log.put_back(remaining)
            if self.applied_index < core.commit and not self._scheduled:
                self.post(_POLL, always=True)
        else:  # the next entries are only on disk, or were put back above
            self._catching_up = True
            self._tasks.spawn(f"{self.name}/catch up", self._catch_up)

    def _apply(self, entries: Sequence[Entry], until_ns: int = _NEVER_NS) -> Sequence[Entry]:
        """Apply entries until the deadline, but at least one, and return the rest."""
        assert self.core is not None, "the group is not open"
        if entries[0].index != self.applied_index + 1:
            raise AssertionError(
                f"entries are applied in order, each once, not {entries[0].index} after {self.applied_index}"
            )
        reached = entries[0]
        wanted = self._capture.wanted
        allowed = entries if wanted is None else entries[: wanted.log_index - self.applied_index]
        assert allowed, "a request for an earlier state would make this skip an entry"
        if self._gate.observer is not None:
            self._gate.observer.before_apply(self.group)

        def until_deadline() -> Iterator[Entry]:
            """Yield the state machine's entries, and leave in `reached` the last entry that was passed."""
            nonlocal reached
            for reached in allowed:  # assigns the outer variable
                if reached.kind not in _RAFT_KINDS:
                    yield reached
                    if self.scheduler.clock.monotonic_ns() >= until_ns:
                        return
                elif reached.kind == KIND_NOOP and reached.payload:
                    self._note_index = reached.index
                    self._note = bytes(reached.payload)
                elif reached.kind != KIND_NOOP and reached.index == self._note_index + 1:
                    self._note_index = reached.index  # a change of members leaves the note valid

        try:
            self._machine.apply(until_deadline())
        except Exception as error:  # never skip an entry: fence the replica instead
            _logger.error("entry cannot be applied", group=self.group, exc_info=error)
            self.fence(f"entry {reached.index} cannot be applied: {failure_reason(error)}")
            return ()
        self.applied_index = reached.index
        self._applied_term = reached.term
        if self._note and self.applied_index > self._note_index + 1:
            self._note = b""
        self.core.applied(self.scheduler.clock.monotonic_ns(), self.applied_index)
        if wanted is not None:
            self._capture.on_applied(self.applied_index, self._machine)
        applied_count = reached.index - entries[0].index + 1
        return entries[applied_count:]

    def _set_alarm(self) -> None:
        assert self.core is not None, "the group is not open"
        deadline_ns = self._deadline_ns(self.core)
        if self._handover is not None and self._handover.drain_until_ns is not None:
            deadline_ns = min(deadline_ns or _NEVER_NS, self._handover.drain_until_ns)
        if deadline_ns is None or self.failure or self._transport.awaiting_slot:
            self.scheduler.cancel_alarm(self)
        elif self.alarm_ns is None or deadline_ns < self.alarm_ns:
            self.scheduler.alarm(deadline_ns, self, _TICK)  # an alarm that fires early is set again

    # ---- recovery and background tasks

    def _check_damage(self) -> None:
        """Raise StorageDamaged if the disk may have lost a vote or an acknowledged entry."""
        for damage in self._log.damages:
            if damage.lost:
                raise damage.error(self.group)

    async def _recover(self, initial: Membership | None) -> list[tuple[int, Membership]]:
        """Restore the state machine from the snapshot and return each (index, membership) from there on."""
        log = self._log
        memberships: list[tuple[int, Membership]] = []
        try:
            snapshot = await log.load_snapshot()
        except StorageDamaged:
            if self._links is None:
                raise
            snapshot = None
            self._needs_snapshot = True  # the leader will send its snapshot
        if snapshot is not None:
            index, self._applied_term, state = snapshot
            membership, restore = await self._decode_snapshot(state)
            restore()
            self.applied_index = index
            self._capture.on_applied(index, self._machine)
            memberships.append((index, membership))
        if log.last_index == 0 and initial is not None:
            self._bootstrap(initial)
        memberships += [(entry.index, decode_membership(entry.payload)) for entry in await log.memberships()]
        return memberships

    def _bootstrap(self, initial: Membership) -> None:
        """Write the initial membership entry, which is identical on every replica of a new group."""
        entry = Entry(1, BOOTSTRAP_TERM, KIND_MEMBERSHIP, 0, 0, initial.encode())
        self._log.append([entry], HardState(BOOTSTRAP_TERM, 0), self._on_bootstrapped)

    def _on_bootstrapped(self, error: Exception | None) -> None:
        if error is not None:
            self.fence(_write_failure(error))

    async def _load_entries(self, replica: int, first_index: int) -> None:
        assert self.core is not None, "the group is not open"
        self._loader = self._loader or CatchUp(self.group, self.core, self._log, self._throttle)
        await self._loader.load(
            replica, first_index, partial(self._call_core, RaftCore.loaded, replica, first_index)
        )

    def _hurry_if_needed(self, core: RaftCore, offer: SnapshotOffer) -> None:
        """Exempt a follower's snapshot transfer from the disk budget, if commits or other groups wait for it."""
        progress = core.progress.get(offer.target)
        if self._snapshots is None or progress is None:
            return
        if self._throttle.delay_ms() is None:  # no disk budget is in force
            return
        # The leader numbers its messages to a follower. `paused_sequence` is the number of the last append before
        # it paused them for the snapshot, so the later messages count as snapshot offers.
        offers = offer.sequence - progress.paused_sequence
        is_late = self._transport.essential and offers > ESSENTIAL_OFFERS
        if is_late or is_needed(core, progress):
            self._snapshots.hurry(progress.node)

    async def _catch_up(self) -> None:
        """Apply committed entries that are not in memory, or that need to be prepared."""
        core = self.core
        assert core is not None, "the group is not open"
        time_slice = TimeSlice(self.scheduler.clock)
        try:
            while self.applied_index < core.commit and not self._is_halted():
                entries = await self._log.read(self.applied_index + 1, REPLAY_BYTES)
                # Filter before yielding: an uncommitted entry may be replaced before its index commits.
                entries = [entry for entry in entries if entry.index <= core.commit]
                count = REPLAY_SLICE_ENTRIES if self.prepare_entry is None else 1
                for at in range(0, len(entries), count):
                    slice_ = entries[at : at + count]
                    if self.prepare_entry is not None and slice_[0].index == self.applied_index + 1:
                        await time_slice.finish(self.prepare_entry(slice_[0]))
                    # During an await, a snapshot may have been installed, or the replica stopped or paused.
                    if slice_[0].index != self.applied_index + 1 or self._is_halted():
                        break
                    self._apply(slice_)
                    await time_slice.maybe_yield()
        except StorageDamaged as error:
            self._needs_snapshot = True
            if self._is_alone():
                self.fence(error.message)
        finally:
            self._catching_up = False
        if not self._is_inactive():
            self.post(_POLL, always=True)

    async def _install(self, offer: SnapshotOffer) -> None:
        """Fetch and install the leader's snapshot."""
        node_id = self._transport.node(offer.source)
        try:
            if self._snapshots is None or not node_id:
                raise Unavailable(f"cannot fetch a snapshot: no route to replica {offer.source}")
            await self._keep_diverged_state()
            await self._snapshots.fetch(self._log, node_id, offer, self._agreed_index(), self._prepare)
        except PlaitError as error:
            _logger.warning("snapshot not installed", group=self.group, error=error.message)
            self._call_core(RaftCore.install_failed)

    async def _keep_diverged_state(self) -> None:
        """Keep a diverged replica's data for inspection. Raises PlaitError, and then nothing may replace it."""
        index = self._log.diverged_index
        if index not in (0, self._kept_index):
            await self.keep_copy(index)
            self._kept_index = index

    async def _decode_snapshot(self, state: bytes) -> tuple[Membership, RestoreCallback]:
        """Decode a snapshot in time slices and return its membership and restore callback."""
        membership, machine_state = unwrap(state)
        return membership, await TimeSlice(self.scheduler.clock).finish(
            self._machine.restore(bytes(machine_state))
        )

    async def _prepare(self, index: int, state: bytes) -> RestoreCallback:
        """Decode a fetched snapshot and return the callback to run when the log installs it."""
        try:
            membership, restore = await self._decode_snapshot(state)
            return partial(self._on_installed, index, membership, restore)
        except Exception as error:  # fence only this replica; the node keeps running
            _logger.error("snapshot cannot be taken in", group=self.group, exc_info=error)
            self.fence(f"the snapshot at {index} cannot be read: {failure_reason(error)}")
            raise Unavailable(f"the snapshot at {index} cannot be read; nothing was changed")

    def _on_installed(self, index: int, membership: Membership, restore: RestoreCallback) -> None:
        """Switch the state machine and Raft core to a snapshot, atomically with the log's install."""
        if self._gate.observer is not None:
            self._gate.observer.before_install(self.group)
        if self._is_inactive():
            return
        if index > self.applied_index or self._needs_snapshot:
            restore()
            self.applied_index = index
            self._applied_term = self._log.snapshot_term
            self._needs_snapshot = False
            self._raft_log.clear_unapplied()
            self._kept_index = 0
            self._capture.on_applied(self.applied_index, self._machine)
        self._call_core(RaftCore.installed, index, membership)
        if self._log.damage is None:
            self._call_core(RaftCore.repaired)

    async def _checkpoint_now(self) -> None:
        """Take a new snapshot to repair a follower with damaged storage."""
        try:
            await self._log.snapshot_now()
        except (StorageFull, StorageFailed) as error:  # the core retries, or the node stops
            _logger.warning("no snapshot for a damaged replica", group=self.group, error=str(error))
        finally:
            self._checkpointing = False

    def _agreed_index(self) -> int:
        """Return the index up to which the local log is known to match the leader's."""
        return self.core.commit if self.core is not None else 0

    def _call_core(self, method: Any, *args: Any) -> None:
        """Call a Raft core method with a background task's result at once, since queueing could make it stale."""
        if self.core is not None and not self._is_inactive():
            method(self.core, self.scheduler.clock.monotonic_ns(), *args)
            self._process_output()
            self.post(_POLL, always=True)

    def _is_inactive(self) -> bool:
        return self.stopped or bool(self.failure)

    def _is_halted(self) -> bool:
        """Return whether the replica must apply no entry now."""
        return self._is_inactive() or self._needs_snapshot or bool(self._gate.closed_by)

    def _is_alone(self) -> bool:
        return self._links is None or list(self.membership.members()) == [self.replica]

    def _on_damage(self, damage: Damage) -> None:
        """Handle storage damage found at run time."""
        if self._is_alone():
            self.fence(damage.error(self.group).message)
        else:
            self.post((self._report_damage,), always=True)

    def _is_ready_leader(self) -> bool:
        return self._reported_role.role is Role.LEADER and self._reported_role.ready

    async def _fail_over(self) -> None:
        """Hold a read that hit damage until leadership has moved, then raise NotLeader to have it retried.

        Without the wait, a consumer would attach here again and again, and use up its messages' deliveries.
        If no other replica can serve the read, this returns without raising.
        """
        core = self.core
        clock = self.scheduler.clock
        if core is None or self._is_alone():
            return
        wait_ms = 2 * self._settings.election_ms  # a transfer times out after one election timeout
        deadline_ns = clock.monotonic_ns() + wait_ms * NS_PER_MS
        while core.role is Role.LEADER and not self._is_inactive() and clock.monotonic_ns() < deadline_ns:
            if not _has_healthy_follower(core):
                return
            await clock.sleep_ms(self._settings.beat_ms)
        raise NotLeader(f"{self.name} is being repaired on this node; nothing was read; try again", leader=0)

    def _report_damage(self, core: RaftCore, now_ns: int) -> None:
        if self._log.damage is not None:  # a truncation may have removed the damage meanwhile
            core.found_damage(now_ns)


def _has_healthy_follower(core: RaftCore) -> bool:
    """Whether a voter can take over. One that needs a snapshot cannot get it from a damaged leader."""
    for progress in core.progress.values():
        is_healthy = not progress.damaged and progress.node not in core.down
        follows_log = progress.mode in (ReplicationMode.PROBE, ReplicationMode.REPLICATE)
        if progress.replica in core.membership.voters and is_healthy and follows_log:
            return True
    return False


def _write_failure(error: Exception) -> str:
    return f"the log could not be written: {error}"
