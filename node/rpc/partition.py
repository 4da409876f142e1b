"""RPCs handled by a partition's leader.

A node that does not know a command also rejects the RPC kind that carries it, so it never proposes a command that
it cannot apply.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Self

from cluster.catalogue.subscriptions import Subscription, subscription_from
from node.delivery.record_state import CRASHED, Loss
from node.delivery.subscription import Settled
from node.partition.describe import Figures, figures_of
from node.partition.fetch import Fetch, Fetched, Locate, Located
from node.partition.mailbox import ConsumersGone, Submit
from node.records.entries import Command
from node.rpc.base import Done, Place, Plain, certain, not_here, post
from plait.wire.errors import StorageDamaged, Unavailable
from plait.wire.frames import decode_plain, encode_plain
from replication.peers.channels import Answer
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer


@dataclass(frozen=True, slots=True)
class FetchFrom(Plain):
    """Fetch record batches, starting at an offset."""

    KIND: ClassVar[int] = 1
    READS: ClassVar[bool] = True
    offset: int
    max_bytes: int
    for_ms: int
    nearest: bool = False
    """Allow a follower to serve the fetch. Only for local calls; never sent to another node."""

    @property
    def wait_ms(self) -> int:
        return self.for_ms

    def here(self, place: Place, group: int, promise: Promise[Fetched]) -> None:
        post(place, group, Fetch(self.offset, self.max_bytes, self.for_ms, self.nearest, promise), promise)

    def words(self) -> list[Any]:
        return [self.offset, self.max_bytes, self.for_ms]

    @staticmethod
    def answer(result: Fetched) -> Answer:
        lengths = [len(batch) for batch in result.batches]
        return [result.start_offset, result.end_offset, result.next_offset, lengths], result.batches

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Fetched:
        start, end, next_offset, lengths = words
        batches: list[Buffer] = []
        at = 0
        for length in lengths:
            batches.append(payload[at : at + length])
            at += length
        return Fetched(start, end, next_offset, batches)


@dataclass(frozen=True, slots=True)
class Find(Plain):
    """Look up the start offset, the end offset, or the first offset at or after a timestamp (ms)."""

    KIND: ClassVar[int] = 2
    READS: ClassVar[bool] = True
    at: str | int

    def here(self, place: Place, group: int, promise: Promise[Located]) -> None:
        post(place, group, Locate(self.at, promise=promise), promise)

    @staticmethod
    def answer(result: Located) -> Answer:
        return [result.offset, result.start, result.end], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Located:
        return Located(*words)


@dataclass(frozen=True, slots=True)
class Describe(Plain):
    """Return a partition's current statistics, even if its storage is damaged."""

    KIND: ClassVar[int] = 3
    READS: ClassVar[bool] = True

    def here(self, place: Place, group: int, promise: Promise[Figures]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
            return

        def heard(done: Promise[int]) -> None:
            if done.error is None or isinstance(done.error, StorageDamaged):
                promise.resolve(figures_of(partition))
            else:
                promise.reject(done.error)

        partition.confirmed().then(heard)

    @staticmethod
    def answer(result: Figures) -> Answer:
        return [result.partition, {name: list(each) for name, each in result.shared.items()}], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Figures:
        partition, shared = words
        return Figures(partition, {name: (each[0], each[1], each[2]) for name, each in shared.items()})


@dataclass(frozen=True, slots=True)
class ApplyCommand(Plain):
    """Apply one command (node/records/entries.py) to a partition's state machine and return its result."""

    KIND: ClassVar[int] = 13
    REPEATS: ClassVar[bool] = False
    command: list[Any]

    def here(self, place: Place, group: int, promise: Promise[Any]) -> None:
        post(place, group, Submit(self.command, promise=promise), promise)

    def words(self) -> list[Any]:
        return []

    def payload(self) -> Sequence[Buffer]:
        kind, *arguments = self.command
        return [encode_plain([int(kind), *arguments])]  # the encoder does not accept enums

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> Self:
        return cls(decode_plain(bytes(payload)))


@dataclass(frozen=True, slots=True)
class SettleLeases(ApplyCommand):
    """Settle leased records. Not idempotent: a retry reports the leases as lost."""

    KIND: ClassVar[int] = 4

    @staticmethod
    def answer(result: Settled) -> Answer:
        return [result.records], [encode_plain([list(lost) for lost in result.lost])]

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Settled:
        return Settled(words[0], [(first, last) for first, last in decode_plain(bytes(payload))])


@dataclass(frozen=True, slots=True)
class ReturnLeases(Done):
    """Release the leases of consumers that have disconnected from the calling node."""

    KIND: ClassVar[int] = 5
    consumers: list[str]
    cancelled: bool = False
    """Whether the clients cancelled the consumers explicitly."""
    loss: Loss = CRASHED

    def here(self, place: Place, group: int, promise: Promise[None]) -> None:
        post(place, group, ConsumersGone(self.consumers, promise, self.cancelled, self.loss), promise)

    def words(self) -> list[Any]:
        return [self.cancelled, *map(int, self.loss)]  # older nodes ignore the fields that they do not know

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain(self.consumers)]

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> ReturnLeases:
        loss = Loss(*words[1:4]) if words[1:] else CRASHED
        return cls([str(each) for each in decode_plain(bytes(payload))], bool(words and words[0]), loss)


