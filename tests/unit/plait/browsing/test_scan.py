"""The scan against a model: partitions with gaps, read in small pieces and with a small budget."""

from bisect import bisect_left
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from plait.browsing import partition_scan
from plait.browsing import scan as scan_module
from plait.browsing.scan import Query, scan
from plait.browsing.search import Search
from plait.browsing.source import Chunk
from plait.wire.batch import Record
from plait.wire.errors import BadRequest, NotFound, OffsetOutOfRange


class Partitions:
    """Reads like a queue if `batch` is 0, and otherwise like a topic with batches of that many offsets."""

    def __init__(self, records, batch=0, read_s=0):
        self.read_s = read_s
        self.records, self.batch, self.reads, self.start = records, batch, 0, 0

    def end(self, partition):
        return max((each.offset + 4 for each in self.records[partition][-1:]), default=0)

    async def locate(self, partition, at):
        end = self.end(partition)
        later = (each.offset for each in self.records[partition] if each.timestamp_ms >= at)
        return SimpleNamespace(offset=self.start if at == "start" else next(later, end), start=self.start, end=end)

    async def read(self, partition, offset, count, max_bytes):
        self.reads += 1
        if offset < self.start:
            raise OffsetOutOfRange("trimmed")
        records = self.records[partition]
        if not self.batch:
            found = records[bisect_left(records, offset, key=lambda each: each.offset) :][: min(count, 7)]
            return Chunk.peeked([(each, None) for each in found], (0, found[-1].offset + 1) if found else None)
        bases = [offset - offset % self.batch + self.batch * number for number in range(3)]
        batches = [[(each, None) for each in records if 0 <= each.offset - base < self.batch] for base in bases]
        return Chunk(batches, bases[-1] + self.batch, 100)

    async def offload(self, work):
        return work()

    def now_s(self):
        return self.reads * self.read_s


def record(offset, time_ms, value=b"x"):
    return Record(offset, time_ms, None, value, b"\0")


def page_of(source, query):
    return trio.run(scan, source, "name", 1, len(source.records), query)


def pages_of(source, query):
    pages = [page_of(source, query)]
    while pages[-1].after is not None:
        assert len(pages) < 5_000
        pages.append(page_of(source, replace(query, after=pages[-1].after)))
    return pages


@settings(max_examples=300, deadline=None)
@given(
    st.lists(st.tuples(st.integers(0, 3), st.sampled_from([1, 1, 1, 2, 40]), st.booleans()), max_size=50),
    st.sampled_from(["offset", "oldest", "newest"]),
    st.sampled_from([0, 1, 9]),
    st.integers(1, 8),
    st.booleans(),
    st.none() | st.integers(0, 50),
    st.none() | st.integers(0, 50),
)
def test_pages_hold_each_match_once_and_in_order(published, order, batch, limit, is_search, since_ms, until_ms):
    records, expected = [[], [], [], []], []
    for time_ms, (partition, step, is_match) in enumerate(published):
        offset = records[partition][-1].offset + step if records[partition] else step - 1
        records[partition].append(record(offset, time_ms, b"a needle" if is_match else b"hay"))
        if (is_match or not is_search) and (since_ms or 0) <= time_ms < (99 if until_ms is None else until_ms):
            expected.append((partition, offset))
    expected = {"offset": sorted(expected), "oldest": expected, "newest": expected[::-1]}[order]
    search = Search(text=b"needle" if is_search else b"", since_ms=since_ms, until_ms=until_ms)
    with patch.object(scan_module, "SCAN_RECORDS_MAX", 5), patch.object(partition_scan, "WINDOW_RECORDS", 4):
        pages = pages_of(Partitions(records, batch), Query(limit, order, search))
    assert [(each.partition, each.record.offset) for page in pages for each in page.messages] == expected
    assert max(len(page.messages) for page in pages) <= limit
    assert pages[-1].remaining == 0
    if since_ms is None and until_ms is None:
        assert sum(page.scanned for page in pages) == len(published)


