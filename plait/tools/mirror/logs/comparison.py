"""Compares a range of a log with its copy, record by record."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Generator, Iterator
from contextlib import closing, contextmanager

from plait.tools.mirror.link import MirrorError
from plait.tools.mirror.logs.interface import Log, Partition
from plait.tools.mirror.records import Record
from plait.wire.errors import Unavailable

TRANSACTION_S = 3.0
"""For how long a read waits for an open transaction."""
STALL_S = 30.0


class Comparison:
    """Reads the same records from both brokers. It has its own readers, so that it can run during a copy."""

    def __init__(self, source: Log, target: Log, keeps_times: bool) -> None:
        self._keeps_times = keeps_times
        self._source = source
        self._target = target

    def differing_offsets(self, copied: dict[Partition, dict[int, int]]) -> dict[Partition, int]:
        """Compare a few records of many partitions at once, and return the last differing offset of each.

        `copied` maps the source's offsets to the target's. A record that only one broker has is no difference.
        """
        at_source = {partition: _span(offsets.keys()) for partition, offsets in copied.items() if offsets}
        at_target = {partition: _span(offsets.values()) for partition, offsets in copied.items() if offsets}
        originals = _digests(self._source, at_source, self._keeps_times)
        copies = _digests(self._target, at_target, self._keeps_times)
        differing = {}
        for (partition, offset), digest in originals.items():
            copy_digest = copies.get((partition, copied[partition].get(offset, -1)))
            if copy_digest is not None and copy_digest != digest:
                differing[partition] = offset
        return differing

    def first_difference(
        self,
        partition: Partition,
        at_source: range,
        at_target: range,
        tolerates_missing: bool,
        translate: Callable[[int], int] = int,  # by default, both logs have the same offsets
    ) -> str:
        """Describe the first difference between two ranges of offsets, or return "" if there is none.

        `translate` maps a source offset to the target's. `tolerates_missing` is for compacted logs: each broker
        compacts at its own time, so either may lack a record.
        """
        with self._paired(partition, at_source, at_target, translate) as pairs:
            for original, copy in pairs:
                if original is not None and copy is not None:
                    if self._source.content(original) != self._target.content(copy):
                        return f"the record at offset {original.offset} differs"
                elif original is not None and not tolerates_missing:
                    return f"the copy lacks the record at offset {original.offset}"
                elif copy is not None and not tolerates_missing:
                    return f"only the copy has its record at offset {copy.offset}"
        return ""

    def first_missing(
        self, partition: Partition, at_source: range, translate: Callable[[int], int], only_latest: bool
    ) -> int | None:
        """Return the first of these offsets whose record only the source has.

        With `only_latest`, a record does not count if a later one has the same key.
        """
        missing: dict[bytes | None, int] = {}
        at_target = range(translate(at_source.start), translate(at_source.stop))
        with self._paired(partition, at_source, at_target, translate) as pairs:
            for original, copy in pairs:
                if original is None:
                    continue
                if copy is not None:
                    missing.pop(original.key, None)
                elif only_latest:
                    missing[original.key] = original.offset
                else:
                    return original.offset
        return min(missing.values(), default=None)

    def first_in_source(self, partition: Partition, offsets: range) -> int | None:
        """Return the first of these offsets at which the source has a record."""
        return _first_record(self._source, partition, [offsets])

    def first_in_target(self, partition: Partition, ranges: list[range]) -> int | None:
        return _first_record(self._target, partition, ranges)

    def match(self, partition: Partition, at_source: range, at_target: range) -> list[tuple[int, int]] | None:
        """Return the offsets of each record and its copy, if the target has only copies of the first records."""
        matched = []
        with (
            closing(read_range(self._source, partition, at_source)) as originals,
            closing(read_range(self._target, partition, at_target)) as copies,
        ):
            for copy in copies:
                original = next(originals, None)
                if original is None or self._source.content(original) != self._target.content(copy):
                    return None
                matched.append((original.offset, copy.offset))
        return matched

    def keys_only_in_copy(
        self, partition: Partition, at_source: range, at_target: range, translate: Callable[[int], int]
    ) -> dict[bytes | None, int]:
        """Return the keys of a compacted log whose latest record is only in the copy, with that record's offset.

        `at_source` must extend to the source's end. The source has then deleted those keys.
        """
        only_in_copy: dict[bytes | None, int] = {}
        with self._paired(partition, at_source, at_target, translate) as pairs:
            for original, copy in pairs:
                if original is not None:
                    only_in_copy.pop(original.key, None)
                elif copy is not None and copy.value is None:  # a tombstone
                    only_in_copy.pop(copy.key, None)
                elif copy is not None and copy.key is not None:
                    only_in_copy[copy.key] = copy.offset
        return only_in_copy

    @contextmanager
    def _paired(
        self, partition: Partition, at_source: range, at_target: range, translate: Callable[[int], int]
    ) -> Iterator[Iterator[tuple[Record | None, Record | None]]]:
        with (
            closing(read_range(self._source, partition, at_source)) as originals,
            closing(read_range(self._target, partition, at_target)) as copies,
        ):
            yield _pairs(originals, copies, translate)


def _first_record(log: Log, partition: Partition, ranges: list[range]) -> int | None:
    for offsets in ranges:
        with closing(read_range(log, partition, offsets)) as records:
            for record in records:
                return record.offset
    return None


def _span(offsets: Collection[int]) -> range:
    return range(min(offsets), max(offsets) + 1)


def _digests(log: Log, ranges: dict[Partition, range], with_times: bool) -> dict[tuple[Partition, int], int]:
    """Read the ranges, and return a hash of each record, by partition and offset."""
    digests = {}
    unfinished = set(ranges)
    if ranges:
        log.read_from({partition: offsets.start for partition, offsets in ranges.items()})
    deadline_s = time.monotonic() + STALL_S
    while unfinished:
        if time.monotonic() > deadline_s:
            raise Unavailable(f"{min(unfinished).name} sent no records for {STALL_S:g} s")
        chunks = log.poll()
        complete = []
        for partition in unfinished & chunks.keys():
            deadline_s = time.monotonic() + STALL_S
            chunk = chunks[partition]
            for record in chunk.records:
                if record.offset in ranges[partition]:
                    timestamp_ms = record.timestamp_ms if with_times else None
                    digests[partition, record.offset] = hash((record.key, record.value, timestamp_ms))
            if chunk.end >= ranges[partition].stop or chunk.problem or chunk.is_out_of_range:
                complete.append(partition)
        log.stop_reading(complete)
        unfinished.difference_update(complete)
    return digests


def _pairs(
    originals: Iterator[Record], copies: Iterator[Record], translate: Callable[[int], int]
) -> Iterator[tuple[Record | None, Record | None]]:
    """Yield (original, copy) for each offset, with None for the side that lacks the record."""
    copy = next(copies, None)
    for original in originals:
        offset = translate(original.offset)
        while copy is not None and copy.offset < offset:
            yield None, copy
            copy = next(copies, None)
        if copy is not None and copy.offset == offset:
            yield original, copy
            copy = next(copies, None)
        else:
            yield original, None
    while copy is not None:
        yield None, copy
        copy = next(copies, None)


def _check_no_open_transaction(log: Log, partition: Partition, offsets: range) -> None:
    stable_end = log.stable_ends([partition])[partition]
    if stable_end < offsets.stop:
        raise MirrorError(
            f"a client's open transaction holds back partition {partition.number} from offset {stable_end}; "
            "end it, and start the mirror again"
        )


def read_range(log: Log, partition: Partition, offsets: range) -> Generator[Record, None, None]:
    if not offsets:
        return
    log.read_from({partition: offsets.start})
    try:
        deadline_s = time.monotonic() + STALL_S
        has_checked = False
        while (left_s := deadline_s - time.monotonic()) > 0:
            chunk = log.poll().get(partition)
            if chunk is None:
                if left_s < STALL_S - TRANSACTION_S and not has_checked:
                    has_checked = True
                    _check_no_open_transaction(log, partition, offsets)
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
