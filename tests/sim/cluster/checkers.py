"""Safety checks for replicated groups.

- Replicas apply the same entry at each index. It was proposed, was not rejected, and counts once.
- A term has one leader, and an index and term identify one entry.
- A committed entry is durable on a majority of each voter set.
- Writes and reads are linearizable.
- All replicas end in the same state, which includes every acknowledged write.

Violations are recorded instead of raised, because the caller may be an actor that catches exceptions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from zlib import crc32

from replication.machine.interface import Entry, Role
from replication.raft.core import RaftCore
from replication.raft.messages import Append
from tests.sim.cluster.machine import ChainMachine

Broken = Callable[[str], None]
"""Callback that takes the description of a violation."""


@dataclass(slots=True)
class Operation:
    """One client operation, retried until it is acknowledged."""

    client: int
    sequence: int
    floor: int
    """The highest index reported to any client before the operation began."""
    attempts: int = 0
    index: int = 0
    """The operation's log index, set when it is acknowledged."""


@dataclass(slots=True)
class GroupChecker:
    """Records and checks the history of one Raft group."""

    group: int
    broken: Broken
    floor: int = 0
    """The highest index reported to a client by an acknowledgement or a read."""
    acknowledged: dict[tuple[int, int], int] = field(default_factory=dict)
    """The log index of each acknowledged (client, sequence)."""
    unknown: int = 0
    doubled: int = 0
    """Number of entries that the state machine recognised as retries of applied operations."""
    last_index: int = 0
    """The last index that any replica applied."""
    _applied: dict[int, tuple[int, bytes]] = field(default_factory=dict)
    _counted: dict[tuple[int, int], int] = field(default_factory=dict)
    _attempted: dict[tuple[int, int, int], str] = field(default_factory=dict)
    _leaders: dict[int, int] = field(default_factory=dict)
    _entries: dict[tuple[int, int], tuple[int, int, int]] = field(default_factory=dict)
    _committed: int = 0

    # ---- clients

    def begin(self, client: int, sequence: int) -> Operation:
        """Record that a client begins an operation."""
        return Operation(client, sequence, self.floor)

    def attempt(self, operation: Operation) -> int:
        """Record a write attempt and return its number."""
        operation.attempts += 1
        self._attempted[operation.client, operation.sequence, operation.attempts] = "in flight"
        return operation.attempts

    def refused(self, operation: Operation, attempt: int) -> None:
        """Record that an attempt was refused, so it must never be applied."""
        self._attempted[operation.client, operation.sequence, attempt] = "refused"

    def acknowledge(self, operation: Operation, index: int) -> None:
        """Check an acknowledgement that the operation is stored at `index`."""
        who = operation.client, operation.sequence
        if index <= operation.floor:
            self._say(f"stale write: {who} is stored at {index}, but began after index {operation.floor}")
        if self._counted.get(who) != index:
            self._say(f"operation {who} is acknowledged at {index}, but is stored at {self._counted.get(who)}")
        operation.index = index
        self.acknowledged[who] = index
        self.floor = max(self.floor, index)

    def read(self, floor: int, index: int) -> None:
        """Check a read of the state at `index`. `floor` is the highest index reported before it began."""
        if index < floor:
            self._say(f"stale read: it returned index {index}, but began after index {floor} was reported")
        self.floor = max(self.floor, index)

    # ---- replicas

    def applied(self, machine: ChainMachine, entry: Entry, who: tuple[int, int, int], counts: bool) -> None:
        """Check an entry that a state machine has applied."""
        index, state = entry.index, (entry.term, machine.chain)
        known = self._applied.get(index)
        if known is not None:
            if known != state:
                self._say(f"replicas applied different states at index {index}: terms {known[0]} and {entry.term}")
            return
        if index < self.last_index:
            self._say(f"index {index} is applied, but replicas that reached {self.last_index} skipped it")
        self.last_index = index
        self._applied[index] = state
        attempt = self._attempted.get(who)
        if attempt is None:
            self._say(f"index {index} holds {who}, which no client proposed")
        elif attempt == "refused":
            self._say(f"index {index} holds attempt {who}, which was refused")
        if counts and self._counted.setdefault(who[:2], index) != index:
            self._say(f"operation {who[:2]} took effect twice, at {index} and {self._counted[who[:2]]}")
        self.doubled += not counts

    def restored(self, machine: ChainMachine) -> None:
        """Check a state machine that was restored from a snapshot."""
        if machine.index and self._applied.get(machine.index) != (machine.term, machine.chain):
            self._say(f"a snapshot of index {machine.index} matches no applied state")

    def leads(self, term: int, replica: int) -> None:
        """Check that `replica` is the only leader of `term`."""
        first = self._leaders.setdefault(term, replica)
        if first != replica:
            self._say(f"replicas {first} and {replica} both lead term {term}")

    @property
    def leaders(self) -> Mapping[int, int]:
        """The leader of each term."""
        return self._leaders

    def sent(self, message: Append) -> None:
        """Check an append that a replica receives."""
        previous = message.previous_term
        for at, entry in enumerate(message.entries, 1):
            if entry.index != message.previous_index + at:
                self._say(f"non-consecutive append after {message.previous_index}: item {at} is {entry.index}")
            self._same(entry, previous)
            previous = entry.term

    def stands(self, entries: Iterable[Entry], previous: int | None) -> None:
        """Check entries of a replica's log that follow an entry of term `previous` (None if unknown)."""
        for entry in entries:
            if previous is not None:
                self._same(entry, previous)
            previous = entry.term

    def _same(self, entry: Entry, previous_term: int) -> None:
        """Log matching (Ongaro 2014, figure 3): index and term identify an entry and all entries before it."""
        seen = previous_term, entry.kind, crc32(entry.payload)
        if self._entries.setdefault((entry.index, entry.term), seen) != seen:
            self._say(f"log matching violated: entries differ at index {entry.index}, term {entry.term}: {seen}")

    def committed(self, leader: RaftCore, cores: Mapping[int, RaftCore]) -> None:
        """Check a leader's new commit index. `cores` has every replica's core, including crashed ones as they
        were.
        """
        index = leader.commit
        if index <= self._committed:
            return
        self._committed = index
        term = leader.log.term_at(index)
        for voters in leader.membership.voter_sets():
            have = [replica for replica in voters if has_durably(cores.get(replica), index, term)]
            if 2 * len(have) <= len(voters):
                who = f"is durable only on {have}, not on a majority of {list(voters)}"
                self._say(f"replica {leader.replica} commits {index} of term {term}, which {who}")

    # ---- the end

    def finish(self, machines: Mapping[str, ChainMachine]) -> None:
        """Check all replicas of the group once the cluster is idle."""
        states = {(machine.index, machine.chain, machine.snapshot()) for machine in machines.values()}
        if len(states) > 1:
            at = {name: machine.index for name, machine in machines.items()}
            self._say(f"replicas differ at the end: {at}")
        for machine in machines.values():
            for (client, sequence), index in self.acknowledged.items():
                if machine.clients.get(client, (0, 0))[0] < sequence:
                    self._say(f"operation {(client, sequence)}, acknowledged at {index}, is lost")

    def _say(self, what: str) -> None:
        self.broken(f"group {self.group}: {what}")


