"""Restores the exact priorities of AMQP messages that were stored before feature level 7.

Until that level, AMQP's priorities of up to 255 were scaled down to ten levels. A newer message with a lower, but
unscaled, priority would overtake such a message. So once per partition, the leader reads the original priorities
from the headers of the old unsettled messages. Meanwhile it serves everything but deliveries.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any

from cluster.model.topic_settings import QueueSettings
from node.delivery.attributes import AttributeIndex
from node.records.decompress import decode_in_thread
from node.records.delivery_options import OptionCache, parse_options
from node.records.entries import KEEPS_SENDERS, KIND_BATCH, batch_of, read_envelope
from node.state.commands import priorities
from node.state.commands.declaration import ENTRY_RANGES_MAX
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.batch import read_header
from plait.wire.errors import BadRequest, BatchInvalid, PlaitError, StorageDamaged
from plait.wire.headers.delivery import PRIORITY_MAX
from replication.machine.interface import Entry
from replication.runtime.environment import Clock, Tasks
from replication.runtime.promise import Promise
from replication.storage.log import GroupLog

READ_BYTES = 256 << 10
NEWER_BYTES_MAX = 256 << 10
"""The scan ends after this many bytes in a row of entries with exact priorities. The first such entry is not
enough: a new leader that had not learned of level 7 yet may have written a few scaled ones after it.
"""
RETRY_MS = 100


def needs_upgrade(state: PartitionState, settings: QueueSettings) -> bool:
    is_due = not state.has_exact_priorities and not state.imported.is_active
    # A queue whose priorities fit into the ten levels never had them scaled.
    return is_due and settings.rules.highest_priority > PRIORITY_MAX


async def upgrade_priorities(
    state: PartitionState,
    settings: QueueSettings,
    log: GroupLog,
    clock: Clock,
    tasks: Tasks,
    submit: Callable[[list[list[Any]]], Promise[None]],
    is_wanted: Callable[[], bool],
) -> None:
    """Scan the log and commit the exact priorities, for as long as `is_wanted` is true.

    The leader has applied all entries of earlier terms, so it knows every scaled priority. `is_wanted` must become
    false once FINISH_PRIORITIES is applied or the term ends.
    """
    offset = 0
    bytes_since_scaled = 0
    while is_wanted():
        window = state.shared[QUEUE_SUBSCRIPTION].window
        offset = window.first_unsettled(offset)
        try:
            if offset >= state.next_offset or bytes_since_scaled >= NEWER_BYTES_MAX:
                await submit([priorities.finish_priorities()]).wait()
            else:
                entries = await _read_batches(log, offset)
                scaled = [entry for entry in entries if _is_before_level_7(entry)]
                if scaled:
                    # `decode_in_thread` supplies the last argument, `max_bytes`.
                    exact = await decode_in_thread(tasks, partial(_exact_priorities, scaled, settings))
                    await submit(_corrections(window.attributes, exact)).wait()
                    bytes_since_scaled = 0
                else:
                    bytes_since_scaled += sum(len(entry.payload) for entry in entries)
                read_end = max((entry.base_offset + entry.record_count for entry in entries), default=0)
                offset = max(offset + 1, read_end)  # advance even if nothing was readable
        except PlaitError:
            await clock.sleep_ms(RETRY_MS)


def _is_before_level_7(entry: Entry) -> bool:
    # From level 7 on, every batch has this flag.
    return not read_envelope(entry.payload).flags & KEEPS_SENDERS


def _corrections(attributes: AttributeIndex, exact: list[list[int]]) -> list[list[Any]]:
    """Build the commands that set the `exact` priorities, omitting those that would change nothing."""
    commands = []
    for start in range(0, len(exact), ENTRY_RANGES_MAX):
        runs = exact[start : start + ENTRY_RANGES_MAX]
        if not all(attributes.has_priority(first, last, priority) for first, last, priority in runs):
            commands.append(priorities.set_priorities(runs))
    return commands


async def _read_batches(log: GroupLog, offset: int) -> list[Entry]:
    with suppress(StorageDamaged):  # the damage is reported when the record is delivered
        return [entry for entry in await log.read_from_offset(offset, READ_BYTES) if entry.kind == KIND_BATCH]
    return []


def _exact_priorities(entries: Sequence[Entry], settings: QueueSettings, max_bytes: int) -> list[list[int]]:
    """Return [first, last, priority] for the records that an AMQP publisher gave a priority."""
    runs: list[list[int]] = []
    option_cache: OptionCache = {}
    level_of = cache(partial(settings.rules.priority_level, max_priority=settings.max_priority))
    for entry in entries:
        batch = batch_of(entry.payload)
        base = entry.base_offset
        with suppress(BadRequest, BatchInvalid):
            for run in parse_options(batch, read_header(batch), max_bytes, option_cache) or ():
                if run.amqp_priority:
                    runs.append([base + run.first, base + run.last, level_of(run.amqp_priority)])
    return runs
