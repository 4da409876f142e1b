"""Gives exact priorities to the AMQP messages that were stored with theirs scaled to ten levels, before LEVEL_7.

Newer messages of a lower priority would otherwise overtake them. The leader reads the headers of the unsettled
messages in entries from before LEVEL_7, once per partition. Meanwhile it serves everything but deliveries.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import starmap
from typing import Any

from cluster.model.features import LEVEL_8
from cluster.model.topic_settings import QueueSettings
from node.partition.context import PartitionContext
from node.records.decompress import decode_in_thread
from node.records.delivery_options import OptionCache, parse_options
from node.records.entries import KEEPS_SENDERS, KIND_BATCH, batch_of, read_envelope
from node.state.commands import priorities, queues
from node.state.commands.declaration import ENTRY_RANGES_MAX
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.batch import read_header
from plait.wire.errors import BadRequest, BatchInvalid, PlaitError, StorageDamaged
from plait.wire.headers.delivery import PRIORITY_MAX
from replication.machine.interface import Entry
from replication.runtime.promise import Promise
from replication.storage.log import GroupLog

READ_BYTES = 256 << 10
NEWER_BYTES_MAX = 256 << 10
"""The scan ends after this many bytes of entries from LEVEL_7 on. It does not end at the first, because a new
leader whose catalogue was behind may have written a few older ones after it.
"""
RETRY_MS = 100


def needs_upgrade(state: PartitionState, settings: QueueSettings, features: int) -> bool:
    is_due = features >= LEVEL_8 and not state.has_exact_priorities and not state.imported.is_active
    return is_due and settings.rules.highest_priority > PRIORITY_MAX


async def upgrade_priorities(
    state: PartitionState,
    settings: QueueSettings,
    log: GroupLog,
    context: PartitionContext,
    submit: Callable[[list[list[Any]]], Promise[None]],
    is_wanted: Callable[[], bool],
) -> None:
    """Return once `is_wanted` is false, which it must be after FINISH_PRIORITIES or the end of the term."""
    offset, newer_bytes, is_fenced = 0, 0, False
    while is_wanted():
        window = state.shared[QUEUE_SUBSCRIPTION].window
        offset = max(offset, next((run[0] for run in window.runs_from(offset)), window.end))
        try:
            if not is_fenced:  # once this is applied, so are all scaled priorities, and no leader writes more
                await submit([queues.settings_barrier(context.catalogue_version())]).wait()
                is_fenced = True
            elif offset >= state.next_offset or newer_bytes >= NEWER_BYTES_MAX:
                await submit([priorities.finish_priorities()]).wait()
            else:
                entries = await _read_batches(log, offset)
                older = [each for each in entries if not read_envelope(each.payload).flags & KEEPS_SENDERS]
                if older:
                    exact = await decode_in_thread(context.tasks, partial(_exact_priorities, older, settings))
                    steps = [exact[at : at + ENTRY_RANGES_MAX] for at in range(0, len(exact), ENTRY_RANGES_MAX)]
                    steps = [runs for runs in steps if not all(starmap(window.attributes.has_priority, runs))]
                    await submit([priorities.set_priorities(each) for each in steps]).wait()
                newer_bytes = 0 if older else newer_bytes + sum(len(each.payload) for each in entries)
                offset = max([offset + 1, *(each.base_offset + each.record_count for each in entries)])
        except PlaitError:
            await context.clock.sleep_ms(RETRY_MS)


async def _read_batches(log: GroupLog, offset: int) -> list[Entry]:
    with suppress(StorageDamaged):  # its delivery reports it
        return [each for each in await log.read_from_offset(offset, READ_BYTES) if each.kind == KIND_BATCH]
    return []


def _exact_priorities(entries: Sequence[Entry], settings: QueueSettings, max_bytes: int) -> list[list[int]]:
    """Return [first, last, priority] for the records that an AMQP publisher gave a priority."""
    runs: list[list[int]] = []
    parsed: OptionCache = {}
    level_of = cache(partial(settings.rules.priority_level, max_priority=settings.max_priority))
    for entry in entries:
        batch, base = batch_of(entry.payload), entry.base_offset
        with suppress(BadRequest, BatchInvalid):
            for run in parse_options(batch, read_header(batch), max_bytes, parsed) or ():
                if run.amqp_priority:
                    runs.append([base + run.first, base + run.last, level_of(run.amqp_priority)])
    return runs
