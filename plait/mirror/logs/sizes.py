"""Estimates how much of a log is left to copy."""

from __future__ import annotations

import time

from plait.mirror.admission import new_task
from plait.mirror.context import Context
from plait.mirror.link import Item, MirrorError, Preview
from plait.mirror.logs.interface import Log, Partition, partitions_of
from plait.mirror.logs.outbound import check_origin
from plait.mirror_protocol.operations import Inspect
from plait.mirror_protocol.plans import to_source

SAMPLE_S = 3.0


def preview_log(context: Context, item: Item, source: Log, target: Log) -> Preview:
    """Estimate the messages and bytes that a mirror would copy of a topic or stream, for the dry run."""
    task = new_task(context, item)
    if not context.is_inbound:
        check_origin(task, target)  # a copy out of Plait refuses a target with unrelated records
    copied = {}  # by partition number, the source's offset up to which an earlier mirror has copied
    statuses = context.plait.run(Inspect(task.key)) if task.previous else []
    for number, status in enumerate(statuses):
        if status.plan:
            # Only a copy out of Plait has a plan, which maps Plait's offsets to those of the other broker.
            # `planned_end` is an offset of the other broker, so convert it back.
            copied[number] = to_source(status.plan, status.plan.planned_end)
        else:
            copied[number] = status.copied_end
    left = {
        partition: range(max(start, copied.get(partition.number, 0)), end)
        for partition, (start, end) in source.bounds(partitions_of(task)).items()
    }
    messages = sum(map(len, left.values()))
    if not messages:
        return Preview(0, 0)
    largest = max(left, key=lambda partition: len(left[partition]))
    mean_bytes = _mean_bytes(source, largest, left[largest].start)
    return Preview(messages, None if mean_bytes is None else messages * mean_bytes)


def _mean_bytes(log: Log, partition: Partition, offset: int) -> int | None:
    """Return the mean size of a sample of records from `offset` on, or None if none arrives."""
    log.read_from({partition: offset})
    deadline_s = time.monotonic() + SAMPLE_S
    chunk = None
    while chunk is None and time.monotonic() < deadline_s:
        chunk = log.poll().get(partition)
    log.stop_reading([partition])
    if chunk is not None and chunk.problem:
        raise MirrorError(chunk.problem)
    if chunk is None or not chunk.records:
        return None
    return sum(len(record.key or b"") + len(record.value or b"") for record in chunk.records) // len(chunk.records)