@dataclass(frozen=True, slots=True)
class ApplyAgain(ApplyCommand):
    """Apply an idempotent partition command, which may be retried."""

    KIND: ClassVar[int] = 25
    REPEATS: ClassVar[bool] = True


@dataclass(frozen=True, slots=True)
class RedriveStatus(Plain):
    """Return the progress of a partition's latest redrive, or an empty dict if there was none."""

    KIND: ClassVar[int] = 26
    READS: ClassVar[bool] = True

    def here(self, place: Place, group: int, promise: Promise[dict[str, Any]]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
            return

        def status() -> dict[str, Any]:
            redriving = partition.movers.redriving
            return redriving.status() if redriving is not None else {}

        certain(partition.confirmed(), status).then(promise.take)


@dataclass(frozen=True, slots=True)
class Heed(Done):
    """Wait until a partition's leader, and every later leader, uses the settings of this catalogue version."""

    KIND: ClassVar[int] = 30
    version: int

    def here(self, place: Place, group: int, promise: Promise[None]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
            return
        if place.catalogue_version < self.version:
            promise.reject(
                Unavailable(f"this node has not applied catalogue version {self.version} yet; try again")
            )
            return
        behind = Submit([Command.HEED, self.version])  # applied after all proposals made under the old settings
        behind.promise.then(promise.take)
        post(place, group, behind, promise)


@dataclass(frozen=True, slots=True)
class SubscribeTo(Plain):
    """Create a shared subscription on a partition and return whether it is new there.

    The request carries the whole subscription because the leader's catalogue may be behind.
    """

    KIND: ClassVar[int] = 35
    subscription: Subscription

    def here(self, place: Place, group: int, promise: Promise[bool]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
        else:
            partition.subscribing.subscribe(self.subscription).then(promise.take)

    def words(self) -> list[Any]:
        return []

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain(self.subscription.plain())]

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> SubscribeTo:
        return cls(subscription_from(decode_plain(bytes(payload))))

    @staticmethod
    def answer(result: bool) -> Answer:
        return [result], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> bool:
        return bool(words[0])


@dataclass(frozen=True, slots=True)
class SeekTo(Plain):
    """Seek a shared subscription and return its new offset. Not idempotent: a retry would undo later acks."""

    KIND: ClassVar[int] = 36
    REPEATS: ClassVar[bool] = False
    name: str
    subscription_id: int
    start: str | int
    start_ms: int | None

    def here(self, place: Place, group: int, promise: Promise[int]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
            return
        sought = partition.subscribing.seek(self.name, self.subscription_id, self.start, self.start_ms)
        sought.then(promise.take)

    @staticmethod
    def answer(result: int) -> Answer:
        return [result], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> int:
        return int(words[0])
