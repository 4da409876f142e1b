"""Batches are looked at before they are stored: by a thread where that takes long, in the order of each client.

    client a   batch ── takes little ─────────────────> goes on at once
    client b   batch ── takes long ──> thread ────────> goes on when that is done
               batch ── waits behind the one before ──> goes on behind it

What goes on does so in a callback, and checks there whatever it relies on: time has passed.

The keys of a batch's records, which a compacted topic cannot do without. Pure.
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
"""Batches of one node, as they were sent, that a thread looks at or that wait for it; further ones are refused."""
INSPECTED_RETRY_MS = 100
"""What their producers are told to wait."""
LOOK_HERE_RECORDS = 1_000
"""Records of a batch that are looked at one by one without a thread."""
INLINE_HEADERS_MAX = 5_000
"""Headers of a batch that are validated without a thread."""
DECOMPRESSED_BYTES = 16 << 20
"""Decompressed size of a published batch, unless the node's `max_batch_bytes` is higher."""


def check_batch(
    batch: Buffer, header: BatchHeader, limits: BatchLimits, features: int, open_bytes: int
) -> BatchHeader:
    """Check that every record of a published batch can be delivered: a `work` function for `Inspection.look`.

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
    """Of one node."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._lines: dict[Hashable, deque[_Look]] = {}  # by client; none is empty
        self._waiting_bytes = 0

    def look(self, client: Hashable, size_bytes: int, records: int, work: Callable[[int], T | None]) -> Promise[T]:
        """What `work` makes of a batch of so many bytes; or its PlaitError. `records`: how many it looks at one by
        one, whatever is in them.

        `work` is told how large the batch may be when it is opened, and gives None where it would take long.
        Answers of one client come in the order in which it asked.
        """
        look = _Look(work, records, size_bytes)
        if client not in self._lines and _look_here(look):
            return look.promise
        if self._waiting_bytes and self._waiting_bytes + size_bytes > INSPECTED_BYTES_MAX:
            return rejected(
                Overloaded(
                    "this node looks at too many large batches; this one was not stored; try again",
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
        is_long = True  # as is known of the first one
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
            for left in line:  # the node ends
                self._waiting_bytes -= left.size_bytes
                left.promise.reject(Unavailable("the node is stopping; the batch was not stored; try another one"))

    async def _answer(self, look: _Look, is_long: bool) -> None:
        try:
            if is_long or not _look_here(look):
                look.promise.resolve(await open_aside(self._tasks, look.work))
        except PlaitError as error:
            look.promise.reject(error)
        except Exception as error:  # a defect that one batch brings to light must not end the node
            _fail(look, error)


def _look_here(look: _Look) -> bool:
    """Answer at once, if that takes little time."""
    if look.records > LOOK_HERE_RECORDS:
        return False
    try:
        found = open_here(look.work, look.records)
    except PlaitError as error:
        look.promise.reject(error)
        return True
    except Exception as error:  # likewise, nor hold up those behind it
        _fail(look, error)
        return True
    if found is None:
        return False
    look.promise.resolve(found)
    return True


def _fail(look: _Look, error: Exception) -> None:
    """Answer for a defect of ours."""
    structlog.get_logger("plait.node").error("batch not looked at", exc_info=error)
    look.promise.reject(InternalError("the broker failed at this batch; its log says more; it was not stored"))


def check_keys(batch: Buffer, header: BatchHeader, open_bytes: int = BATCH_OPEN_BYTES) -> None:
    """Check that every record of a batch has a key; it may have so many bytes when it is opened. Raises
    BatchInvalid."""
    for place, record in enumerate(placed_records(open_body(batch, header, open_bytes), header)):
        if record.key is None:
            raise BatchInvalid(
                f"record {place} of the batch has no key, and the topic is compacted by key; nothing was stored: "
                "give every record a key"
            )