_INPUT_STATES = {
    "installed": "snapshot installed",
    "install_failed": "snapshot not had",
    "loaded": "follower caught up from disk",
}
"""Core inputs that count as coverage states."""


def has_durably(core: RaftCore | None, index: int, term: int | None) -> bool:
    """Whether the replica has the entry on disk, according to the syncs reported to its core."""
    if core is None:
        return False
    if index <= core.log.snapshot_index:
        return True
    return core.stable_index >= index and core.log.term_at(index) == term


class Watch:
    """Checks one core's invariants after each input, and reports its state changes to the group's checker."""

    def __init__(
        self,
        core: RaftCore,
        checker: GroupChecker,
        cores: Mapping[int, RaftCore],
        check: Callable[[RaftCore], None],
        reached: Callable[[str], None],
    ) -> None:
        self._core = core
        self._checker = checker
        self._cores = cores
        self._check = check
        self._reached = reached
        self._term = 0
        self._role: Role | None = None
        self._candidate = ""
        self._commit = 0
        self._last_index = core.log.last_index
        self._membership_index = 0
        self._membership_term: int | None = None
        self._asleep = False
        self._damaged = core.damaged
        if core.damaged:
            reached("damage found")

    def __call__(self, name: str, arguments: tuple[object, ...]) -> None:
        """See RaftCore.observer."""
        core = self._core
        if name == "step" and type(arguments[0]) is Append:
            self._checker.sent(arguments[0])
        elif name in _INPUT_STATES:
            self._reached(_INPUT_STATES[name])
        try:
            self._check(core)
        except AssertionError as error:
            self._checker.broken(f"group {self._checker.group}: after {name}: {error}")
        if core.role is not self._role or core.term != self._term:
            self._standing(core)
        if core.candidate != self._candidate:
            if self._candidate == "real" and core.role is not Role.LEADER:
                self._reached("candidate lost")
            self._candidate = core.candidate
        if core.commit != self._commit:
            self._commit = core.commit
            if core.role is Role.LEADER:
                self._checker.committed(core, self._cores)
        if core.log.last_index != self._last_index:
            if core.log.last_index < self._last_index:
                self._reached("log truncated")
            self._last_index = core.log.last_index
        if core.membership_index != self._membership_index:
            self._members(core)
        if core.damaged is not self._damaged:
            self._damaged = core.damaged
            self._reached("damage found" if core.damaged else "damage repaired")
        if core.asleep is not self._asleep:
            self._asleep = core.asleep
            self._reached("group slept" if core.asleep else "group woke")

    def _standing(self, core: RaftCore) -> None:
        leads = core.role is Role.LEADER
        if self._role is Role.LEADER and not leads and core.leader == 0 and core.term == self._term:
            self._reached("leader stepped down without a new one")
        self._term, self._role = core.term, core.role
        if leads:
            if len(self._checker.leaders) and core.term not in self._checker.leaders:
                self._reached("leader changed")
            self._checker.leads(core.term, core.replica)

    def _members(self, core: RaftCore) -> None:
        """Note a new membership. The last one was reverted if its entry has left the log without a snapshot."""
        term_now = core.log.term_at(self._membership_index)
        truncated = self._membership_index > core.log.last_index
        overwritten = None not in (term_now, self._membership_term) and term_now != self._membership_term
        if truncated or overwritten:
            self._reached("membership change reverted")
        self._membership_index = core.membership_index
        self._membership_term = core.log.term_at(core.membership_index)
        if core.membership.joint:
            self._reached("joint membership")
