"""The Raft state machine of one replica, without clocks, I/O or tasks.

    step, tick, propose, read_index, persisted, ... ──> RaftCore ──> take() -> Output
                                                           └──> log (visible at once, durable later)

Follows Ongaro and Ousterhout 2014 and Ongaro's dissertation (chapters 3, 4, 6, 9), with PreVote and CheckQuorum
always on. This module holds the state and the inputs. The logic is in elections.py, leader.py, follower.py,
conf_change.py and quiescence.py.

Votes, vote requests and append responses wait in `held` until the write they depend on is durable.

Log writes are numbered, and `io` is such a number. A replica is *asleep* (quiesced) while its idle group has
stopped its timers. A *fenced* replica is out of service for good. A committed entry is never truncated.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import wraps
from random import Random
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from msgspec import Struct

from plait.wire.errors import NotLeader, Overloaded
from replication.machine.interface import Entry, Proposal, Role
from replication.raft import conf_change, elections, follower, leader, quiescence
from replication.raft.log import NO_FLOOR, Floor, Log, Vote
from replication.raft.membership import Membership
from replication.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    Lost,
    Message,
    Quiesce,
    QuiesceResponse,
    Removed,
    SnapshotOffer,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from replication.raft.output import Output, RoleState
from replication.raft.progress import Progress
from replication.raft.read_index import PendingReads
from replication.raft.settings import RaftSettings
from replication.runtime.environment import NS_PER_MS

P = ParamSpec("P")
R = TypeVar("R")

RETRY_AFTER_MS = 100
"""Retry delay suggested when a proposal or read is rejected with Overloaded."""
HELD_MESSAGES_MAX = 1_024
"""Maximum messages that wait for a write. Only retries during a disk hang exceed it, and those are dropped."""


def _input(method: Callable[Concatenate[Any, int, P], R]) -> Callable[Concatenate[Any, int, P], R]:
    """Decorate a RaftCore event method to store `now_ns` before each call and notify `observer` after it.

    `step`, `propose`, `persisted` and `applied` do both inline. They run for every entry, and this wrapper would
    cost as much as their own work.
    """

    @wraps(method)
    def observed(core: RaftCore, now_ns: int, *args: P.args, **kwargs: P.kwargs) -> R:
        core.now_ns = now_ns
        result = method(core, now_ns, *args, **kwargs)
        if core.observer is not None:
            core.observer(method.__name__, args)
        return result

    return cast("Callable[Concatenate[Any, int, P], R]", observed)


class _PendingWrite(Struct, gc=False):
    """A log write that is not synced yet, with the last index and the term that its sync makes durable."""

    io: int
    last_index: int
    term: int


class RaftCore:
    """One Raft replica. The log must be fully durable when the core is created."""

    __slots__ = (
        "_output",
        "_pending_writes",
        "_role_state",
        "applied_index",
        "asleep",
        "candidate",
        "commit",
        "contradicted",
        "damaged",
        "dirty",
        "down",
        "durable_term",
        "election_ns",
        "failure",
        "first_of_term",
        "floor",
        "heard_ns",
        "heartbeat_due_ns",
        "heartbeat_index",
        "held",
        "idle_heartbeats",
        "installing",
        "io",
        "leader",
        "leaving",
        "log",
        "lost",
        "may_discard",
        "memberships",
        "now_ns",
        "observer",
        "progress",
        "random",
        "readers_until_ns",
        "reads",
        "removed",
        "replica",
        "role",
        "sequence_floor",
        "settings",
        "spare",
        "spare_due",
        "stable_index",
        "term",
        "throttled",
        "transfer_ns",
        "transferring_to",
        "uncommitted",
        "uncommitted_bytes",
        "vote",
        "vote_unsaved",
        "votes",
    )

    def __init__(
        self,
        replica: int,
        log: Log,
        vote: Vote,
        memberships: Sequence[tuple[int, Membership]],
        settings: RaftSettings,
        random: Random,
        now_ns: int,
        *,
        damaged: bool = False,
        eager: bool = False,
        floor: Floor = NO_FLOOR,
    ) -> None:
        """Start as a follower.

        `memberships` holds (index, membership) pairs, oldest first, starting with the snapshot's. A `damaged`
        replica has unreadable entries and does not campaign. An `eager` replica uses a short first election
        timeout.
        """
        self.replica = replica
        self.log = log
        self.settings = settings
        self.random = random
        self.now_ns = now_ns
        """The time passed with the most recent message, tick or other event."""
        self.observer: Callable[[str, tuple[Any, ...]], None] | None = None
        """For simulations: called after each input with the method's name and arguments."""

        self.term = vote.term
        """Current term. Never decreases, and is durable before any vote or acknowledgement in it is sent."""
        self.vote = vote.replica
        """The replica voted for in `term`, or 0 if none. Set at most once per term."""
        self.vote_unsaved = False
        self.durable_term = vote.term
        self.role = Role.FOLLOWER
        self.candidate = ""
        """Election phase: "pre" for the pre-vote, "real" for the vote, or empty if not campaigning."""
        self.votes: dict[int, bool] = {}
        self.leader = 0  # the leader's replica id, or 0 if it is unknown
        self.failure = ""  # why this replica is fenced
        self.lost = False
        """Whether this replica was stopped because the leader found it missing entries it had acknowledged."""

        self.commit = log.snapshot_index
        """Commit index. Never decreases; applied_index <= commit <= log.last_index."""
        self.applied_index = log.snapshot_index
        self.stable_index = log.last_index
        """Index of the last entry that is durable on this replica."""
        self.memberships = list(memberships)
        """(index, membership) pairs: the latest committed membership, then the uncommitted ones."""
        self.installing: SnapshotOffer | None = None
        self.damaged = damaged
        self.floor = floor
        self.removed = False  # whether this replica was told that it is no longer a member

        self.heard_ns = now_ns
        """When this follower last heard from its leader."""
        self.election_ns: int | None = None  # the election deadline, or None while that timer is off
        self.asleep = False
        self.down: dict[int, None] = {}
        """Nodes that the peer links report as down."""

        self._init_volatile_state()
        elections.reset_timer(self, now_ns, eager=eager)

    def _init_volatile_state(self) -> None:
        """Initialize the leader-only state and the tracking of pending writes."""
        self.io = 0
        """Sequence number of the latest log write."""
        self._pending_writes: list[_PendingWrite] = []  # oldest first
        self.held: list[tuple[int, Message]] = []
        """(io, message) pairs. Each message is sent once write number `io` is durable."""
        self._output = Output()
        self._role_state = RoleState(self.term, self.role, 0, ready=False)
        self.progress: dict[int, Progress] = {}
        """Replication progress of the other members. Empty unless this replica is the leader."""
        self.throttled: Collection[int] = ()
        """New replicas that are sent the existing log at a limited rate."""
        self.sequence_floor = 0
        """Highest Append sequence number sent to any member that has since been removed.

        Numbering for new members starts here, so late responses from a re-added member are recognized as stale.
        """
        self.spare: Progress | None = None
        """The follower that gets its entries in batches, because commits do not need it (spare.py)."""
        self.spare_due: tuple[int, int] | None = None
        """(deadline, index). If that index has not committed by the deadline, the spare gets its entries."""
        self.readers_until_ns = 0
        """Until this time, clients read from some follower, so the leader tells it of each commit at once."""
        self.first_of_term = 0
        """Index of the no-op entry with which this leader began its term."""
        self.heartbeat_due_ns: int | None = None
        self.heartbeat_index = 0
        """The last log index when heartbeats were last due."""
        self.dirty = False
        """Whether the leader may have entries or probes to send on the next `take`."""
        self.uncommitted: list[tuple[int, int]] = []  # (last index, bytes) of each proposal
        self.uncommitted_bytes = 0
        self.transferring_to = 0  # the replica that is to take over the leadership, or 0
        self.transfer_ns = 0  # when that transfer times out
        self.idle_heartbeats = 0  # heartbeat intervals for which the group has been idle
        self.leaving: list[int] = []
        """Replicas that the current membership change removes. They are notified when it commits."""
        self.reads = PendingReads()
        self.may_discard: Callable[[int, bool], bool] | None = None
        """Asked before the entries from an index on are discarded, and told whether they are known to conflict.

        If it returns False, the leader's message is ignored, and the leader sends it again.
        """
        self.contradicted = False
        """Whether this replica was stopped because its leader lacks an entry that is committed."""

    # ---- state

    @property
    def membership(self) -> Membership:
        """The effective membership: that of the newest (index, membership) pair, committed or not."""
        if not self.memberships:
            return _NO_MEMBERS
        _, newest = self.memberships[-1]
        return newest

    @property
    def membership_index(self) -> int:
        if not self.memberships:
            return 0
        index, _ = self.memberships[-1]
        return index

    @property
    def ready(self) -> bool:
        """Whether this replica is the leader and has applied its term's first entry, so its state is current."""
        return self.role is Role.LEADER and self.applied_index >= self.first_of_term

    def next_deadline_ns(self) -> int | None:
        """Return when to call `tick` next, or None if no timer is running."""
        if self.role is Role.FENCED or self.asleep:
            return None
        if self.role is not Role.LEADER:
            return self.election_ns
        if not self.progress:
            return None  # no followers to send heartbeats to
        if self.transferring_to and self.heartbeat_due_ns is not None:
            return min(self.heartbeat_due_ns, self.transfer_ns)
        if self.spare_due is not None and self.heartbeat_due_ns is not None:
            spare_due_ns, _ = self.spare_due
            return min(self.heartbeat_due_ns, spare_due_ns)
        return self.heartbeat_due_ns

    # ---- inputs

    def step(self, now_ns: int, message: Message) -> None:
        """Handle a message, which may be stale, duplicated or out of order."""
        self.now_ns = now_ns
        self._on_message(now_ns, message)
        if self.observer is not None:
            self.observer("step", (message,))

    def _on_message(self, now_ns: int, message: Message) -> None:
        if self.role is Role.FENCED or message.target != self.replica:
            return
        # Any message wakes a sleeping replica, except the few kinds that an idle group exchanges in its own term.
        # Unless the message came from the leader, the leader may still be asleep and must be woken too.
        if self.asleep and not (message.term == self.term and isinstance(message, _KEEPS_QUIESCED)):
            if message.source != self.leader:
                quiescence.wake_leader(self)
            quiescence.wake(self, now_ns)
        if message.term > self.term:
            if not elections.on_higher_term(self, now_ns, message):  # False means: ignore the message
                return
        elif message.term < self.term:
            self._reply_to_stale(message)
            return
        _HANDLERS[type(message)](self, now_ns, message)

    @_input
    def tick(self, now_ns: int) -> None:
        """Fire any timers that are due."""
        if self.role is Role.FENCED or self.asleep:
            return
        if self.role is Role.LEADER:
            leader.tick(self, now_ns)
        elif self.election_ns is not None and now_ns >= self.election_ns:
            elections.on_election_timeout(self, now_ns)

    @_input
    def leader_is_slow(self, now_ns: int, silence_ms: int) -> None:
        """Record that the leader's node is up but its messages are late, which postpones an election."""
        elections.postpone(self, now_ns, max(silence_ms, self.settings.slow_ms))

    def propose(self, now_ns: int, proposals: Sequence[Proposal], expected_term: int) -> int:
        """Append proposals as the leader of `expected_term` and return the first index.

        Raises NotLeader, or Overloaded if too many bytes are uncommitted. Nothing is appended in either case.
        """
        self.now_ns = now_ns
        self.require_leader(expected_term)
        if self.uncommitted_bytes >= self.settings.uncommitted_bytes:
            raise Overloaded(
                f"{self.uncommitted_bytes} bytes wait for a majority of the replicas; nothing was done; try again",
                reason="uncommitted",
                retry_after_ms=RETRY_AFTER_MS,
            )
        if self.progress:  # there are followers
            quiescence.on_request(self, now_ns)
        first = self.log.last_index + 1
        term = self.term
        entries = [
            Entry(index, term, proposal.kind, proposal.base_offset, proposal.record_count, proposal.payload)
            for index, proposal in enumerate(proposals, first)
        ]
        leader.append(self, now_ns, entries)
        if self.observer is not None:
            self.observer("propose", (proposals, expected_term))
        return first

    @_input
    def change_membership(
        self, now_ns: int, voters: Mapping[int, int], learners: Mapping[int, int], expected_term: int
    ) -> int:
        """Start a membership change and return the index of its first entry. Both maps are replica to node.

        Raises NotLeader, Unavailable (retry later) or BadRequest (invalid members) without appending anything.
        """
        self.require_leader(expected_term)
        return conf_change.begin(self, now_ns, voters, learners)

    @_input
    def read_index(self, now_ns: int) -> int:
        """Start a linearizable read and return a ticket that later appears in Output.reads or Output.lost_reads.

        Raises NotLeader, or Overloaded if too many reads are pending.
        """
        if self.role is not Role.LEADER:
            raise NotLeader("this replica is not the leader; nothing was read; try again")
        if len(self.reads) >= self.settings.reads_waiting:
            raise Overloaded(
                f"{self.settings.reads_waiting} reads wait for a majority; nothing was read; try again",
                reason="reads_waiting",
                retry_after_ms=RETRY_AFTER_MS,
            )
        if self.progress:  # there are followers
            quiescence.on_request(self, now_ns)
        return self.reads.add()

    @_input
    def transfer(self, now_ns: int, target: int, *, is_slow: bool = False) -> None:
        """Transfer leadership to a voter. Raises NotLeader or Unavailable.

        The transfer is aborted after an election timeout, or after `slow_ms` if this replica's host `is_slow`.
        """
        self.require_leader(self.term)
        leader.transfer(self, now_ns, target)
        if is_slow:
            self.transfer_ns = now_ns + self.settings.slow_ms * NS_PER_MS

    def persisted(self, now_ns: int, io: int) -> None:
        """Record that writes up to number `io` are durable, and release the messages held for them."""
        self.now_ns = now_ns
        self._on_persisted(now_ns, io)
        if self.observer is not None:
            self.observer("persisted", (io,))

    def _on_persisted(self, now_ns: int, io: int) -> None:
        if self.role is Role.FENCED:
            return
        while self._pending_writes and self._pending_writes[0].io <= io:
            synced = self._pending_writes.pop(0)
            self.durable_term = synced.term
            self.stable_index = max(self.stable_index, synced.last_index)
        while self.held:
            awaited_io, message = self.held[0]
            if awaited_io > io:
                break
            del self.held[0]
            if message.term == self.term:  # votes and acknowledgements of older terms are obsolete
                self._output.messages.append(message)
        if self.role is Role.LEADER:
            leader.advance_commit(self, now_ns)
        elif self.candidate == "real" and self.durable_term == self.term:
            # A candidate counts its own vote only now that the vote is durable.
            elections.record_vote(self, now_ns, self.replica, granted=True)

    def applied(self, now_ns: int, index: int) -> None:
        """Record that the state machine has applied all entries up to `index`."""
        if index > self.commit:
            raise AssertionError(
                f"only committed entries may be applied, not {index} with {self.commit} committed"
            )
        self.now_ns = now_ns
        self.applied_index = max(self.applied_index, index)
        if self.observer is not None:
            self.observer("applied", (index,))

    @_input
    def loaded(self, now_ns: int, replica: int, first_index: int, entries: list[Entry]) -> None:
        """Send a follower the entries read from disk for Output.to_load. An empty list means the read failed."""
        if self.role is Role.LEADER and replica in self.progress:
            leader.loaded(self, now_ns, self.progress[replica], first_index, entries)

    @_input
    def installed(self, now_ns: int, index: int, membership: Membership) -> None:
        """Record that a snapshot at `index` is durable and restored into the state machine."""
        if self.role is not Role.FENCED:
            follower.installed(self, now_ns, index, membership)

    @_input
    def install_failed(self, now_ns: int) -> None:
        """Abandon the snapshot requested in Output.install. The leader will offer it again."""
        self.installing = None

    @_input
    def unreachable(self, now_ns: int, replica: int) -> None:
        """Pause replication to a replica because recent messages to it may have been lost."""
        progress = self.progress.get(replica)
        if progress is not None:
            leader.pause(self, progress)

    @_input
    def node_down(self, now_ns: int, node: int) -> None:
        """Record that a node stopped responding or its process exited."""
        self.down[node] = None
        if self.role is not Role.FENCED:
            quiescence.node_down(self, now_ns, node)

    @_input
    def node_up(self, now_ns: int, node: int) -> None:
        """Record that a node is reachable again, and probe its replicas if leading."""
        self.down.pop(node, None)
        for progress in self.progress.values():
            if progress.node == node:
                quiescence.mark_active(self, now_ns)
                leader.probe_now(self, progress)

    @_input
    def wake(self, now_ns: int) -> None:
        """Restart the timers and heartbeats of a replica that paused them because its group was idle."""
        if self.asleep:
            quiescence.wake_leader(self)
            quiescence.wake(self, now_ns)

    @_input
    def found_damage(self, now_ns: int) -> None:
        """Mark the log as partly unreadable, which stops this replica from campaigning.

        A leader transfers its leadership. A follower reports the damage to its leader.
        """
        self.damaged = True
        if self.role is not Role.FENCED:
            quiescence.mark_active(self, now_ns)
            follower.report_status(self)

    @_input
    def repaired(self, now_ns: int) -> None:
        """Record that the whole log is readable again."""
        self.damaged = False
        if self.role is Role.FOLLOWER and self.election_ns is None and not self.asleep:
            elections.reset_timer(self, now_ns)
        follower.report_status(self)

    @_input
    def fence(self, now_ns: int, reason: str) -> None:
        """Stop this replica permanently. It sends no further messages."""
        if self.role is Role.FENCED:
            return
        self.end_leadership()
        self.role = Role.FENCED
        self.leader = 0
        self.candidate = ""
        self.failure = reason
        self.held.clear()
        self._output.messages.clear()
        self.asleep = False

    def take(self) -> Output:
        """Return and reset the work accumulated for the caller, such as messages to send and the commit index."""
        if self.role is Role.LEADER and (self.dirty or self.reads.queued):
            leader.flush(self)
        output = self._output
        self._output = Output()
        output.commit = self.commit
        previous = self._role_state
        term = self.term
        role = self.role
        ready = self.ready
        has_new_leader = term != previous.term or self.leader != previous.leader
        has_new_role = role is not previous.role or ready != previous.ready
        if has_new_leader or has_new_role:
            output.role_state = RoleState(term, role, self.leader, ready, self.failure)
            self._role_state = output.role_state
        return output

    # ---- used by the other modules of this package

    @property
    def output(self) -> Output:
        return self._output

    def send(self, message: Message) -> None:
        """Send a message that does not depend on any unsynced write."""
        self._output.messages.append(message)

    def send_durable(self, message: Message) -> None:
        """Send a message once all writes issued so far are durable."""
        if not self._pending_writes:
            self._output.messages.append(message)
        elif len(self.held) < HELD_MESSAGES_MAX:
            self.held.append((self.io, message))

    def write(self, entries: Sequence[Entry] = ()) -> None:
        """Append entries, together with term and vote if they are not saved yet."""
        vote = Vote(self.term, self.vote) if self.vote_unsaved else None
        self.vote_unsaved = False
        self.io += 1
        self.log.append(entries, vote, self.io)
        self._pending_writes.append(_PendingWrite(self.io, self.log.last_index, self.term))

    def truncate_after(self, index: int) -> None:
        """Remove the conflicting entries after `index`, and any memberships among them."""
        assert index >= self.commit, "committed entries must not be truncated"
        self.io += 1
        self.log.truncate_after(index, self.io)
        self.stable_index = min(self.stable_index, index)
        # Cap each pending write's last index, since the same indexes may be written again before it is durable.
        for write in self._pending_writes:
            write.last_index = min(write.last_index, index)
        self._pending_writes.append(_PendingWrite(self.io, index, self.durable_term_written()))
        conf_change.truncated(self, index)

    def durable_term_written(self) -> int:
        """Return the term as of the latest write, synced or not. `durable_term` will have it after the sync."""
        if not self._pending_writes:
            return self.durable_term
        return self._pending_writes[-1].term

    def reset_stable(self, index: int) -> None:
        """Adjust the durable index after a snapshot at `index` replaced part or all of the log.

        The snapshot itself is durable. The log may have become shorter, so no index may point beyond its end.
        """
        self.stable_index = max(index, min(self.stable_index, self.log.last_index))
        for write in self._pending_writes:
            write.last_index = min(write.last_index, self.log.last_index)

    def become_follower(self, now_ns: int, term: int, leader_id: int) -> None:
        assert term >= self.term, "the term must not decrease"
        led = self.role is Role.LEADER
        if term > self.term:
            self.term = term
            self.vote = 0
            self.vote_unsaved = True
            self.write()
        self.end_leadership()
        self.role = Role.FOLLOWER
        self.candidate = ""
        self.leader = leader_id
        self.votes.clear()
        # Only start an election timer that is not running. A follower's or candidate's keeps its deadline.
        if led or self.election_ns is None:
            elections.reset_timer(self, now_ns)

    def end_leadership(self) -> None:
        """Clear the leader-only state and fail pending reads."""
        if self.role is not Role.LEADER:
            return
        self._output.lost_reads += self.reads.drop()
        self.progress.clear()
        self.spare = None
        self.spare_due = None
        self.uncommitted.clear()
        self.uncommitted_bytes = 0
        self.transferring_to = 0
        self.leaving = []
        self.heartbeat_due_ns = None
        self.dirty = False
        self.asleep = False

    def commit_to(self, index: int) -> None:
        if not self.commit <= index <= self.log.last_index:
            raise AssertionError(
                f"the commit index must advance within the log, not from {self.commit} to {index}"
            )
        self.commit = index
        while len(self.memberships) > 1:  # drop each membership whose successor is committed
            successor_index, _ = self.memberships[1]
            if successor_index > index:
                break
            del self.memberships[0]

    def require_leader(self, expected_term: int) -> None:
        """Raise NotLeader unless this replica leads `expected_term` and is not transferring leadership."""
        if self.role is not Role.LEADER or self.term != expected_term:
            raise NotLeader(f"this replica does not lead term {expected_term}; nothing was done; try again")
        if self.transferring_to:
            raise NotLeader("this replica is transferring its leadership; nothing was done; try again")

    def election_timeout_ns(self) -> int:
        minimum_ns = self.settings.election_ms * NS_PER_MS
        return minimum_ns + self.random.randrange(minimum_ns)

    def _reply_to_stale(self, message: Message) -> None:
        """Send the current term to a stale sender, which would otherwise retry forever (as in etcd's PreVote)."""
        if isinstance(message, VoteRequest):
            self.send(VoteResponse(self.replica, message.source, self.term, granted=False, pre=message.pre))
        elif isinstance(message, (Append, Heartbeat, SnapshotOffer, Quiesce)):
            # One type of response serves for all of these, because only its term matters.
            self.send(HeartbeatResponse(self.replica, message.source, self.term, read=0))


_NO_MEMBERS = Membership({})

_KEEPS_QUIESCED = (Quiesce, QuiesceResponse, HeartbeatResponse)
"""Message types that do not restart the paused timers of an idle (quiesced) replica."""

_HANDLERS: dict[type, Callable[[RaftCore, int, Any], None]] = {
    VoteRequest: elections.on_vote_request,
    VoteResponse: elections.on_vote_response,
    Append: follower.on_append,
    AppendResponse: leader.on_append_response,
    Heartbeat: follower.on_heartbeat,
    HeartbeatResponse: leader.on_heartbeat_response,
    SnapshotOffer: follower.on_snapshot_offer,
    TimeoutNow: follower.on_timeout_now,
    Quiesce: quiescence.on_quiesce,
    QuiesceResponse: quiescence.on_quiesce_response,
    Removed: conf_change.on_removed,
    Lost: follower.on_lost,
}
