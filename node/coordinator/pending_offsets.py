"""What a coordinator partition replicates of transactions: those under its ids, and positions that they commit.

    table    transactions whose id belongs here                 cluster/transactions/table.py
    staged   positions of subscriptions that belong here, from transactions of any id

A staged position counts when its transaction is committed. Until that is decided nobody is told the subscription's
positions: whoever reads on from an old one would do again what may be done already (KIP-447).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import cbor2

from cluster.consumer_groups.commands import CommitAsMember
from cluster.consumer_groups.membership import GroupMembership
from cluster.transactions.commands import SettlePositions, StagePositions, decode_transaction_command
from cluster.transactions.fences import Fences
from cluster.transactions.table import Begun, Decision, TransactionTable
from node.coordinator.offsets import ANY_SEEK, CommitPositions, StreamPositions, decode_command
from plait.wire.errors import LimitReached, Overloaded, TransactionAborted
from replication.machine.interface import Become, Steps, settled

STAGED_MAX = 100_000
"""Positions that wait in one coordinator partition for the ends of their transactions."""
STAGED_RETRY_MS = 50
"""What whoever asks for positions is told to wait while some are undecided."""


@dataclass(slots=True)
class _Staged:
    """Of one transaction."""

    epoch: int
    commits: dict[bytes, CommitPositions]
    """As they were written, and what they say."""


class StagedPositions:
    """Of all transactions."""

    def __init__(self, positions: StreamPositions) -> None:
        self.positions = positions
        self._open: dict[int, _Staged] = {}  # by producer id
        self._fences = Fences()
        self._count = 0
        self.log_time_ms = 0

    def stage(self, command: StagePositions, commit: CommitPositions) -> None:
        """Have positions count if the transaction is committed. Raises TransactionAborted, LimitReached."""
        self.log_time_ms = max(self.log_time_ms, command.stamp_ms)
        producer_id, epoch = command.producer_id, command.epoch
        known = self._open.get(producer_id)
        refused = self._fences.refuse(self.log_time_ms, producer_id, epoch, command.until_ms)
        if refused is not None:
            raise refused
        if known is not None and known.epoch != epoch:
            raise TransactionAborted(
                f"another transaction of producer {producer_id} than epoch {epoch} has positions here; none was "
                "committed: begin a new one"
            )
        self.positions.check_room(commit)
        if self._count + len(commit.positions) > STAGED_MAX:
            raise LimitReached(
                f"{self._count:,} positions wait for their transactions; none was committed: try again",
                limit=STAGED_MAX,
            )
        if known is None:
            known = self._open[producer_id] = _Staged(epoch, {})
        if command.commit not in known.commits:
            known.commits[command.commit] = commit
            self._count += len(commit.positions)

    def settle(self, command: SettlePositions) -> None:
        """A transaction has ended; said twice, it changes nothing."""
        self.log_time_ms = max(self.log_time_ms, command.stamp_ms)
        known = self._open.get(command.producer_id)
        if known is not None and known.epoch <= command.epoch:
            del self._open[command.producer_id]
            for commit in known.commits.values():
                self._count -= len(commit.positions)
                if command.committed and known.epoch == command.epoch and self._counts(commit):
                    self.positions.keep(replace(commit, stamp_ms=self.log_time_ms))
        self._fences.end(self.log_time_ms, command.producer_id, command.epoch, command.until_ms)

    def _counts(self, commit: CommitPositions) -> bool:
        """Whether the subscription was set to no other place since its reader went by the last one."""
        return commit.sought in (ANY_SEEK, self.positions.sought(commit.subscription, commit.topic_id))

    def check_decided(self, subscription: str, topic_id: int) -> None:
        """Raises Overloaded while it is open what a subscription's positions in a topic are."""
        for staged in self._open.values():
            for commit in staged.commits.values():
                if (commit.subscription, commit.topic_id) == (subscription, topic_id):
                    raise Overloaded(
                        f"a transaction that has not ended commits positions of {subscription}; nothing was read; "
                        "try again",
                        reason="transaction",
                        retry_after_ms=STAGED_RETRY_MS,
                    )

    def snapshot(self) -> Steps[list[Any]]:
        """Canonical plain values, as of now."""
        rows = [[producer_id, each.epoch, list(each.commits)] for producer_id, each in sorted(self._open.items())]
        return settled([self.log_time_ms, rows, self._fences.snapshot()])

    def become(self, other: StagedPositions) -> None:
        """Have the state of one that is not used any more."""
        vars(self).update(vars(other))

    @classmethod
    def restored(cls, snapshot: list[Any], positions: StreamPositions) -> Steps[StagedPositions]:
        """What `snapshot` described."""
        found = cls(positions)
        found.log_time_ms, rows, fences = snapshot
        for producer_id, epoch, commits in rows:
            found._open[producer_id] = staged = _Staged(epoch, {each: _read(each) for each in commits})
            found._count += sum(len(each.positions) for each in staged.commits.values())
            yield
        found._fences = yield from Fences.restored(fences)
        return found


class CoordinatedTransactions:
    """All of it."""

    def __init__(self, positions: StreamPositions, groups: Callable[[], GroupMembership]) -> None:
        self.table = TransactionTable()
        self.staged = StagedPositions(positions)
        self.told: Callable[[str], None] = lambda name: None
        """Called with an id whose transaction may have changed."""
        self._groups = groups

    def __bool__(self) -> bool:
        """Whether there is anything to tell: the time of the last command is part of the state, too."""
        return bool(self.table.log_time_ms or self.staged.log_time_ms)

    def apply_command(self, command: bytes) -> Begun | Decision | None:
        """See Commanded."""
        decoded = decode_transaction_command(command)
        if isinstance(decoded, SettlePositions):
            self.staged.settle(decoded)
            return None
        if isinstance(decoded, StagePositions):
            self._stage(decoded)
            return None
        try:
            return self.table.apply(decoded)
        finally:
            self.told(decoded.name)

    def _stage(self, command: StagePositions) -> None:
        commit = _read(command.commit)
        if command.member:
            member = CommitAsMember(commit.subscription, command.member, command.generation, command.commit)
            self._groups().check_commit(member, commit.topic_id, [number for number, _ in commit.positions])
        else:
            self._groups().check_single(commit.subscription, commit.topic_id)
        self.staged.stage(command, commit)

    def snapshot(self) -> Steps[bytes]:
        """Canonical bytes, as of now."""
        return _snapshot(self.table.snapshot(), self.staged.snapshot())

    def restore(self, state: bytes) -> Steps[Become]:
        """Read what `snapshot` gave; what comes of it makes that the state. b"": there was nothing to tell."""
        table, staged = TransactionTable(), StagedPositions(self.staged.positions)
        if state:
            parts = cbor2.loads(state)
            table = yield from TransactionTable.restored(parts[0])
            staged = yield from StagedPositions.restored(parts[1], self.staged.positions)

        def become() -> None:
            self.table.become(table)
            self.staged.become(staged)

        return become


def _snapshot(table: Steps[bytes], staged: Steps[list[Any]]) -> Steps[bytes]:
    return cbor2.dumps((yield from settled([table, staged])))


def _read(commit: bytes) -> CommitPositions:
    command = decode_command(commit)
    assert isinstance(command, CommitPositions), "whoever proposed it saw to that"
    return command
