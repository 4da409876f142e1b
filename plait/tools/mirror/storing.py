"""Sends records and messages to Plait, within the limits of a request.

A topic's records go in pages. A page covers a range of one partition's offsets, and holds batches.

A `Task` is the work on one queue or topic. Setting its `problem` stops it.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Sequence

from msgspec.structs import replace

from plait.tools.mirror.context import Context
from plait.tools.mirror.link import MirrorError, Task
from plait.tools.mirror.records import Record, build_batches, count_records
from plait.wire.errors import Overloaded, PlaitError, RecordTooLarge
from plait.wire.mirror.operations import PARTS_MAX, AddMessages, CopiedBatch, CopyRecords, Failure, MirrorPage

REQUEST_BYTES = 4 << 20
PAIR_BYTES = 19
"""The most bytes that a pair of integers takes in a request: a run of offsets, or a Redis entry ID."""
PAGE_OVERHEAD_BYTES = 400
"""The most bytes that a page takes in a request, apart from its batches."""
RETRY_S = 0.2
RETRYING_S = 10.0
"""Then the mirror reconnects, which sets aside the names that have no leader."""
_COUNTING = threading.Lock()
"""Guards `Task.copied`, because several threads store the pages of one task."""


def store_pages(context: Context, pages: Sequence[tuple[Task, MirrorPage]]) -> None:
    """Store pages of any size, at most one per partition. A lasting error becomes its task's problem."""
    for task, page in pages:
        if any(len(batch.data) > context.site.max_batch_bytes for batch in page.batches):
            task.problem = _too_large(max(len(batch.data) for batch in page.batches))
    waiting = deque(pages)
    while waiting:
        room_bytes = min(REQUEST_BYTES, context.site.max_batch_bytes)
        request: list[tuple[Task, MirrorPage]] = []
        while waiting and len(request) < PARTS_MAX and room_bytes > 0:
            task, page = waiting.popleft()
            if task.problem:
                continue
            batches_min = 0 if request else 1  # an empty request takes one batch even if it does not fit
            head, rest = _split(page, room_bytes, at_least=batches_min)
            request.append((task, head))
            room_bytes -= PAGE_OVERHEAD_BYTES + sum(map(_size_bytes, head.batches))
            if rest is not None:
                waiting.appendleft((task, rest))
                break
        _send(context, request)


def _size_bytes(batch: CopiedBatch) -> int:
    return len(batch.data) + PAIR_BYTES * (1 + len(batch.offset_ranges) + len(batch.stream_ids))


def _split(page: MirrorPage, room_bytes: int, at_least: int) -> tuple[MirrorPage, MirrorPage | None]:
    """Split a page into the part that fits in `room_bytes` and the rest, if any.

    The first part gets `at_least` batches even if they do not fit.
    """
    for count, batch in enumerate(page.batches):
        room_bytes -= _size_bytes(batch)
        is_out_of_room = room_bytes < 0 and count >= at_least
        if is_out_of_room or count == PARTS_MAX:
            offset, _ = batch.offset_ranges[0]  # the first offset of the first batch that is left over
            head = replace(page, end=offset, batches=page.batches[:count])
            return head, replace(page, first=offset, batches=page.batches[count:])
    return page, None


def _send(context: Context, request: list[tuple[Task, MirrorPage]]) -> None:
    gives_up_s = time.monotonic() + RETRYING_S
    while request:
        failures = context.plait.run(CopyRecords([page for _, page in request]))
        again = []
        for (task, page), failure in zip(request, failures, strict=True):
            if failure is None:
                with _COUNTING:
                    task.copied += sum(map(count_records, page.batches))
            elif failure.error().retriable and time.monotonic() < gives_up_s:
                again.append((task, page))
            else:
                fail(task, failure)
        request = again
        if again:
            time.sleep(RETRY_S)


def fail(task: Task, failure: Failure) -> None:
    """Stop the task for a permanent error.

    If the error is transient or the outcome is unknown, raise Overloaded instead. Like any retriable error, that
    makes the mirror reconnect, and continue from what Plait has stored.
    """
    error = failure.error()
    if error.retriable or error.unknown:
        raise Overloaded(error.message)
    task.problem = task.problem or error.message


def add_messages(context: Context, task: Task, records: Sequence[Record]) -> int:
    """Publish as many leading records to a queue as one request allows. Return how many, or 0 to retry later."""
    batch = next(build_batches(records))
    count = count_records(batch)
    if len(batch.data) > context.site.max_batch_bytes:
        error: PlaitError = RecordTooLarge("the message does not fit in a request")
    elif failure := context.plait.run(AddMessages(task.key, task.run, batch.data)):
        error = failure.error()
    else:
        task.target_refusal = ""
        return count
    if count > 1 and not error.unknown:
        # Nothing was stored. Try the first eighth, which may fit, or come before an invalid message.
        return add_messages(context, task, records[: (count + 7) // 8])
    if isinstance(error, RecordTooLarge):
        raise MirrorError(_too_large(len(batch.data)))
    if not error.retriable:
        raise error
    task.target_refusal = f"Plait takes no more: {error.message}"
    return 0


def _too_large(size_bytes: int) -> str:
    return f"a message of {size_bytes:,} bytes is too large; raise Plait's --max-record-bytes"
