"""Compares a range of a log with its copy, record by record."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from contextlib import closing

from plait.mirror.link import MirrorError
from plait.mirror.logs.interface import Log, Partition
from plait.mirror.records import Record
from plait.wire.errors import Unavailable

STALL_S = 30.0


class Comparison:
    """It has readers of its own, so that it can run beside a copy."""

    def __init__(self, source: Log, target: Log) -> None:
        self._source = source
        self._target = target

    def first_difference(
        self,
        partition: Partition,
        at_source: range,
        at_target: range,
        tolerates_missing: bool,
        translate: Callable[[int], int] = int,
    ) -> str:
        """Return "" if there is none. Each broker compacts at its own time, so either may lack a record."""
        with (
            closing(read_range(self._source, partition, at_source)) as originals,
            closing(read_range(self._target, partition, at_target)) as copies,
        ):
            copy = next(copies, None)
            for original in originals:
                offset = translate(original.offset)
                while copy is not None and copy.offset < offset:
                    if not tolerates_missing:
                        return f"only the copy has its record at offset {copy.offset}"
                    copy = next(copies, None)
                if copy is not None and copy.offset == offset:
                    if self._source.content(original) != self._target.content(copy):
                        return f"the record at offset {original.offset} differs"
                    copy = next(copies, None)
                elif not tolerates_missing:
                    return f"the copy lacks the record at offset {original.offset}"
            if copy is not None and not tolerates_missing:
                return f"only the copy has its record at offset {copy.offset}"
        return ""


def read_range(log: Log, partition: Partition, offsets: range) -> Generator[Record, None, None]:
    if not offsets:
        return
    log.read_from({partition: offsets.start})
    try:
        deadline_s = time.monotonic() + STALL_S
        while time.monotonic() < deadline_s:
            chunk = log.poll().get(partition)
            if chunk is None:
                continue
            yield from (record for record in chunk.records if record.offset in offsets)
            if chunk.end >= offsets.stop:
                return
            if chunk.problem or chunk.is_out_of_range:
                raise MirrorError(chunk.problem or "records were deleted while they were read; try again")
            deadline_s = time.monotonic() + STALL_S
        raise Unavailable(f"partition {partition.number} of {partition.name} sent no records for {STALL_S:g} s")
    finally:
        log.stop_reading([partition])