def test_newest_first_crosses_a_billion_acknowledged_offsets_in_few_reads():
    source = Partitions([[*(record(offset, 1) for offset in range(30)), record(10**9, 2)]])
    page = page_of(source, Query(3, "newest"))
    assert [each.record.offset for each in page.messages] == [10**9, 29, 28]
    assert source.reads < 200


def test_slow_source_gives_short_pages_that_still_advance():
    source = Partitions([[record(offset, offset) for offset in range(20)]], read_s=60)
    pages = pages_of(source, Query(1, search=Search(text=b"absent")))
    assert [page.scanned for page in pages] == [7, 7, 6, 0]


def test_tail_starts_at_the_end_and_includes_added_partitions():
    source = Partitions([[record(0, 1)]])
    first = page_of(source, Query(5, "tail"))
    source.records[0].append(record(4, 3))
    source.records.append([record(0, 2)])
    second = page_of(source, Query(5, "tail", after=first.after))
    assert (first.messages, [each.record.timestamp_ms for each in second.messages]) == ([], [2, 3])
    assert page_of(source, Query(5, "tail", after=second.after)).messages == []


def test_scan_continues_after_retention_has_passed_its_cursor():
    source = Partitions([[record(offset, offset) for offset in range(9)]], batch=1)
    query = Query(2, "oldest")
    after = page_of(source, query).after
    source.start = 6
    assert [each.record.offset for each in page_of(source, replace(query, after=after)).messages] == [6, 7]


@pytest.mark.parametrize("order", ["offset", "oldest", "newest"])
@pytest.mark.parametrize("after", ["x", "é", "-1:2", "0:1:2:3", "n" + "A" * 99, None])
def test_foreign_cursor_is_refused(order, after):
    source = Partitions([[record(0, 1)]])
    with pytest.raises(BadRequest, match="not a cursor"):
        page_of(source, Query(1, order, after=after or page_of(source, Query(1)).tail))


def test_cursor_of_another_or_a_deleted_topic_is_refused():
    source = Partitions([[record(0, 1)]])
    with pytest.raises(NotFound, match=r"from another queue or topic, or .* created again"):
        trio.run(scan, source, "name", 2, 1, Query(1, "tail", after=page_of(source, Query(1)).tail))


def test_tail_of_a_later_page_repeats_nothing():
    source = Partitions([[record(offset, 1) for offset in range(count)] for count in (4, 2)])
    second = page_of(source, Query(9, "offset", after="1:0"))
    assert len(second.messages) == 2
    assert not page_of(source, Query(9, "tail", after=second.tail)).messages


def test_scan_max_ends_a_page_early():
    source = Partitions([[record(offset, 1) for offset in range(5_000)]])
    assert 0 < page_of(source, Query(1, "newest", Search(text=b"absent"), scan_max=100)).scanned < 500


@pytest.mark.parametrize(
    ("order", "rest"), [("oldest", [(0, 0), (0, 1), (1, 1)]), ("newest", [(0, 1), (0, 0), (1, 0)])]
)
def test_a_partition_that_returns_is_scanned_from_its_beginning(order, rest):
    source = Partitions([[record(0, 10), record(1, 20)], [record(0, 5), record(1, 30)]])
    first = trio.run(scan, source, "events", 1, 2, Query(1, order), [0])
    assert ([each.partition for each in first.messages], first.unavailable) == ([1], [0])
    second = trio.run(scan, source, "events", 1, 2, Query(9, order, after=first.after))
    assert [(each.partition, each.record.offset) for each in second.messages] == rest
    assert not trio.run(scan, source, "events", 1, 2, Query(9, "tail", after=first.tail)).messages


def test_newest_first_until_a_time_finds_an_older_timestamp_behind_a_newer_one():
    records = [[record(offset, time_ms, b"") for offset, time_ms in enumerate([10, 30, 15])]]
    pages = pages_of(Partitions(records, 1), Query(10, "newest", Search(until_ms=20)))
    assert [each.record.offset for page in pages for each in page.messages] == [2, 0]
