"""Validate published batches before they are stored, preserving each client's order.

Small batches are checked inline and large ones in a thread. A client's later batches wait for its earlier ones.
Results may therefore arrive late, and callbacks must recheck any state that they rely on.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, TypeVar

import structlog
import trio

from cluster.model.features import ACCOUNTING_FEATURE
from node.records.decompress import BATCH_OPEN_BYTES, open_aside, open_here
from plait.wire.batch import BatchHeader, BatchLimits, check_records, open_body, placed_records
from plait.wire.checks import BATCH_HEADERS_MAX
from plait.wire.errors import BatchInvalid, InternalError, Overloaded, PlaitError, Unavailable
from replication.runtime.actor import Promise, rejected
from replication.runtime.environment import Buffer, Tasks

T = TypeVar("T")

INSPECTED_BYTES_MAX = 64 << 20
"""Maximum wire bytes queued for validation on one node. Further batches are refused."""
INSPECTED_RETRY_MS = 100
"""The retry delay suggested to a producer when the validation queue is full."""
LOOK_HERE_RECORDS = 1_000
"""Maximum records in a batch validated on the event loop."""
INLINE_HEADERS_MAX = 5_000
"""Maximum headers in a batch validated on the event loop."""
DECOMPRESSED_BYTES = 16 << 20
"""Maximum decompressed size of a published batch, unless the node's `max_batch_bytes` is higher."""


def check_batch(
    batch: Buffer, header: BatchHeader, limits: BatchLimits, features: int, open_bytes: int
) -> BatchHeader:
    """Check that every record of a published batch can be delivered. Run this through `BatchValidator.validate`.

    `features` is the cluster's feature level. Raises BatchInvalid or RecordTooLarge.
    """
    max_bytes = DECOMPRESSED_BYTES
    if features >= ACCOUNTING_FEATURE:  # older nodes cannot read a larger batch
        max_bytes = max(max_bytes, limits.max_batch_bytes)
    body = open_body(batch, header, min(open_bytes, max_bytes))
    max_headers = INLINE_HEADERS_MAX if open_bytes < BATCH_OPEN_BYTES else BATCH_HEADERS_MAX
    check_records(body, header, limits.max_record_bytes, max_headers)
    return header


@dataclass(slots=True)
class _Look:
    work: Callable[[int], Any]
    records: int
    size_bytes: int
    promise: Promise[Any] = field(default_factory=Promise)


class Inspection:
    """Runs one node's batch checks, with a FIFO queue per client."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._lines: dict[Hashable, deque[_Look]] = {}  # non-empty queues by client
        self._waiting_bytes = 0

    def look(self, client: Hashable, size_bytes: int, records: int, work: Callable[[int], T | None]) -> Promise[T]:
        """Run `work` on a batch, and return a promise of its result or its PlaitError.

        `work` receives the decompression limit and returns None if it needs a thread. `records` is the number of
        records that it always visits. Each client's promises resolve in call order.
        """
        look = _Look(work, records, size_bytes)
        if client not in self._lines and _look_here(look):
            return look.promise
        if self._waiting_bytes and self._waiting_bytes + size_bytes > INSPECTED_BYTES_MAX:
            return rejected(
                Overloaded(
                    "this node is validating too many large batches; the batch was not stored; try again",
                    reason="inspection",
                    retry_after_ms=INSPECTED_RETRY_MS,
                )
            )
        self._waiting_bytes += size_bytes
        if client in self._lines:
            self._lines[client].append(look)
        else:
            self._lines[client] = deque([look])
            self._tasks.spawn("inspection", self._work_off, client)
        return look.promise

    async def _work_off(self, client: Hashable) -> None:
        line = self._lines[client]
        is_long = True  # the first job has already been tried inline
        try:
            while line:
                look = line[0]
                if not look.promise.abandoned:
                    await self._answer(look, is_long)
                is_long = False
                self._waiting_bytes -= look.size_bytes
                line.popleft()
                if line:
                    await trio.lowlevel.checkpoint()
        finally:
            del self._lines[client]
            for left in line:  # the node is stopping
                self._waiting_bytes -= left.size_bytes
                left.promise.reject(
                    Unavailable("the node is stopping; the batch was not stored; try another node")
                )

    async def _answer(self, look: _Look, is_long: bool) -> None:
        try:
            if is_long or not _look_here(look):
                look.promise.resolve(await open_aside(self._tasks, look.work))
        except PlaitError as error:
            look.promise.reject(error)
        except Exception as error:  # a bug triggered by one batch must not stop the node
            _fail(look, error)


def _look_here(look: _Look) -> bool:
    """Try to finish a job on the event loop. Return False if it needs a thread."""
    if look.records > LOOK_HERE_RECORDS:
        return False
    try:
        found = open_here(look.work, look.records)
    except PlaitError as error:
        look.promise.reject(error)
        return True
    except Exception as error:  # a bug must not stop the node or block later batches
        _fail(look, error)
        return True
    if found is None:
        return False
    look.promise.resolve(found)
    return True


def _fail(look: _Look, error: Exception) -> None:
    """Log an unexpected exception and fail the job with InternalError."""
    structlog.get_logger("plait.node").error("batch not looked at", exc_info=error)
    look.promise.reject(
        InternalError("internal error while validating the batch; it was not stored; see the broker's log")
    )


def check_keys(batch: Buffer, header: BatchHeader, open_bytes: int = BATCH_OPEN_BYTES) -> None:
    """Check that every record has a key, as compacted topics require. Raises BatchInvalid."""
    for place, record in enumerate(placed_records(open_body(batch, header, open_bytes), header)):
        if record.key is None:
            raise BatchInvalid(
                f"record {place} of the batch has no key, and the topic is compacted by key; nothing was stored: "
                "give every record a key"
            )
