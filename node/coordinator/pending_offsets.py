"""Transactional offset commits, and the replicated transaction state of a coordinator partition.

A *subscription* is the name under which a reader or a consumer group commits. A transaction's offsets are *staged*
on the subscription's coordinator, which may differ from the transaction's, and take effect when the transaction
commits. Until it ends, reads of the subscription's offsets are rejected, because a reader that resumed from the
old offsets could process records twice (KIP-447).

A command's `until_ms` is the transaction's deadline.

Offsets are staged in one of two ways:

- A native producer sends `StageOffsets`, which opens its transaction here if necessary (`stage`).
- For a Kafka producer, `OpenOffsets` opens the transaction first (`open`). The producer knows only its bare epoch,
  so its `StageGroupOffsets` join whichever transaction is open for that epoch (`check_open`, then `add`).

A commit's `annotations` are Kafka's leader epoch and metadata for each offset. Only a Kafka client's commits have
them, so the code uses them to recognize such a commit.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any

import cbor2
from msgspec import Struct
from msgspec.structs import replace

from cluster.consumer_groups.commands import CommitAsMember
from cluster.consumer_groups.kafka.classic import ClassicGroups
from cluster.consumer_groups.membership import GroupMembership
from cluster.transactions.commands import (
    OpenOffsets,
    SettleOffsets,
    StageGroupOffsets,
    StageOffsets,
    decode_transaction_command,
)
from cluster.transactions.fences import Fences
from cluster.transactions.serials import epoch_of, fences_epoch
from cluster.transactions.table import Decision, ProducerEpoch, ProducerSerial, TransactionTable
from node.coordinator.offsets import ANY_SEEK, CommitOffsets, OffsetStore, decode_command, encode_command
from plait.wire.errors import LimitReached, Overloaded, ProducerFenced, TransactionAborted
from replication.machine.interface import RestoreCallback, Steps, gather_steps

STAGED_MAX = 100_000
"""Maximum offsets that open transactions may have pending in one coordinator partition."""
METADATA_PER_OFFSET = 100
"""Each this many characters of staged metadata count as one more offset toward STAGED_MAX."""
STAGED_RETRY_MS = 50
"""Retry delay suggested to a reader while an open transaction may still change its committed offsets."""


class _Staged(Struct):
    """The offset commits staged by one transaction."""

    serial: int
    commits: dict[bytes, CommitOffsets]
    """Commits keyed by their encoded form, which deduplicates retries."""


class StagedOffsets:
    """Offset commits that are waiting for their transactions to end."""

    def __init__(self, positions: OffsetStore) -> None:
        self.positions = positions
        self._open: dict[int, _Staged] = {}  # by producer id
        self._fences = Fences()
        """Remembers ended transactions, so that a delayed request cannot reopen one."""
        self._count = 0
        """The staged offsets that count toward STAGED_MAX (see `_size`)."""
        self.log_time_ms = 0

    def stage(self, command: StageOffsets, commit: CommitOffsets) -> None:
        """Stage offsets until their transaction ends. Raises TransactionAborted or LimitReached."""
        self.log_time_ms = max(self.log_time_ms, command.log_time_ms)
        producer_id = command.producer_id
        serial = command.serial
        staged = self._open.get(producer_id)
        error = self._fences.check_open(self.log_time_ms, producer_id, serial, command.until_ms)
        if error is not None:
            raise error
        if staged is not None and staged.serial != serial:
            raise TransactionAborted(
                f"producer {producer_id} has staged offsets in another transaction (serial {staged.serial}, "
                f"not {serial}); nothing was committed: begin a new transaction"
            )
        self._check_capacity(commit)
        if staged is None:
            staged = _Staged(serial, {})
            self._open[producer_id] = staged
        if command.commit not in staged.commits:
            staged.commits[command.commit] = commit
            self._count += _size(commit)

    def open(self, command: OpenOffsets) -> None:
        """Open a Kafka producer's transaction, idempotently. Raises TransactionAborted or Overloaded."""
        self.log_time_ms = max(self.log_time_ms, command.log_time_ms)
        serial = command.serial
        staged = self._open.get(command.producer_id)
        if staged is not None and staged.serial == serial:
            return
        error = self._fences.check_open(self.log_time_ms, command.producer_id, serial, command.until_ms)
        if error is not None:
            raise error
        # Refuse for now if another transaction of this producer is still open here, or too many are open.
        if staged is not None or len(self._open) >= STAGED_MAX:
            raise Overloaded(
                f"the coordinator has {len(self._open):,} open transactions and cannot open one for producer "
                f"{command.producer_id} yet; nothing was done; try again",
                reason="transaction",
                retry_after_ms=STAGED_RETRY_MS,
            )
        self._open[command.producer_id] = _Staged(serial, {})

    def check_open(self, producer_id: int, epoch: int) -> None:
        """Raise ProducerFenced or TransactionAborted unless a Kafka producer's epoch has an open transaction."""
        staged = self._open.get(producer_id)
        if staged is not None and epoch_of(staged.serial) == epoch:
            return
        newest_serial = self._fences.last_ended(producer_id) if staged is None else staged.serial
        if fences_epoch(newest_serial, epoch):
            raise ProducerFenced(
                f"epoch {epoch} of producer {producer_id} is fenced; nothing was committed: create a new producer"
            )
        raise TransactionAborted(
            f"producer {producer_id}, epoch {epoch} has no open transaction that includes the group; nothing was "
            "committed: add the group to a transaction first"
        )

    def add(self, producer_id: int, commits: dict[bytes, CommitOffsets]) -> None:
        """Stage offsets in a transaction that has passed `check_open`, all or none. Raises LimitReached."""
        self._check_capacity(*commits.values())
        staged = self._open[producer_id].commits
        for encoded, commit in commits.items():
            if staged.pop(encoded, None) is None:  # a repeated commit moves to the end, because the last one wins
                self._count += _size(commit)
            staged[encoded] = commit

    def _check_capacity(self, *commits: CommitOffsets) -> None:
        self.positions.check_capacity(*commits)
        if self._count + sum(map(_size, commits)) > STAGED_MAX:
            raise LimitReached(
                f"too many offsets ({self._count:,}) are staged by open transactions; nothing was "
                "committed: try again",
                limit=STAGED_MAX,
                reason="staged_offsets",
            )

    def settle(self, command: SettleOffsets) -> None:
        """Store a transaction's staged offsets on commit, or discard them on abort. Idempotent."""
        self.log_time_ms = max(self.log_time_ms, command.log_time_ms)
        staged = self._open.get(command.producer_id)
        # Offsets that the producer staged in an older transaction are removed too, but never stored.
        if staged is not None and staged.serial <= command.serial:
            del self._open[command.producer_id]
            for commit in staged.commits.values():
                self._count -= _size(commit)
                if command.committed and staged.serial == command.serial and self._is_current(commit):
                    self.positions.store(replace(commit, log_time_ms=self.log_time_ms))
                    # `commit` still has the time of its staging.
                    if command.supersedes and commit.annotations:
                        self.supersede(commit, before_ms=commit.log_time_ms)
        self._fences.end(self.log_time_ms, command.producer_id, command.serial, command.until_ms)

    def supersede(self, stored: CommitOffsets, before_ms: float = inf) -> None:
        """Discard the staged Kafka offsets that the commit `stored` has made obsolete.

        Those are the offsets for the same group and partitions that were staged before `before_ms`. In Kafka, the
        offset that was sent last wins, not the one whose transaction commits last.
        """
        partitions = {partition for partition, _ in stored.positions}

        def is_affected(commit: CommitOffsets) -> bool:
            is_same_topic_and_group = (
                commit.subscription == stored.subscription and commit.topic_id == stored.topic_id
            )
            return is_same_topic_and_group and bool(commit.annotations) and commit.log_time_ms < before_ms

        for staged in self._open.values():
            if not any(map(is_affected, staged.commits.values())):
                continue
            self._count -= sum(map(_size, staged.commits.values()))
            before = staged.commits
            staged.commits = {}
            for encoded, commit in before.items():
                if not is_affected(commit):
                    staged.commits[encoded] = commit
                    continue
                rest = _without(commit, partitions)
                if rest.positions:
                    staged.commits[encode_command(rest)] = rest
            self._count += sum(map(_size, staged.commits.values()))

    def unstage_group(self, group: str) -> bool:
        """Discard the offsets that Kafka producers have staged for a group. Return whether there were any."""
        count_before = self._count
        for staged in self._open.values():
            for encoded, commit in list(staged.commits.items()):
                if commit.subscription == group and commit.annotations:
                    del staged.commits[encoded]
                    self._count -= _size(commit)
        return self._count < count_before

    def _is_current(self, commit: CommitOffsets) -> bool:
        """Return False if the subscription's offsets were reset (a seek) after the committer read them."""
        return commit.seek_epoch in (ANY_SEEK, self.positions.seek_epoch(commit.subscription, commit.topic_id))

    def unstable(self, subscription: str) -> set[tuple[int, int]]:
        """Return each (topic id, partition) for which an open transaction has staged the subscription's offset."""
        partitions: set[tuple[int, int]] = set()
        for staged in self._open.values():
            for commit in staged.commits.values():
                if commit.subscription == subscription:
                    partitions.update((commit.topic_id, partition) for partition, _ in commit.positions)
        return partitions

    def topic_ids_by_subscription(self) -> dict[str, set[int]]:
        """Return the topics in which open transactions have staged each subscription's offsets."""
        topic_ids: dict[str, set[int]] = {}
        for staged in self._open.values():
            for commit in staged.commits.values():
                topic_ids.setdefault(commit.subscription, set()).add(commit.topic_id)
        return topic_ids

    def check_decided(self, subscription: str, topic_id: int) -> None:
        """Raise Overloaded if an open transaction has staged offsets for this subscription and topic."""
        for staged in self._open.values():
            for commit in staged.commits.values():
                if (commit.subscription, commit.topic_id) == (subscription, topic_id):
                    raise Overloaded(
                        f"an open transaction has staged offsets for {subscription}; nothing was read; try again",
                        reason="transaction",
                        retry_after_ms=STAGED_RETRY_MS,
                    )

    def snapshot(self) -> Steps[list[Any]]:
        """Return the current state as canonical, serializable values."""
        rows = [
            [producer_id, staged.serial, list(staged.commits)]
            for producer_id, staged in sorted(self._open.items())
        ]
        return gather_steps([self.log_time_ms, rows, self._fences.snapshot()])

    def restore(self, other: StagedOffsets) -> None:
        """Take over the state of `other`, which must not be used afterwards."""
        vars(self).update(vars(other))

    @classmethod
    def from_snapshot(cls, snapshot: list[Any], positions: OffsetStore) -> Steps[StagedOffsets]:
        restored = cls(positions)
        restored.log_time_ms, rows, fences = snapshot
        for producer_id, serial, commits in rows:
            staged = _Staged(serial, {encoded: _decode_commit(encoded) for encoded in commits})
            restored._open[producer_id] = staged
            restored._count += sum(map(_size, staged.commits.values()))
            yield
        restored._fences = yield from Fences.restored(fences)
        return restored


