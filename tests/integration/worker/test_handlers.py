"""`plait.Worker` and request/reply, in the test's process."""

from __future__ import annotations

import asyncio
import functools
import logging
import threading
from dataclasses import dataclass
from datetime import timedelta

import anyio
import msgspec
import pydantic
import pytest

import plait
from plait.client.queues import replies
from plait.wire.partitioning import partition_for_key
from plait.worker.options import Policy
from tests.integration.worker.serving import FAST, HANG_S, dead_letter, serving, until


@dataclass
class Job:
    number: int


class Struct(msgspec.Struct):
    number: int


class Model(pydantic.BaseModel):
    number: int


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_payloads_are_decoded_by_annotation(plait_broker, backend):
    @dataclass
    class Local:
        number: int

    app, seen = plait.Worker(), {}

    @app.queue("bytes")
    def plain(value):
        seen["bytes"] = value, threading.current_thread() is threading.main_thread()

    @app.queue("str")
    async def text(value: str, message: plait.Leased, *, client: plait.Client) -> Undefined:  # noqa: F821
        seen["str"] = value, message.key, type(client), threading.current_thread() is threading.main_thread()

    @app.queue("dict")
    def mapping(value: dict[str, int], unrelated=7):
        seen["dict"] = value, unrelated

    @app.queue("local")
    def local(value: Local):
        seen["local"] = value

    @app.queue("struct")
    def struct(value: Struct):
        seen["struct"] = value

    async def model(value: Model):
        seen["model"] = value

    app.queue("model")(functools.wraps(model)(lambda value: model(value)))
    raw = b'{"number": 1}'
    expected = {
        "bytes": (raw, False),
        "str": (raw.decode(), b"k", plait.Client, True),
        "dict": ({"number": 1}, 7),
        "local": Local(1),
        "struct": Struct(1),
        "model": Model(number=1),
    }

    async def main():
        async with plait_broker.connect() as client:
            queues = [await client.queue(name) for name in expected]
            async with serving(app, client):
                for queue in queues:
                    await queue.publish(raw, key=b"k")
                await until(lambda: len(seen) == len(expected))
            assert [(await queue.backlog()).records for queue in queues] == [0] * len(queues)

    anyio.run(main, backend=backend)
    assert seen == expected
    local(Local(2))
    assert seen["local"] == Local(2)


async def test_failures_are_retried_then_dead_lettered_on_a_queue_that_a_producer_created(client, caplog):
    jobs, app, calls = await client.queue("jobs"), plait.Worker(), []

    @app.queue("jobs", max_attempts=3, backoff_s=timedelta(milliseconds=1), decode_grace_s=0)
    def handle(job: Job):
        calls.append(job.number)
        if job.number == 1:
            raise ValueError("no such user")
        if job.number == 2:
            raise plait.Reject("never valid")
        if calls.count(3) == 1:
            raise SystemExit(1)

    await jobs.publish_many([Job(1), Job(2), Job(3), b'{"number": "x"}'])
    async with serving(app, client), (await client.queue("jobs.dead")).consume() as dead:
        errors = sorted([(await anext(dead)).dead_letter_error for _ in range(3)])
        await until(lambda: calls.count(3) == 2)
    assert errors[0].startswith("Reject: cannot decode the payload")
    assert errors[1:] == ["Reject: never valid", "ValueError: no such user"]
    assert sorted(calls) == [1, 1, 1, 2, 3, 3]
    assert (await jobs.backlog()).records == 0
    assert (await jobs.describe()).discarded == {}
    assert "attempt 3 of 3; dead-lettering" in caplog.text
    assert (await jobs.describe()).settings["max_deliveries"] is None


def test_retry_delay_doubles_up_to_its_limit():
    policy = Policy(1, 1_000, 1, 5)
    assert [policy.delay_s(attempt, 1) for attempt in (1, 2, 3, 4, 1_000)] == [1, 2, 4, 5, 5]
    assert policy.delay_s(2, 0) == 1


async def test_lower_limit_and_dead_letter_queue_of_the_queue_apply(client):
    jobs = await client.queue("jobs", max_deliveries=2, dead_letter="failed")
    app = plait.Worker()
    app.queue("jobs", **FAST)(lambda value: 1 / 0)
    await jobs.publish(b"one")
    async with serving(app, client):
        message = await dead_letter(client, "failed")
    assert (message.deaths[0].deliveries, message.dead_letter_error) == (2, "ZeroDivisionError: division by zero")


