"""Measures the messages that a queue stored before it had a limit on their bytes, so that the limit counts them.

A publish is measured only while the queue has such a limit. So the leader reads the older messages from the log,
and replicates their sizes. Until it is done, the total is too low, which is safe: no message that fits is evicted.

A *run* is a range of consecutive offsets. Sizes are replicated as [first, last, size of each body] runs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

import trio

from cluster.model.topic_settings import Settings
from node.partition.context import PartitionContext
from node.partition.length_limit import SIZE_RUNS_MAX, length_limit_of
from node.records.cache import RecordCache
from node.state.commands import queues
from node.state.commands.declaration import ENTRY_RANGES_MAX
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.structures.ranges import Range, normalize, subtract
from plait.wire.batch.records import Record, iterate_run
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise

STEP_RECORDS = 10 * ENTRY_RANGES_MAX
"""Records that are measured at once."""
RETRY_MS = 500


def limits_bytes(settings: Settings) -> bool:
    limit = length_limit_of(settings)
    return limit is not None and limit.size_bytes is not None


async def backfill_sizes(
    state: PartitionState,
    source: RecordCache,
    context: PartitionContext,
    submit: Callable[[list[Any]], Promise[Any]],
    is_wanted: Callable[[], bool],
) -> None:
    """Commit the missing sizes of the records still in the queue ("unsettled"), while `is_wanted` is true."""

    async def commit(runs: list[list[int]]) -> None:
        while is_wanted():
            with suppress(PlaitError):
                await submit(queues.set_sizes(QUEUE_SUBSCRIPTION, runs)).wait()
                return
            await context.clock.sleep_ms(RETRY_MS)

    # An empty command serves as a barrier: after it, all publishes that were proposed without sizes are applied.
    await commit([])
    first = 0
    end = state.next_offset
    while is_wanted():
        window = state.shared[QUEUE_SUBSCRIPTION].window  # the delivery state of each record
        first = window.first_unsettled(first)
        if first >= end:
            return
        last = min(first + STEP_RECORDS, end) - 1
        sizes = window.attributes.sizes
        unsettled = [(low, high) for low, high, _ in window.runs(first, last)]
        if window.end <= last:  # the window lacks the records from its end on, which were never delivered
            unsettled.append((max(first, window.end), last))
        measured = [(low, high) for low, high, _ in sizes.runs.within(first, last)]
        wanted = subtract(normalize(unsettled), measured)
        if len(sizes.runs) >= SIZE_RUNS_MAX:  # more distinct sizes would take too much memory, so use the mean
            runs = [[low, high, round(sizes.total_bytes / sizes.records)] for low, high in wanted]
        else:
            runs = await measure_bodies(source, wanted)
        async with trio.open_nursery() as nursery:
            for start in range(0, len(runs), ENTRY_RANGES_MAX):
                nursery.start_soon(commit, runs[start : start + ENTRY_RANGES_MAX])
        await trio.lowlevel.checkpoint()
        first = last + 1


def _add_sizes(runs: list[list[int]], records: Iterable[Record]) -> None:
    """Add the records that have a body to `runs`, merging consecutive records of equal size."""
    for record in records:
        if not record.value:
            continue
        size_bytes = len(record.value)
        if runs:
            first, last, run_size_bytes = runs[-1]
            if last == record.offset - 1 and run_size_bytes == size_bytes:
                runs[-1] = [first, record.offset, size_bytes]
                continue
        runs.append([record.offset, record.offset, size_bytes])


async def measure_bodies(source: RecordCache, ranges: list[Range]) -> list[list[int]]:
    """Return [first, last, body size] runs. Empty and unreadable records get none."""
    runs: list[list[int]] = []
    for first, last in ranges:
        with suppress(PlaitError):
            while first <= last:
                await source.load(first)
                record_runs, next_offset = source.runs(first, min(last, source.end_of(first)))
                for record_run in record_runs:
                    _add_sizes(runs, iterate_run(record_run))
                first = next_offset
                await trio.lowlevel.checkpoint()
    return runs