class CoordinatedTransactions:
    """A coordinator partition's transaction table and staged offsets."""

    def __init__(
        self, positions: OffsetStore, groups: Callable[[], GroupMembership], classic: ClassicGroups
    ) -> None:
        self.table = TransactionTable()
        self.staged = StagedOffsets(positions)
        self.on_change: Callable[[str], None] = lambda name: None
        """Called with the transactional id whenever a command may have changed that transaction."""
        self._groups = groups
        """Returns the consumer groups whose partitions the broker assigns."""
        self._classic = classic
        """Kafka's classic consumer groups, in which a member assigns the partitions."""

    def __bool__(self) -> bool:
        """Return whether any transaction command has been applied, so that snapshots must include this state."""
        # Each log time is 0 until a command sets it.
        return bool(self.table.log_time_ms or self.staged.log_time_ms)

    def apply_command(self, command: bytes) -> ProducerEpoch | ProducerSerial | Decision | None:
        """Apply a committed command to the staged offsets or the transaction table."""
        decoded = decode_transaction_command(command)
        if isinstance(decoded, SettleOffsets):
            self.staged.settle(decoded)
            return None
        if isinstance(decoded, StageOffsets):
            self._stage(decoded)
            return None
        if isinstance(decoded, OpenOffsets):
            self.staged.open(decoded)
            return None
        if isinstance(decoded, StageGroupOffsets):
            self._stage_group(decoded)
            return None
        try:
            return self.table.apply(decoded)
        finally:
            self.on_change(decoded.name)

    def _stage(self, command: StageOffsets) -> None:
        commit = _decode_commit(command.commit)
        if command.member:
            member = CommitAsMember(commit.subscription, command.member, command.generation, command.commit)
            self._groups().check_commit(member, commit.topic_id, [number for number, _ in commit.positions])
        else:  # the committer is not a member, so both kinds of group must allow a commit from outside
            self._groups().check_standalone_commit(commit.subscription, commit.topic_id)
            self._classic.check_commit(
                commit.subscription, member_id="", generation=-1, instance_id=None, transactional=False
            )
        self.staged.stage(command, commit)

    def _stage_group(self, command: StageGroupOffsets) -> None:
        self.staged.check_open(command.producer_id, command.epoch)
        commits = {encoded: _decode_commit(encoded) for encoded in command.commits}
        group = commits[command.commits[0]].subscription  # all commits are for the same group
        member = command.member
        generation = command.generation
        if self._groups().group(group) is None:  # a classic group, or none at all
            self._classic.check_commit(group, member, generation, command.instance or None, transactional=True)
        elif member or generation >= 0:  # producers from before KIP-447 name no member
            partitions = [
                (commit.topic_id, number) for commit in commits.values() for number, _ in commit.positions
            ]
            self._groups().check_epoch(group, member, generation, partitions)
        self.staged.add(command.producer_id, commits)

    def snapshot(self) -> Steps[bytes]:
        """Serialize the state deterministically, yielding to the event loop between chunks."""
        return _snapshot(self.table.snapshot(), self.staged.snapshot())

    def restore(self, state: bytes) -> Steps[RestoreCallback]:
        """Decode a snapshot and return a function that installs it. Empty bytes give an empty state."""
        table = TransactionTable()
        staged = StagedOffsets(self.staged.positions)
        if state:
            table_state, staged_state, *_ = cbor2.loads(state)
            table = yield from TransactionTable.restored(table_state)
            staged = yield from StagedOffsets.from_snapshot(staged_state, self.staged.positions)

        def install() -> None:
            self.table.restore(table)
            self.staged.restore(staged)

        return install


def _snapshot(table: Steps[bytes], staged: Steps[list[Any]]) -> Steps[bytes]:
    return cbor2.dumps((yield from gather_steps([table, staged])))


def _without(commit: CommitOffsets, partitions: set[int]) -> CommitOffsets:
    """Return a Kafka commit without its offsets for `partitions`."""
    kept = [index for index, (partition, _) in enumerate(commit.positions) if partition not in partitions]
    return replace(
        commit,
        positions=tuple(commit.positions[index] for index in kept),
        annotations=tuple(commit.annotations[index] for index in kept),
    )


def _size(commit: CommitOffsets) -> int:
    """Return how many offsets a commit counts as toward STAGED_MAX."""
    return len(commit.positions) + sum(len(text) for _, text in commit.annotations) // METADATA_PER_OFFSET


def _decode_commit(commit: bytes) -> CommitOffsets:
    command = decode_command(commit)
    assert isinstance(command, CommitOffsets), "a staged command must be an offset commit"
    return command