async def test_uncounted_requeues_use_no_attempts(client):
    jobs, app, calls = await client.queue("jobs", max_deliveries=2), plait.Worker(), []
    await jobs.publish_many([b"one", b"two"])
    with pytest.raises(KeyError):  # noqa: PT012 - a consumer that fails with two messages is not their failure
        async with jobs.consume() as consumer:
            await anext(consumer), await anext(consumer)
            raise KeyError
    assert [(each.deliveries, each.attempts) for each in await jobs.peek()] == [(1, 0)] * 2

    @app.queue("jobs", max_attempts=2, **FAST)
    async def handle(message: plait.Leased):
        calls.append((message.value, message.deliveries))
        raise ValueError

    async with serving(app, client), (await client.queue("jobs.dead")).consume() as dead:
        await anext(dead), await anext(dead)
    assert sorted(calls) == [(b"one", 2), (b"one", 3), (b"two", 2), (b"two", 3)]


@pytest.mark.parametrize("exists", [False, True])
async def test_subscription_keeps_dead_letters(client, exists):
    orders, app, calls = await client.topic("orders"), plait.Worker(), []
    if exists:
        await orders.create_subscription("payment")

    @app.subscription("orders", "payment", max_attempts=2, **FAST)
    async def pay(job: Job):
        calls.append("payment")
        if calls.count("payment") <= 2:
            raise OSError("bank is down")

    app.subscription("orders", "audit")(lambda value: calls.append("audit"))
    await orders.publish(Job(1), key=b"k", headers={"plait.reply-to": b"no such queue"})
    async with serving(app, client):
        message = await dead_letter(client, "orders.payment.dead")
        assert (message.key, message.dead_letter_error) == (b"k", "OSError: bank is down")
        assert message.deaths[0][:3] == ("rejected", "orders", 0)
        assert (await (await client.queue("orders.payment.dead")).redrive()).moved == 1
        await until(lambda: len(calls) == 4)
    assert sorted(calls) == ["audit"] + ["payment"] * 3
    assert [each["backlog_records"] for each in await orders.subscriptions()] == [0, 0]
    assert {each.name for each in await client.list()} == {"orders", "orders.payment.dead", "orders.audit.dead"}


async def test_busy_worker_leaves_the_rest_to_a_second_worker(client):
    jobs, slow, fast = await client.queue("jobs"), plait.Worker(), plait.Worker()
    release, started, done = threading.Event(), [], []

    @slow.queue("jobs", concurrency=45)  # more than anyio's default thread limit
    def block(value):
        started.append(value)
        release.wait(HANG_S)

    fast.queue("jobs", concurrency=5)(done.append)
    await jobs.publish_many([b"%d" % number for number in range(60)])
    async with serving(slow, client):
        await until(lambda: len(started) == 45)
        async with serving(fast, client):
            await until(lambda: len(done) == 15)
        slow.stop()
        release.set()
    assert len(started) == 45
    assert (await jobs.backlog()).records == 0


async def test_lease_is_extended_during_a_long_handler_and_the_drain(client):
    jobs, app, calls = await client.queue("jobs", lease_ms=1_500), plait.Worker(), []

    @app.queue("jobs")
    async def handle(message: plait.Leased):
        app.stop()
        [first] = await jobs.pending()
        while not any(each.deadline_ms > first.deadline_ms for each in await jobs.pending()):  # noqa: ASYNC110
            await anyio.sleep(0.1)
        calls.append(message.deliveries)

    await jobs.publish(b"one")
    with anyio.fail_after(HANG_S):
        await app.serve(client)
    assert (calls, (await jobs.backlog()).records) == ([1], 0)


async def test_drain_timeout_requeues_without_using_an_attempt(client):
    jobs, app = await client.queue("jobs"), plait.Worker()

    @app.queue("jobs", max_attempts=1)
    async def handle(value):
        app.stop()
        await anyio.sleep_forever()

    await jobs.publish(b"one")
    with anyio.fail_after(HANG_S):
        await app.serve(client, drain_timeout_s=0.01)
        async with jobs.consume() as consumer:
            assert (await anext(consumer)).deliveries == 1


async def test_deleted_queue_is_created_again(client, caplog):
    caplog.set_level(logging.INFO, "plait.worker")
    app, done = plait.Worker(), []
    app.queue("jobs")(done.append)
    async with serving(app, client):
        await until(lambda: "is consuming" in caplog.text)
        await client.delete("jobs")
        await until(lambda: caplog.text.count("is consuming") >= 2)
        await (await client.queue("jobs", create=False)).publish(b"one")
        await until(lambda: done)


