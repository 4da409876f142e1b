"""Consumes a stream queue, which is a topic, from the position given by `x-stream-offset`.

Acknowledgements only make room under the prefetch limit; the broker stores no position.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

import trio

from gateways.amqp import methods
from gateways.amqp.channel import Channel
from gateways.amqp.consumers import Consumer
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.message import envelope_of
from node.broker import QueueStatus
from plait.wire.amqp.properties import with_headers
from plait.wire.amqp.tables import Timestamp
from plait.wire.batch import Record, checked_records, read_header, sections
from plait.wire.errors import NotFound, OffsetOutOfRange, PermissionDenied, PlaitError
from plait.wire.native.pinning import PinnedName
from plait.wire.queue_arguments import interval_ms

FETCH_BYTES = 256 * 1024
"""Size of a fetch, divided among the partitions."""
FETCH_WAIT_MS = 10_000
RETRY_MS = 250
"""Delay before a fetch is retried while a partition has no leader."""
DELETION_CHECK_S = 1
"""Interval at which a consumer that has no room to fetch checks that its topic still exists."""
WRITE_RECORDS = 200
WRITE_BYTES = 64 * 1024
"""With WRITE_RECORDS, how much a consumer writes before it yields to the event loop."""
THREAD_QUEUE = "amqp streams"
TIMESTAMP_MS_MAX = 2**62


class StreamConsumer(Consumer):
    def __init__(self, channel: Channel, method: methods.BasicConsume, name: str, topic: QueueStatus) -> None:
        super().__init__(channel, method, name)
        label = channel.describe("queue", name)
        if method.no_ack:
            raise AmqpError(Code.NOT_IMPLEMENTED, f"automatic acknowledgement not supported by stream {label}")
        if not (self.prefetch or self.consumers.shared_prefetch):
            raise AmqpError(Code.PRECONDITION_FAILED, f"consumer prefetch count is not set for stream {label}")
        self._position = method.arguments.get("x-stream-offset", "next")
        self._name = PinnedName(name, channel.broker.cluster_id, topic.id).encode()
        """A name that does not match a later topic with other offsets."""
        self._partitions: int = topic.settings["partitions"]
        self._scope = trio.CancelScope()
        self._has_room = trio.Event()

    async def start(self) -> None:
        offsets = [await self._first_offset(partition) for partition in range(self._partitions)]
        await self.channel.broker.reader.fetch(self._name, 0, offsets[0], 0, 0).wait()  # checks read permission
        self.channel.session.node.tasks.spawn("amqp stream", self._run, offsets)

    def poll(self) -> None:
        if self.room > 0:
            self._has_room.set()

    def stop(self) -> None:
        self._scope.cancel()

    async def _first_offset(self, partition: int) -> int:
        locate, position = partial(self.channel.broker.reader.locate, self._name, partition), self._position
        if type(position) is not int and position not in ("first", "last", "next"):
            return (await locate(self._timestamp_ms(position)).wait()).offset
        found = await locate("end").wait()
        named = {"first": found.start, "last": found.end - 1, "next": found.end}
        offset = position if isinstance(position, int) else named[position]
        return max(found.start, min(offset, found.end))

    def _timestamp_ms(self, position: Any) -> int:
        if isinstance(position, Timestamp):
            return min(position.seconds * 1_000, TIMESTAMP_MS_MAX)
        if isinstance(position, str) and (age_ms := interval_ms(position)) is not None:
            return max(0, self.channel.session.env.clock.wall_ms() - age_ms)
        raise AmqpError(
            Code.PRECONDITION_FAILED,
            f"invalid arg 'x-stream-offset' for {self.channel.describe('queue', self.queue)}: {position!r:.40}; "
            "use first, last, next, an offset, a timestamp or an interval such as 1h",
        )

    async def _run(self, offsets: list[int]) -> None:
        with self._scope:
            async with trio.open_nursery() as nursery:
                for partition, offset in enumerate(offsets):
                    nursery.start_soon(self._follow, nursery, partition, offset)

    async def _follow(self, nursery: trio.Nursery, partition: int, offset: int) -> None:
        """Deliver one partition until the consumer ends, and start on partitions that are added meanwhile."""
        try:
            while True:
                await self._wait_for_room()
                offset = await self._deliver_from(partition, offset)
                while self._partitions < (self.channel.broker.reader.partition_count(self._name) or 0):
                    nursery.start_soon(self._follow, nursery, self._partitions, 0)
                    self._partitions += 1
        except (NotFound, PermissionDenied):
            self.cancel()
        except Exception as error:  # damaged records or a bug must close only this channel or connection
            self.channel.fail(error)

    async def _deliver_from(self, partition: int, offset: int) -> int:
        """Fetch once, deliver the records, and return the offset to continue at."""
        reader, env = self.channel.broker.reader, self.channel.session.env
        size_bytes = max(1, FETCH_BYTES // self._partitions)
        try:
            fetched = await reader.fetch(self._name, partition, offset, size_bytes, FETCH_WAIT_MS).wait()
        except OffsetOutOfRange as error:  # retention has removed the records
            return max(offset, error.start or 0)
        except PlaitError as error:
            if not error.retriable:
                raise
            await env.clock.sleep_ms(RETRY_MS)
            return offset
        for batch in fetched.batches:
            header = read_header(batch)
            decode, left = partial(next, sections(batch, header)), 0 if header.is_control else header.count
            while left > 0:
                is_plain = header.compression == "none"
                body, section = decode() if is_plain else await env.tasks.offload(THREAD_QUEUE, decode)
                records, left = checked_records(body, section), left - section.count
                while True:
                    await self._wait_for_room()
                    if not self._write_some(partition, records, offset):
                        break
        return fetched.next_offset

    async def _wait_for_room(self) -> None:
        await trio.lowlevel.checkpoint()
        while self.room <= 0:
            if self._has_room.is_set():
                self._has_room = trio.Event()
            with trio.move_on_after(DELETION_CHECK_S):
                await self._has_room.wait()
            if not self.channel.broker.reader.partition_count(self._name):
                raise NotFound(f"{self.queue} was deleted")

    def _write_some(self, partition: int, records: Iterator[Record], first_offset: int) -> bool:
        """Deliver as many records as there is room for. Return whether any may be left."""
        room, size_bytes, has_more = min(self.room, WRITE_RECORDS), 0, False
        position = {"x-stream-partition": partition} if self._partitions > 1 else {}
        messages: list[tuple[bytes, bytes, bytes, int]] = []
        for record in records:
            if record.offset < first_offset:
                continue
            envelope, body = envelope_of(record, self.queue), record.value or b""
            properties = with_headers(envelope.properties, position | {"x-stream-offset": record.offset})
            messages.append((envelope.route, properties, body, record.offset))
            size_bytes += len(body) + len(properties)
            if has_more := len(messages) == room or size_bytes >= WRITE_BYTES:
                break
        if messages:
            self.write(messages, partition)
        return has_more
