"""Tasks whose steps run in the turn behave like trio's own."""

import weakref
from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from replication.runtime import task_pool
from replication.runtime.actor import ActorScheduler
from replication.runtime.promise import Promise, all_of, resolved, start, start_now
from replication.runtime.task_pool import TaskPool
from replication.runtime.turn import Turn

CLOCK = SimpleNamespace(monotonic_ns=lambda: round(trio.current_time() * 1e9))


@asynccontextmanager
async def running():
    async with trio.open_nursery() as nursery:
        turn, failures = Turn(), []
        scheduler = ActorScheduler(CLOCK, lambda _, error: failures.append(error), turn)
        plain = SimpleNamespace(spawn=lambda name, run, *args: nursery.start_soon(run, *args, name=name))
        nursery.start_soon(scheduler.run)
        pool = TaskPool(scheduler, plain)
        await start(pool, "warm up", resolved(None).wait()).wait()
        await wait_all_tasks_blocked()
        yield SimpleNamespace(pool=pool, plain=plain, turn=turn)
        assert not failures
        nursery.cancel_scope.cancel()


@pytest.fixture(params=[True, False], ids=["this trio", "a trio without the private names"])
def any_trio(request, monkeypatch):
    monkeypatch.setattr(task_pool, "CAN_TAKE_STEPS", request.param)


async def wait_for(promise, steps):
    try:
        steps.append("waiting")
        with trio.fail_after(60):
            return await promise.wait()
    finally:
        steps.append("ended")


async def test_request_with_a_timeout_needs_no_loop_iteration():
    async with running() as node:
        with node.turn:
            result = start(node.pool, "request", wait_for(awaited := Promise(), steps := []))
            assert steps == []
        with node.turn:
            awaited.resolve(7)
            assert steps == ["waiting"]
        assert result.result() == 7


async def test_work_starts_in_order_while_the_pool_grows(any_trio):
    async def run(number):
        started.append(number)
        if number % 3:
            await gate.wait()

    async with running() as node:
        started, gate, results = [], Promise(), []
        for number in range(3_000):
            with node.turn:
                results.append(start(node.pool, "request", run(number)))
            if number % 100 == 0:
                await trio.lowlevel.checkpoint()
        await wait_all_tasks_blocked()
        gate.resolve(None)
        await all_of(results).wait()
        await wait_all_tasks_blocked()
        assert started == list(range(3_000))
        assert trio.lowlevel.current_statistics().tasks_living < task_pool.IDLE_TASKS_MAX + 10


@pytest.mark.parametrize("begin", [start, start_now])
async def test_error_reaches_the_caller(begin, any_trio):
    async with running() as node:
        result = begin(node.pool, "request", (awaited := Promise()).wait(), cancellable=False)
        await wait_all_tasks_blocked()
        awaited.reject(KeyError())
        with pytest.raises(KeyError):
            await result.wait()


@pytest.mark.parametrize("begin", [start, start_now])
@pytest.mark.parametrize("cancellable", [False, True])
async def test_abandoning_ends_only_cancellable_work(begin, cancellable, any_trio):
    async with running() as node:
        result = begin(node.pool, "request", (awaited := Promise()).wait(), cancellable)
        await wait_all_tasks_blocked()
        result.abandon()
        await wait_all_tasks_blocked()
        assert awaited.abandoned == cancellable
        awaited.resolve(7)
        await wait_all_tasks_blocked()
        assert result.done != cancellable


async def test_work_that_is_abandoned_at_once_never_starts():
    async with running() as node:
        start(node.pool, "request", wait_for(Promise(), steps := []), cancellable=True).abandon()
        await wait_all_tasks_blocked()
        assert steps == []


async def test_work_that_is_abandoned_while_it_runs_is_cancelled():
    async def run():
        result.abandon()
        await wait_for(Promise(), steps)

    async with running() as node:
        steps, result = [], start(node.pool, "request", run(), cancellable=True)
        await wait_all_tasks_blocked()
        assert steps == ["waiting", "ended"]


