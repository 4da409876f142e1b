"""Lets a scan read a queue, shared subscription or topic with the permissions of an API call."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from msgspec import Struct

from gateways.http.api.call import Call
from node.broker import PeekQuery
from plait.browsing.source import OFFSET_MAX, Bounds, Chunk
from plait.wire.batch import Record
from plait.wire.headers.delivery import PRIORITY_MAX

T = TypeVar("T")


class MessageSource(Struct, frozen=True):
    call: Call
    name: str
    subscription: str | None
    """Empty for a queue, and None for a topic's log."""
    state: str = ""

    async def locate(self, partition: int, at: str | int) -> Bounds:
        return await self.call.broker.reader.locate(self.name, partition, at).wait()

    async def read(self, partition: int, offset: int, count: int, max_bytes: int) -> Chunk:
        reader = self.call.broker.reader
        if self.subscription is None:
            fetched = await reader.fetch(self.name, partition, offset, max_bytes, 0).wait()
            return Chunk.fetched(fetched.batches, fetched.next_offset)
        filters = (self.state, "", None, -1, OFFSET_MAX)
        query = PeekQuery(self.subscription, "offset", PRIORITY_MAX, offset, count, *filters)
        page = await reader.peek(self.name, partition, query).wait()
        messages = [(Record(m.offset, m.timestamp_ms, m.key, m.value, m.headers), m) for m in page.messages]
        return Chunk.peeked(messages, page.after)

    async def offload(self, work: Callable[[], T]) -> T:
        return await self.call.env.tasks.offload("browse", work)

    def now_s(self) -> float:
        return self.call.env.clock.monotonic_ns() / 1e9