def test_cancelled_asyncio_task_in_a_handler_is_a_failure(plait_broker):
    app = plait.Worker()

    @app.queue("jobs", max_attempts=1)
    async def handle(value):
        future = asyncio.Future()
        future.cancel()
        await future

    async def main():
        async with plait_broker.connect() as client, serving(app, client):
            await (await client.queue("jobs")).publish(b"one")
            assert "CancelledError" in (await dead_letter(client, "jobs.dead")).dead_letter_error

    asyncio.run(main())


def sync_reject(message: plait.Leased):
    message.extend(60)
    message.reject(error="bad")


def sync_reject_soon(message: plait.blocking.Leased):
    message.reject_soon(error="bad")


def sync_nack(message: plait.blocking.Leased):
    message.nack()


def sync_invalid_nack(message: plait.blocking.Leased):
    message.nack(-1)


def sync_returns_generator(value):
    return generator(value)


async def forgets_reject(message: plait.Leased):
    message.reject(error="bad")


async def forgets_nack(message: plait.Leased):
    message.nack()


async def forgets_invalid_nack(message: plait.Leased):
    message.nack(-1)


async def fails(value):
    raise ValueError("bad")


async def returns_coroutine(value):
    return fails(value)


REFUSING = {
    sync_reject: "bad",
    sync_reject_soon: "bad",
    sync_nack: "No attempts left",
    sync_invalid_nack: "delay_s",
    sync_returns_generator: "returned a generator",
    forgets_reject: "bad",
    functools.wraps(forgets_reject, assigned=())(lambda message: forgets_reject(message)): "bad",
    forgets_nack: "No attempts left",
    forgets_invalid_nack: "delay_s",
    returns_coroutine: "ValueError: bad",
}


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_message_that_a_handler_refuses_or_skips_is_not_acked(plait_broker, backend):
    app = plait.Worker()
    for number, handler in enumerate(REFUSING):
        app.queue(f"q{number}", max_attempts=1)(handler)

    async def main():
        async with plait_broker.connect() as client, serving(app, client):
            for number, error in enumerate(REFUSING.values()):
                await (await client.queue(f"q{number}")).publish(b"one")
                assert error in (await dead_letter(client, f"q{number}.dead")).dead_letter_error
            with pytest.raises(plait.RequestFailed, match="bad"):
                await (await client.queue("q0")).request(b"one")

    anyio.run(main, backend=backend)


def generator(value):
    yield


def unresolved(value: Undefined): ...  # noqa: F821
def two_payloads(value, other): ...
def undecodable(value: threading.Event): ...
async def async_with_blocking(message: plait.blocking.Leased): ...
def sync_with_client(value, client: plait.Client): ...


@pytest.mark.parametrize(
    ("handler", "problem"),
    [
        (generator, "is a generator"),
        (unresolved, "Cannot resolve the annotation of 'value'"),
        (two_payloads, "second payload parameter, 'other'"),
        (undecodable, "cannot decode 'value'"),
        (async_with_blocking, "would block its event loop"),
        (sync_with_client, "cannot use plait.Client"),
    ],
)
async def test_unusable_handler_is_refused_at_startup(client, handler, problem):
    app = plait.Worker()
    app.queue("jobs")(handler)
    with pytest.raises(plait.SettingInvalid, match=problem):
        await app.serve(client)


async def test_mistakes_are_reported(client):
    app = plait.Worker()
    with pytest.raises(plait.SettingInvalid, match="no handlers"):
        await app.serve(client)
    for options in {"concurrency": 0}, {"max_attempts": 1.5}, {"backoff_s": -1}, {"backoff_max_s": "1"}:
        with pytest.raises(plait.SettingInvalid, match=next(iter(options))):
            app.queue("jobs", **options)
    with pytest.raises(plait.SettingInvalid, match="Expected a name"):
        app.queue(two_payloads)
    app.queue("events")(lambda value: None)
    with pytest.raises(plait.SettingInvalid, match="already has a handler"):
        app.queue("events")(lambda value: None)
    await client.topic("events")
    with pytest.raises(plait.WrongKind):
        await app.serve(client)


# Request/reply


