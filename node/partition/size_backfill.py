"""Measures the messages that a queue stored before it had a limit on their bytes, so that the limit counts them.

Publishes are measured only under such a limit. The leader reads the others from the log and replicates their
sizes. Until it is done, the count is too low, so the queue never evicts a message that fits.
"""

from __future__ import annotations

from collections.abc import Callable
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
from plait.wire.batch.records import iterate_run
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise

STEP_RECORDS = 10 * ENTRY_RANGES_MAX
"""Records that are measured at once."""
RETRY_MS = 500


def limits_bytes(settings: Settings, features: int) -> bool:
    limit = length_limit_of(settings, features)
    return limit is not None and limit.size_bytes is not None


async def backfill_sizes(
    state: PartitionState,
    source: RecordCache,
    context: PartitionContext,
    submit: Callable[[list[Any]], Promise[Any]],
    is_wanted: Callable[[], bool],
) -> None:
    async def commit(runs: list[list[int]]) -> None:
        while is_wanted():
            with suppress(PlaitError):
                await submit(queues.set_sizes(QUEUE_SUBSCRIPTION, runs)).wait()
                return
            await context.clock.sleep_ms(RETRY_MS)

    await commit([])  # so that the publishes that were proposed without sizes are applied
    first, end = 0, state.next_offset
    while is_wanted():
        window = state.shared[QUEUE_SUBSCRIPTION].window
        first = max(first, next((run[0] for run in window.runs_from(first)), window.end))
        if first >= end:
            return
        last, sizes = min(first + STEP_RECORDS, end) - 1, window.attributes.sizes
        unsettled = [run[:2] for run in window.runs(first, last)]
        unsettled += [(max(first, window.end), last)] if window.end <= last else []
        wanted = subtract(normalize(unsettled), [run[:2] for run in sizes.runs.within(first, last)])
        if len(sizes.runs) >= SIZE_RUNS_MAX:
            runs = [[*each, round(sizes.total_bytes / sizes.records)] for each in wanted]
        else:
            runs = await measure_bodies(source, wanted)
        async with trio.open_nursery() as nursery:
            for at in range(0, len(runs), ENTRY_RANGES_MAX):
                nursery.start_soon(commit, runs[at : at + ENTRY_RANGES_MAX])
        await trio.lowlevel.checkpoint()
        first = last + 1


async def measure_bodies(source: RecordCache, ranges: list[Range]) -> list[list[int]]:
    """Return [first, last, body size] runs. Empty and unreadable records get none."""
    runs: list[list[int]] = []
    for first, last in ranges:
        with suppress(PlaitError):
            while first <= last:
                await source.load(first)
                found, first = source.runs(first, min(last, source.end_of(first)))
                for record in (record for run in found for record in iterate_run(run) if record.value):
                    size_bytes = len(record.value or b"")
                    if runs and runs[-1][1:] == [record.offset - 1, size_bytes]:
                        runs[-1][1] = record.offset
                    else:
                        runs.append([record.offset, record.offset, size_bytes])
                await trio.lowlevel.checkpoint()
    return runs
