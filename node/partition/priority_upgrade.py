"""Gives exact priorities to the AMQP messages that were stored with theirs scaled to ten levels, before LEVEL_7.

Newer messages of a lower priority would otherwise overtake them. LEVEL_7 did not record where the scaled ones end,
so the leader reads the headers of all unsettled messages, once per partition. It serves only afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from cluster.model.features import LEVEL_8
from cluster.model.topic_settings import QueueSettings
from node.partition.context import PartitionContext
from node.records.decompress import decode_in_thread
from node.records.delivery_options import parse_options
from node.records.entries import KIND_BATCH, KIND_COMMANDS, batch_of, encode_commands
from node.state.commands import priorities
from node.state.commands.declaration import ENTRY_RANGES_MAX
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.batch import read_header
from plait.wire.errors import BadRequest, BatchInvalid, StorageDamaged
from plait.wire.queue_arguments import has_scaled_priorities, priority_level
from replication.group.driver import Group
from replication.machine.interface import Entry, Proposal

READ_BYTES = 256 << 10
POLL_MS = 2


def queue_to_upgrade(state: PartitionState, group: Group, context: PartitionContext) -> QueueSettings | None:
    """Return the settings of the partition's queue if its priorities must be upgraded now."""
    found = context.partition_of(group.group)
    if found is None or not isinstance(settings := found[0].settings, QueueSettings):
        return None
    is_due = context.features() >= LEVEL_8 and not state.has_exact_priorities and not state.imported.is_active
    return settings if is_due and has_scaled_priorities(settings.attributes) else None


async def upgrade_priorities(
    state: PartitionState,
    settings: QueueSettings,
    group: Group,
    context: PartitionContext,
    is_leading: Callable[[], bool],
) -> None:
    """Run while the leader role is stopped, so that nothing else proposes. Raises PlaitError."""
    assert context.log_of is not None, "a node provides the logs"
    log, window = context.log_of(group), state.shared[QUEUE_SUBSCRIPTION].window

    async def wait_until_applied() -> None:
        while is_leading() and group.applied_index < log.last_index:
            await context.clock.sleep_ms(POLL_MS)

    async def commit(commands: list[list[Any]]) -> None:
        if commands and is_leading():
            payloads = (encode_commands(state.log_time_ms, [each]) for each in commands)
            group.propose([Proposal(KIND_COMMANDS, state.next_offset, 0, each) for each in payloads], group.term)
            await wait_until_applied()

    await wait_until_applied()
    offset = 0
    while is_leading():
        offset = max(offset, next((run[0] for run in window.runs_from(offset)), window.end))
        if offset >= state.next_offset:
            await commit([priorities.finish_priorities(context.catalogue_version())])
            return
        entries: list[Entry] = []
        with suppress(StorageDamaged):  # its delivery reports it
            entries = [each for each in await log.read_from_offset(offset, READ_BYTES) if each.kind == KIND_BATCH]
        offset = max([offset + 1, *(each.base_offset + each.record_count for each in entries)])
        exact = await decode_in_thread(context.tasks, partial(_exact_priorities, entries, settings))
        runs = [each for each in exact if not window.attributes.has_priority(*each)]
        steps = range(0, len(runs), ENTRY_RANGES_MAX)
        await commit([priorities.set_priorities(runs[at : at + ENTRY_RANGES_MAX]) for at in steps])


def _exact_priorities(entries: Sequence[Entry], settings: QueueSettings, max_bytes: int) -> list[list[int]]:
    """Return [first, last, priority] for the records that an AMQP publisher gave a priority."""
    runs: list[list[int]] = []
    for entry in entries:
        batch, base = batch_of(entry.payload), entry.base_offset
        with suppress(BadRequest, BatchInvalid):
            for run in parse_options(batch, read_header(batch), max_bytes) or ():
                if run.amqp_priority:
                    level = priority_level(run.amqp_priority, settings.max_priority, settings.attributes)
                    runs.append([base + run.first, base + run.last, level])
    return runs
