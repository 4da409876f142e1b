"""The buffered producer, which batches and pipelines records."""

from __future__ import annotations

from types import TracebackType
from typing import Unpack

import anyio
from anyio.lowlevel import checkpoint

from plait.client.messages.delivery import DeliveryOptions
from plait.client.messages.types import Headers, encode_message
from plait.client.messages.values import Text, Value
from plait.client.publishing.accumulator import RECORD_OVERHEAD_BYTES, Accumulator
from plait.client.runtime.event_loop import is_orderly
from plait.wire.errors import PlaitError

CLOSE_FLUSH_S = 30.0
"""Flush timeout when a producer's `async with` block exits with an exception."""


class Producer:
    """A high-throughput buffered producer, created by `Topic.producer` or `Queue.producer`.

        async with topic.producer() as producer:
            for line in lines:
                await producer.send(line)

    Leaving the block flushes. `send` only buffers, so a failed batch raises from the next `send` or `flush`.
    """

    def __init__(self, accumulator: Accumulator) -> None:
        self._accumulator = accumulator
        self._batch_bytes = accumulator.options.batch_bytes
        self._error: PlaitError | None = None
        accumulator.on_unawaited_error = self._failed

    async def send(
        self,
        value: Value | None,
        key: Text | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
        partition: int | None = None,
        **delivery: Unpack[DeliveryOptions],
    ) -> None:
        """Buffer a record, waiting only if the buffer is full.

        `partition` or the murmur2 hash of `key` (as in Kafka) selects the partition. Records with neither rotate
        through the partitions one batch at a time. A key with `value=None` is a tombstone. `timestamp_ms` is in
        Unix milliseconds and defaults to the batch's creation time. Values are encoded as in `Queue.publish`.
        See also `DeliveryOptions`.

        Raises RecordTooLarge, Closed, or (once) the error of an earlier record that could not be stored.
        """
        batch = self._accumulator.sticky
        if (
            batch is not None
            and type(value) is bytes
            and key is None
            and headers is None
            and timestamp_ms is None
            and partition is None
            and not delivery
        ):
            size_bytes = batch.size_bytes + len(value) + RECORD_OVERHEAD_BYTES
            if size_bytes <= self._batch_bytes:
                batch.size_bytes = size_bytes
                batch.values.append(value)
                return
        self._raise_error()
        data, key, pairs = encode_message(value, key, headers, delivery)
        accumulator = self._accumulator
        if isinstance(partition, int) and partition >= accumulator.partitions:
            await accumulator.refresh_partitions()
        before = accumulator.buffered_bytes
        accumulator.add(data, key, pairs, timestamp_ms, partition)
        if accumulator.is_full:
            await accumulator.wait_for_space()
        elif accumulator.buffered_bytes != before:
            await checkpoint()  # yield once per batch so that other tasks can run

    async def flush(self) -> None:
        """Wait until all records sent so far are durable. Raises the first failed batch's error."""
        await self._wait_for_batches()
        self._raise_error()

    async def _wait_for_batches(self) -> None:
        batches = self._accumulator.unacknowledged()
        self._accumulator.flush()
        for batch in batches:
            await batch.future.wait_done()
        await checkpoint()

    async def aclose(self) -> None:
        """Flush and close the producer. It is closed even if `flush` raises."""
        try:
            if not self._accumulator.closed:
                await self.flush()
            self._raise_error()
        finally:
            self._accumulator.close()

    async def __aenter__(self) -> Producer:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            await self.aclose()
            return
        try:
            if is_orderly(error):
                with anyio.move_on_after(CLOSE_FLUSH_S):
                    await self._wait_for_batches()
        except PlaitError:
            pass  # do not mask the block's own exception
        finally:
            self._accumulator.close()

    def _failed(self, error: PlaitError) -> None:
        self._accumulator.sticky = None  # force the next send onto the slow path, which raises
        if self._error is None:
            self._error = error

    def _raise_error(self) -> None:
        if self._error is not None:
            error, self._error = self._error, None
            self._accumulator.unreported_records = 0
            raise error
