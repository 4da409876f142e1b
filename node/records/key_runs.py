"""Notes the keys of the records that a scan passes, for an ordered subscription."""

from __future__ import annotations

from xxhash import xxh3_64_intdigest

from plait.wire.batch import Record
from plait.wire.filters import Matcher


class KeyRuns:
    """Stands in for the subscription's filter, which may be None."""

    def __init__(self, matcher: Matcher | None, first: int) -> None:
        self._matcher = matcher
        self._first = first
        self.runs: list[list[int]] = []
        """[first offset, last offset, hash of the key] of the matching records from `first` on that have a key."""

    def may_match(self, body: bytes) -> bool:
        return self._matcher is None or self._matcher.may_match(body)

    def matches(self, record: Record) -> bool:
        if self._matcher is not None and not self._matcher.matches(record):
            return False
        offset = record.offset
        if record.key is not None and offset >= self._first:
            key = xxh3_64_intdigest(record.key)
            if self.runs and self.runs[-1][1:] == [offset - 1, key]:
                self.runs[-1][1] = offset
            else:
                self.runs.append([offset, offset, key])
        return True
