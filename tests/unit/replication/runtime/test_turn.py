"""Turns, and the poller that opens them for real sockets and disk writes."""

import threading

import pytest
import trio
import trio.testing

from replication.runtime import poller
from replication.runtime.real import real_environment
from replication.runtime.turn import Stage, Turn


def test_deferred_work_runs_in_stage_order_when_the_outermost_block_ends():
    turn, ran = Turn(), []

    def write():
        ran.append("write")
        turn.defer(Stage.ACTORS, lambda: ran.append("apply"))

    assert not turn.defer(Stage.ACTORS, lambda: ran.append("outside"))
    with turn:
        with turn:
            turn.defer(Stage.REPLIES, lambda: ran.append("reply"))
            turn.defer(Stage.WAL, write)
            turn.defer(Stage.ACTORS, lambda: ran.append("handle"))
        assert ran == []
    assert ran == ["handle", "write", "apply", "reply"]


@pytest.fixture
def environment(tmp_path, nursery):
    return real_environment(str(tmp_path), nursery, dedicated=True)


async def connect(environment):
    (listener,) = await environment.network.listen("127.0.0.1", 0)
    async with listener:
        return await environment.network.connect(
            *environment.network.address_of(listener)
        ), await listener.accept()


async def test_data_kept_by_send_nowait_is_sent_first(environment, nursery):
    near, far = await connect(environment)
    received = bytearray()
    large = bytes(range(256)) * 100_000

    async def finish():
        await near.send_all(b"end")
        await near.aclose()

    assert not near.send_nowait(large)
    nursery.start_soon(finish)
    async with far:
        assert not await far.receive_each(lambda data: received.extend(data) or True)
    assert received == large + b"end"


async def test_callback_error_is_raised_in_the_reading_task(environment):
    near, far = await connect(environment)
    async with near, far:
        await near.send_all(b"x")
        with pytest.raises(ZeroDivisionError):
            await far.receive_each(lambda data: 1 / 0)
        with trio.move_on_after(0.01) as scope:
            await far.receive_each(lambda data: True)
        assert scope.cancelled_caught
        await near.send_all(b"y")
        assert await far.receive_some() == b"y"


async def test_a_busy_turn_takes_late_sockets_but_reads_none_twice(environment, monkeypatch):
    monkeypatch.setattr(poller, "HOLD_S", 60)
    pairs, events = [await connect(environment) for _ in range(poller.BUSY_SOCKETS + 1)], []

    def on_data(data):
        if not events:
            environment.turn.defer(Stage.WAL, lambda: events.append("sync"))
        events.append(data)
        if len(events) == poller.BUSY_SOCKETS:
            pairs[0][0].send_nowait(b"again")
            pairs[-1][0].send_nowait(b"late")
        elif data == b"again":
            reading.cancel_scope.cancel()
        return True

    async with trio.open_nursery() as reading:
        for _, far in pairs:
            reading.start_soon(far.receive_each, on_data)
        await trio.testing.wait_all_tasks_blocked()
        for near, _ in pairs[:-1]:
            near.send_nowait(b"first")
    for near, far in pairs:
        await near.aclose()
        await far.aclose()
    assert events == [b"first"] * poller.BUSY_SOCKETS + [b"late", "sync", b"again"]


async def test_only_brief_work_after_fast_work_runs_on_the_event_loop(environment, monkeypatch):
    now_s = 1.0
    monkeypatch.setattr(poller, "time", type("Clock", (), {"monotonic": lambda: now_s}))
    near, far = await connect(environment)

    async def runs_inline(took_s=0.0, brief=True):
        threads, done = [], trio.Event()

        def work():
            nonlocal now_s
            now_s += took_s
            threads.append(threading.current_thread())

        def on_data(data):
            environment.tasks.submit(work, lambda error: done.set(), brief)
            return True

        async with trio.open_nursery() as reading:
            reading.start_soon(far.receive_each, on_data)
            await trio.testing.wait_all_tasks_blocked()
            near.send_nowait(b"x")
            await done.wait()
            reading.cancel_scope.cancel()
        return threads == [threading.current_thread()]

    async with near, far:
        assert not await runs_inline()  # nothing is known about the disk yet
        assert await runs_inline()
        assert not await runs_inline(brief=False)
        assert await runs_inline(took_s=0.005)
        assert await runs_inline(took_s=1)
        inline = [await runs_inline() for _ in range(40)]
        assert inline == [False] * 32 + [True] * 8
