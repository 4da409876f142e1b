"""Peek, pending and trace requests, compared with the reference model for any history and page size."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, cast

import pytest
import trio
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from node.delivery.record_state import DEAD_LETTER_PENDING, DELAYED, LEASED, NEVER_MS, READY
from node.delivery.snapshot import snapshot_subscription
from node.partition.browse import browser as browse_module
from node.partition.browse import cursor as browse_cursor
from node.partition.browse.browser import Browser, PendingQuery, TraceQuery
from node.partition.browse.cursor import PeekQuery, has_header
from node.rpc.browse import PeekRpc, PendingRpc, TraceRpc
from node.state.machine import PartitionState
from plait.wire.batch import BatchBuilder, Record
from plait.wire.errors import NotFound, Overloaded, PlaitError, StorageDamaged
from plait.wire.native.fields import I63_MAX
from replication.machine.interface import run_steps
from replication.runtime.promise import Promise
from replication.storage.log import GroupLog
from tests.unit.node.delivery.attributes_model import DONE, NEW, SCHEDULED, Cell
from tests.unit.node.delivery.attributes_model_helpers import HISTORIES, History
from tests.unit.node.memory_log import MemoryLog, entry_with
from tests.unit.node.partition.reading.fetch_helpers import NurseryTasks

ALL = PeekQuery("", "offset", 9, 0, 1_000, "", "", None, 0, I63_MAX)
HELD = PendingQuery("", 0, 1_000, "", 0)
BATCH_RECORDS = 3
WORDS = {LEASED: "leased", DELAYED: "delayed", SCHEDULED: "delayed", DEAD_LETTER_PENDING: "dead-letter"}


class Harness:
    """A partition built from a model history, with a log of small batches."""

    def __init__(self, history: History) -> None:
        self.history = history
        self.state = PartitionState(is_queue=True)
        self.state.shared[""] = history.steady
        self.state.next_offset = history.next_offset
        entries = []
        for first in range(0, history.next_offset, BATCH_RECORDS):
            builder = BatchBuilder(compression="gzip" if first % 2 else "none")
            for offset in range(first, min(first + BATCH_RECORDS, history.next_offset)):
                builder.append(b"v%d" % offset, headers=self.headers(offset), timestamp_ms=self.timestamp(offset))
            entries.append(entry_with(len(entries) + 1, first, builder.build()))
            self.state.time_index.add(first, BATCH_RECORDS, 100, 0, self.timestamp(first + BATCH_RECORDS))
        self.log = MemoryLog(entries)

    @staticmethod
    def headers(offset: int) -> list[tuple[str, bytes]]:
        return [("third", b"%d" % (offset % 2))] if offset % 3 == 0 else []

    @staticmethod
    def timestamp(offset: int) -> int:
        return 5_000 + offset // 2 * 10

    def with_browser(self, work: Callable[[Browser], Awaitable[Any]]) -> Any:
        """Run `work` with a new Browser in its own event loop."""

        async def run() -> Any:
            async with trio.open_nursery() as nursery:
                log, tasks = cast(GroupLog, self.log), NurseryTasks(nursery)
                browser = Browser("jobs/0", self.state, log, tasks, lambda: self.history.stamp)
                try:
                    return await work(browser)
                except PlaitError as error:  # carried out of the nursery, which would wrap it
                    refusal = error
            raise refusal

        return trio.run(run)


async def messages(browser: Browser, query: PeekQuery) -> list[dict[str, Any]]:
    """Collect the messages of all pages."""
    found: list[dict[str, Any]] = []
    while True:
        promise: Promise[dict[str, Any]] = Promise()
        browser.peek(query, promise)
        page = await promise.wait()
        assert len(page["messages"]) <= query.limit
        found += page["messages"]
        if page["after"] is None:
            return found
        assert page["after"][0] < query.priority or page["after"][1] > query.offset, "the cursor did not advance"
        query = query._replace(priority=page["after"][0], offset=page["after"][1])


async def leases(browser: Browser, held: PendingQuery) -> list[dict[str, Any]]:
    """Collect the leased ranges of all pages."""
    found: list[dict[str, Any]] = []
    while True:
        promise: Promise[dict[str, Any]] = Promise()
        browser.pending(held, promise)
        page = await promise.wait()
        assert len(page["ranges"]) <= held.limit
        found += page["ranges"]
        if page["after"] is None:
            return found
        held = held._replace(offset=page["after"][1])


def replay(history: Any) -> History:
    state = History()
    for command, a, b in history:
        command(state, a, b)
        state.steady.new_dead_letters.clear()
        state.restored.new_dead_letters.clear()
    return state


def expected_words(history: History) -> dict[int, str]:
    """Return the model's state name for each live record."""
    eligible, found = history.model.eligible(), {}
    for offset, cell in enumerate(history.model.cells):
        if cell.kind in (NEW, READY):
            if not 0 < cell.expires_ms <= history.stamp:
                found[offset] = "ready" if offset in eligible else "waiting"
        elif cell.kind != DONE:
            found[offset] = WORDS[cell.kind]
    return found


