"""RPCs that inspect a partition's messages without consuming them: peek, pending and trace."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

from node.partition.browse import Held, Looking, Traced
from node.partition.browse_cursor import Sought
from node.partition.mailbox import Submit
from node.records.entries import Command
from node.rpc.base import Place, Plain, not_here, post
from plait.wire.frames import decode_plain, encode_plain
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer


class _Look(Plain):
    """Base class for browse RPCs, which send one query tuple and return a dict."""

    READS: ClassVar[bool] = True
    wanted: tuple[Any, ...]

    def look(self, looking: Looking, promise: Promise[dict[str, Any]]) -> None:
        """Run the query. The caller has confirmed that this node leads the partition."""
        raise NotImplementedError

    def here(self, place: Place, group: int, promise: Promise[dict[str, Any]]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
            return

        def heard(done: Promise[int]) -> None:
            if done.error is not None:
                promise.reject(done.error)
            else:
                self.look(partition.looking, promise)

        if not partition.consumers.soft:
            partition.confirmed().then(heard)
            return
        first = Submit([Command.DUE])  # any command flushes the soft leases to the log
        first.promise.then(lambda _: partition.confirmed().then(heard))
        post(place, group, first, first.promise)

    def words(self) -> list[Any]:
        return []

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain(list(self.wanted))]


@dataclass(frozen=True, slots=True)
class PeekAt(_Look):
    """Read a page of messages without leasing them."""

    KIND: ClassVar[int] = 20
    wanted: Sought

    def look(self, looking: Looking, promise: Promise[dict[str, Any]]) -> None:
        looking.peek(self.wanted, promise)

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> PeekAt:
        return cls(Sought(*decode_plain(bytes(payload))))


@dataclass(frozen=True, slots=True)
class PendingAt(_Look):
    """List a page of leased, unacknowledged messages."""

    KIND: ClassVar[int] = 21
    wanted: Held

    def look(self, looking: Looking, promise: Promise[dict[str, Any]]) -> None:
        looking.pending(self.wanted, promise)

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> PendingAt:
        return cls(Held(*decode_plain(bytes(payload))))


@dataclass(frozen=True, slots=True)
class TraceOf(_Look):
    """Return the delivery history of one message."""

    KIND: ClassVar[int] = 22
    wanted: Traced

    def look(self, looking: Looking, promise: Promise[dict[str, Any]]) -> None:
        looking.trace(self.wanted, promise)

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> TraceOf:
        return cls(Traced(*decode_plain(bytes(payload))))