async def test_result_is_kept_if_a_timeout_follows_it(any_trio):
    async def run():
        with scope:
            return await awaited.wait()

    async with running() as node:
        scope, awaited = trio.CancelScope(), Promise()
        result = start(node.pool, "request", run())
        await wait_all_tasks_blocked()
        with node.turn:
            awaited.resolve("leased")
            scope.cancel()
        assert await result.wait() == "leased"


async def test_node_stops_with_work_in_every_state(any_trio):
    async with running() as node:
        steps, woken = [], Promise()
        start(node.pool, "waits", wait_for(Promise(), steps))
        start(node.pool, "is woken", wait_for(woken, steps))
        await wait_all_tasks_blocked()
        woken.resolve(None)
    assert steps.count("ended") == 2


async def test_exception_of_spawned_work_stops_the_node():
    async def fail():
        raise KeyError

    with pytest.RaisesGroup(KeyError):
        async with running() as node:
            with node.turn:
                node.pool.spawn("fails", fail)
            await trio.sleep_forever()


async def test_idle_task_keeps_no_request():
    async def serve(_):
        pass

    async with running() as node:
        node.pool.spawn("request", serve, request := Random())
        reference = weakref.ref(request)
        del request
        await wait_all_tasks_blocked()
        assert reference() is None


async def random_program(random, tasks, trace, depth=0):
    """Wait in many ways. No two waits end at the same time, so the trace does not depend on the scheduler."""

    def later():
        promise = Promise()
        tasks.spawn("timer", resolve, promise, random.random())
        return promise

    async def resolve(promise, delay_s):
        await trio.sleep(delay_s)
        promise.resolve(None)

    for _ in range(random.randint(1, 4)):
        kind = random.choice(["promise", "sleep", "lock", "checkpoint", *["timeout", "nursery"] * (depth < 3)])
        inner = Random(random.random()), tasks, trace, depth + 1
        if kind == "promise":
            await later().wait()
        elif kind == "sleep":
            await trio.sleep(random.random())
        elif kind == "lock":
            async with trio.Lock():
                await later().wait()
        elif kind == "checkpoint":
            await trio.lowlevel.checkpoint()
        elif kind == "timeout":
            with trio.move_on_after(random.random() * 2) as scope:
                scope.shield = random.random() < 0.2
                if random.random() < 0.2:
                    scope.cancel()
                await random_program(*inner)
            kind += str(scope.cancelled_caught)
        else:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.sleep, random.random())
                await random_program(*inner)
        trace.append((kind, trio.current_time()))


@pytest.mark.parametrize("seed", range(5))
def test_random_programs_run_as_in_trio_s_own_tasks(seed):
    async def traces(kind):
        async with running() as node:
            tasks, found = getattr(node, kind), [[] for _ in range(100)]
            programs = [random_program(Random(f"{seed}/{n}"), tasks, trace) for n, trace in enumerate(found)]
            for result in [start(tasks, "program", program) for program in programs]:
                await result.wait()
        return [[(step, round(at_s, 6)) for step, at_s in trace] for trace in found]

    pooled, plain = (
        trio.run(traces, kind, clock=trio.testing.MockClock(autojump_threshold=0)) for kind in ("pool", "plain")
    )
    assert pooled == plain


@pytest.mark.parametrize("is_abandoned_in_time", [True, False])
async def test_abandoning_work_does_not_cancel_the_next_on_its_task(any_trio, is_abandoned_in_time):
    async with running() as node:
        first = start(node.pool, "first", wait_for(awaited := Promise(), steps := []), cancellable=True)
        await wait_all_tasks_blocked()
        if is_abandoned_in_time:
            first.abandon()
        awaited.resolve(1)
        await wait_all_tasks_blocked()
        assert steps == ["waiting", "ended"]
        assert first.done != is_abandoned_in_time
        second = start(node.pool, "second", wait_for(awaited := Promise(), []), cancellable=True)
        await wait_all_tasks_blocked()
        first.abandon()
        await wait_all_tasks_blocked()
        awaited.resolve(2)
        with trio.fail_after(5):
            assert await second.wait() == 2