@pytest.fixture(params=["wide", "narrow"])
def bounds(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run with the default limits, and with limits small enough to be reached."""
    if request.param == "narrow":
        for name, value in {"SCAN_RECORDS_MAX": 4, "STEP_RECORDS": 2, "STEP_RUNS": 2, "SCAN_RUNS_MAX": 3}.items():
            monkeypatch.setattr(browse_cursor, name, value)
        for name in ("STEP_RECORDS", "STEP_RUNS"):
            monkeypatch.setattr(browse_module, name, 2)


@given(history=HISTORIES, limit=st.integers(1, 9), cold=st.integers(0, 60), first=st.integers(0, 20))
@example(history=[(History.place, 3, 0), (History.lock_for_redrive, 0, 0)], limit=1, cold=0, first=0)
@settings(max_examples=100, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_peek_matches_the_model(bounds: None, history: Any, limit: int, cold: int, first: int) -> None:
    harness = Harness(replay(history))
    harness.log.hot_from = cold
    before, words = run_steps(snapshot_subscription(harness.history.steady)), expected_words(harness.history)
    cells = harness.history.model.cells
    found = harness.with_browser(lambda browser: messages(browser, ALL._replace(limit=limit, offset=first)))
    assert [(each["offset"], each["state"]) for each in found] == [
        each for each in words.items() if each[0] >= first
    ]
    for each in found:
        cell = cells[each["offset"]]
        assert each["value"] == b"v%d" % each["offset"]
        assert each["deliveries"] == cell.deliveries
        assert each.get("consumer", "") == cell.consumer
        leaves = cell.kind == DEAD_LETTER_PENDING  # the delay is kept but not shown
        assert each.get("until_ms", NEVER_MS) == (NEVER_MS if leaves else cell.until_ms)
        assert each.get("expires_at_ms", 0) == cell.expires_ms
    for word in ("ready", "waiting", "leased", "delayed", "dead-letter"):
        seen = harness.with_browser(
            lambda browser, word=word: messages(browser, ALL._replace(limit=limit, state=word))
        )
        assert [each["offset"] for each in seen] == [offset for offset, each in words.items() if each == word]
    assert run_steps(snapshot_subscription(harness.history.steady)) == before


@given(history=HISTORIES, limit=st.integers(1, 9))
@settings(max_examples=100, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_peek_in_delivery_order_matches_the_model(bounds: None, history: Any, limit: int) -> None:
    harness = Harness(replay(history))
    words = expected_words(harness.history)
    found = harness.with_browser(lambda browser: messages(browser, ALL._replace(order="delivery", limit=limit)))
    assert [each["offset"] for each in found] == [
        offset for offset in harness.history.model.eligible() if offset in words
    ]


@given(history=HISTORIES, limit=st.integers(1, 4), idle_ms=st.integers(0, 8))
@settings(max_examples=100, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_pending_lists_leases_with_their_consumers(bounds: None, history: Any, limit: int, idle_ms: int) -> None:
    harness = Harness(replay(history))
    cells = harness.history.model.cells
    for consumer in ("", "1.1.1"):
        wanted = PendingQuery("", 0, limit, consumer, idle_ms)
        found = harness.with_browser(lambda browser, wanted=wanted: leases(browser, wanted))
        listed = {offset: each for each in found for offset in range(each["first"], each["last"] + 1)}
        assert all(each["idle_ms"] >= idle_ms for each in found)
        for offset, each in listed.items():
            cell = cells[offset]
            assert (each["consumer"], each["lease_id"]) == (cell.consumer, cell.lease_id)
            assert each["deliveries"] == cell.deliveries
            assert each.get("deadline_ms", NEVER_MS) == cell.until_ms
        mine = [
            offset for offset, cell in enumerate(cells) if cell.kind == LEASED and consumer in ("", cell.consumer)
        ]
        assert list(listed) == mine if idle_ms == 0 else set(listed) <= set(mine)


def published(records: int) -> Harness:
    history = History()
    history.model.cells += [Cell()] * records
    return Harness(history)


def offsets(harness: Harness, query: PeekQuery) -> list[int]:
    found = harness.with_browser(lambda browser: messages(browser, query))
    return [each["offset"] for each in found]


def test_messages_are_found_by_header_and_by_time() -> None:
    harness = published(12)
    assert offsets(harness, ALL._replace(header="third")) == [0, 3, 6, 9]
    assert offsets(harness, ALL._replace(header="third", value=b"1")) == [3, 9]
    assert offsets(harness, ALL._replace(header="thir")) == []
    assert offsets(harness, ALL._replace(since_ms=5_020, until_ms=5_040)) == [4, 5, 6, 7]
    assert offsets(harness, ALL._replace(since_ms=5_040, header="third")) == [9]


def test_peek_stops_at_the_scan_limit_and_returns_a_cursor(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(browse_cursor, "SCAN_RECORDS_MAX", 6)
    harness = published(12)

    async def once(browser: Browser) -> dict[str, Any]:
        promise: Promise[dict[str, Any]] = Promise()
        browser.peek(ALL._replace(header="none has it"), promise)
        return await promise.wait()

    assert harness.with_browser(once) == {"messages": [], "after": (0, 6), "records_read": 6}


def test_a_large_message_fills_a_page_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(browse_cursor, "PAGE_BYTES", 1)
    harness = published(3)

    async def once(browser: Browser) -> dict[str, Any]:
        promise: Promise[dict[str, Any]] = Promise()
        browser.peek(ALL, promise)
        return await promise.wait()

    found = harness.with_browser(once)
    assert ([each["offset"] for each in found["messages"]], found["after"]) == ([0], (0, 1))


def test_peek_skips_records_removed_during_a_read_and_reports_corruption() -> None:
    harness = published(6)
    harness.log.hot_from = 6
    reading = harness.log.read_from_offset

    async def gone_meanwhile(offset: int, max_bytes: int) -> Any:
        if offset == 0:
            harness.history.steady.drop(0, 2)
            del harness.log.entries[0]
        return await reading(offset, max_bytes)

    harness.log.read_from_offset = gone_meanwhile  # type: ignore[method-assign]  # what another task would do
    assert offsets(harness, ALL) == [3, 4, 5]
    harness.log.damaged = True
    with pytest.raises(StorageDamaged):
        offsets(harness, ALL)


def test_excess_requests_and_unknown_subscriptions_are_rejected() -> None:
    async def crowd(browser: Browser) -> list[BaseException | None]:
        promises: list[Promise[dict[str, Any]]] = [Promise() for _ in range(browse_module.BROWSE_REQUESTS_MAX + 1)]
        for promise in promises:
            browser.peek(ALL, promise)
        assert isinstance(promises[-1].error, Overloaded)
        for promise in promises[:-1]:
            await promise.wait()
        browser.pending(HELD, promises[-1])
        stranger: Promise[dict[str, Any]] = Promise()
        browser.peek(ALL._replace(subscription="nobody's"), stranger)
        with pytest.raises(NotFound, match="nobody's"):
            await stranger.wait()
        return [promise.error for promise in promises[:-1]]

    assert published(3).with_browser(crowd) == [None] * browse_module.BROWSE_REQUESTS_MAX


def test_trace_has_the_publish_time_while_the_batch_is_retained() -> None:
    harness = published(6)
    harness.log.hot_from = 3

    async def trace(browser: Browser, offset: int) -> Any:
        promise: Promise[dict[str, Any]] = Promise()
        browser.trace(TraceQuery("", offset), promise)
        return (await promise.wait())["published_ms"]

    assert [harness.with_browser(lambda browser, offset=offset: trace(browser, offset)) for offset in (1, 4)] == [
        1,
        1,
    ]
    del harness.log.entries[0]
    assert harness.with_browser(lambda browser: trace(browser, 1)) is None
    harness.log.damaged = True
    assert harness.with_browser(lambda browser: trace(browser, 1)) is None
    with pytest.raises(NotFound, match="no message 6 yet"):
        harness.with_browser(lambda browser: trace(browser, 6))


def test_browse_rpcs_round_trip() -> None:
    peek = PeekRpc(ALL._replace(header="third", value=b"1"))
    pending = PendingRpc(PendingQuery("", 7, 3, "1.1.1", 500))
    assert PeekRpc.decode_request(peek.encode_request()[0], memoryview(b"".join(peek.encode_request()[1]))) == peek
    assert (
        PendingRpc.decode_request(pending.encode_request()[0], memoryview(b"".join(pending.encode_request()[1])))
        == pending
    )
    trace = TraceRpc(TraceQuery("", 7))
    assert (
        TraceRpc.decode_request(trace.encode_request()[0], memoryview(b"".join(trace.encode_request()[1])))
        == trace
    )
    words, parts = PeekRpc.encode_response({"messages": [{"value": b"x"}], "after": (0, 1)})
    assert PeekRpc.decode_response(words, memoryview(b"".join(parts))) == {
        "messages": [{"value": b"x"}],
        "after": [0, 1],
    }


def test_a_header_is_not_found_in_the_value_of_another() -> None:
    builder = BatchBuilder()
    builder.append(b"", headers=[("a", b"trace")], timestamp_ms=1)
    harness = published(0)
    harness.log.entries = [entry_with(1, 0, builder.build())]
    harness.state.next_offset = 1
    assert offsets(harness, ALL._replace(header="trace")) == []
    assert offsets(harness, ALL._replace(header="a", value=b"trace")) == [0]
    assert has_header(Record(0, 0, None, None), "a", None) is False