async def test_concurrent_requests_share_one_reply_queue_that_is_deleted_on_close(plait_broker, client):
    app, results = plait.Worker(), {}

    @app.queue("squares", concurrency=10)
    async def square(job: Job) -> int:
        await anyio.sleep(0.001 * (job.number % 3))
        return job.number**2

    async def ask(queue, number):
        results[number] = (await queue.request(Job(number))).json()

    async def reply_queues():
        return [each.name for each in await client.list() if each.name.startswith("replies.")]

    async with serving(app, client):
        async with plait_broker.connect() as requester:
            queue = await requester.queue("squares")
            async with anyio.create_task_group() as tasks:
                for number in range(30):
                    tasks.start_soon(ask, queue, number)
            assert len(await reply_queues()) == 1
        while await reply_queues():  # noqa: ASYNC110
            await anyio.sleep(0.02)
    assert results == {number: number**2 for number in range(30)}
    with pytest.raises(plait.Closed):
        await queue.request(b"late")


async def test_final_failure_is_sent_as_the_reply(client):
    app, calls = plait.Worker(), []

    @app.queue("jobs", backoff_s=timedelta(hours=1))
    def handle(text: str):
        calls.append(text)
        return {"nothing": None, "object": object()}[text]

    async with serving(app, client):
        jobs = await client.queue("jobs")
        assert (await jobs.request("nothing")).value == b""
        with pytest.raises(plait.RequestFailed, match="KeyError: 'other'"):
            await jobs.request("other")  # a retry would come after the timeout
        with pytest.raises(plait.RequestFailed, match="cannot send the result"):
            await jobs.request("object")
        assert (await dead_letter(client, "jobs.dead")).value == b"other"
    assert calls == ["nothing", "other", "object"]


@pytest.mark.parametrize("prefetched", [False, True])
async def test_expired_request_is_not_handled(client, prefetched):
    jobs, app, calls, release = await client.queue("jobs", partitions=2), plait.Worker(), [], anyio.Event()

    @app.queue("jobs")
    async def handle(text: str):
        calls.append(text)
        await release.wait()

    await jobs.publish("slow", partition=0)
    key = next(key for key in (b"%d" % n for n in range(99)) if partition_for_key(key, 2) == prefetched)
    async with serving(app, client):
        await until(lambda: calls)
        with pytest.raises(plait.TimedOut, match="No reply from queue 'jobs'"):
            await jobs.request("expired", key=key, timeout_s=0.3)
        await anyio.sleep(0.3)  # the TTL starts later than the timeout
        release.set()
        await jobs.request("last", key=key)
    assert calls == ["slow", "last"]


async def test_replier_keeps_bounded_state_and_reports_a_missing_requester(client, monkeypatch):
    monkeypatch.setattr(replies, "TARGETS_MAX", 1)
    jobs = await client.queue("jobs")
    await client.queue("a"), await client.queue("b")
    await jobs.publish_many([plait.Message(b"", reply_to=name) for name in ("a", "b", "a", "gone", "")])
    async with jobs.consume() as consumer:
        assert [await jobs.reply(await anext(consumer), "hi") for _ in range(5)] == [True] * 3 + [False] * 2
    assert set(client._accumulators.by_name) == {"jobs", "a"}


def test_blocking_request_and_reply(plait_broker):
    with plait_broker.connect_blocking() as client:
        jobs = client.queue("jobs")

        def serve():
            with jobs.consume() as consumer:
                jobs.reply(next(consumer), {"ok": True})
                jobs.reply(next(consumer), error="no")

        thread = threading.Thread(target=serve)
        thread.start()
        assert jobs.request("one").json() == {"ok": True}
        with pytest.raises(plait.RequestFailed) as failed:
            jobs.request("two", timeout_s=timedelta(minutes=1))
        assert failed.value.details == {"error": "no"}
        thread.join()
        with pytest.raises(plait.SettingInvalid, match="timeout_s"):
            jobs.request("three", timeout_s=0)


def test_cancelling_serve_on_asyncio_requeues_without_using_an_attempt(plait_broker):
    app, started = plait.Worker(), []

    @app.queue("jobs", max_attempts=1)
    async def handle(text: str) -> str:
        started.append(text)
        await asyncio.sleep(0 if text == "ping" else HANG_S)
        return "pong"

    async def main():
        client = await plait.connect(plait_broker.address, namespace=plait_broker.namespace)  # never closed
        jobs, task = await client.queue("jobs"), asyncio.create_task(app.serve(client))
        assert (await jobs.request("ping")).text == "pong"
        await jobs.publish("slow")
        await until(lambda: "slow" in started)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        async with jobs.consume() as consumer:
            message = await asyncio.wait_for(anext(consumer), HANG_S)
            assert (message.text, message.deliveries) == ("slow", 1)

    asyncio.run(main())
