"""Clients that outlive a block: closing, event loops, threads and process exit."""

from __future__ import annotations

import asyncio
import gc
import signal
import socket
import threading
from datetime import timedelta

import pytest
import trio

import plait
import plait.blocking


def test_awaited_client_is_closed_by_another_task(plait_broker):
    async def main():
        client = await plait_broker.connect(deadline_s=timedelta(seconds=30))
        queue, topic = await client.queue("orders"), await client.topic("events")
        await queue.publish(b"one")
        consumer, reader, producer = queue.consume(), topic.read(), (await client.queue("log")).producer()
        message = await anext(consumer)
        await reader.start()
        waiting = [asyncio.ensure_future(anext(each)) for each in (consumer, reader)]
        transaction = await client.transaction("t").__aenter__()
        await producer.send(b"buffered")
        await asyncio.gather(client.close(), client.aclose())
        for use in [
            *waiting,
            client.list(),
            queue.publish(b"two"),
            queue.backlog(),
            message.ack(),
            message.extend(5),
            consumer.flush(),
            anext(queue.consume()),
            anext(topic.subscribe("g", group=True)),
            producer.send(b"late"),
            producer.flush(),
            queue.producer().send(b"late"),
            transaction.publish(queue, b"late"),
            transaction.commit(),
        ]:
            with pytest.raises(plait.Closed):
                await use
        await producer.aclose()
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(main())
    assert backlog(plait_broker, "log") == 1


def test_end_of_the_loop_flushes_and_closes_the_client(plait_broker):
    async def main():
        queue = await (await plait_broker.connect()).queue("orders")
        await queue.producer(linger_ms=60_000).send(b"buffered")
        return queue

    queue = asyncio.run(main())
    assert backlog(plait_broker, "orders") == 1
    with pytest.raises(plait.Closed, match="event loop ended"):
        asyncio.run(queue.publish(b"late"))


def test_another_event_loop_can_close_a_client_but_not_use_it(plait_broker):
    async def elsewhere(client, queue):
        for use in (client.list(), queue.publish(b"one"), anext(queue.consume())):
            with pytest.raises(RuntimeError, match="another event loop"):
                await use
        await client.close()

    async def main():
        client = await plait_broker.connect()
        await asyncio.to_thread(asyncio.run, elsewhere(client, await client.queue("orders")))
        with pytest.raises(plait.Closed):
            await client.list()

    asyncio.run(main())


def test_trio_client_runs_in_a_nursery(plait_broker):
    async def main():
        with pytest.raises(RuntimeError, match=r"nursery\.start"):
            await plait_broker.connect()
        async with trio.open_nursery() as nursery:
            client = await nursery.start(plait_broker.connect().run)
            await (await client.queue("orders")).publish(b"one")
            nursery.start_soon(client.close)

    trio.run(main)
    assert backlog(plait_broker, "orders") == 1


def test_blocking_client_is_closed_by_another_thread(plait_broker):
    client = plait.blocking.connect(f"plait://{plait_broker.address}", namespace=plait_broker.namespace)
    queue, topic = client.queue("orders"), client.topic("events")
    queue.publish(b"one")
    topic.publish_many([b"one", b"two"])
    consumer, reader, producer = queue.consume(), topic.read(), client.queue("log").producer(linger_ms=60_000)
    message, _ = next(consumer), next(reader)
    transaction = client.transaction("t").__enter__()
    producer.send(b"buffered")
    closer = threading.Timer(0.02, client.close)
    closer.start()
    with pytest.raises(plait.Closed):
        next(consumer)
    closer.join()
    for use in [
        client.list,
        queue.consume,
        message.ack,
        message.ack_soon,
        reader.__next__,
        producer.flush,
        lambda: producer.send(b"late"),
        lambda: transaction.__exit__(None, None, None),
    ]:
        with pytest.raises(plait.Closed):
            use()
    for each in (producer, consumer, reader, client):
        each.close()
    assert backlog(plait_broker, "log") == 1


def test_blocking_connect_object_connects_when_entered_and_can_be_reused(plait_broker, unused_address):
    unreachable = plait.blocking.connect(unused_address, connect_timeout_s=0.05)
    with pytest.raises(plait.Unavailable), unreachable:
        pytest.fail("entered")
    early = plait_broker.connect_blocking()
    for offset in range(2):
        with early as client:
            assert client.queue("orders").publish(b"one").offset == offset


def test_dropped_blocking_client_flushes_and_ends_its_thread(plait_broker):
    before = set(threading.enumerate())
    producer = plait_broker.connect_blocking().queue("orders").producer(linger_ms=60_000)
    (thread,) = (each for each in set(threading.enumerate()) - before if each.name == "plait client")
    producer.send(b"buffered")
    del producer
    gc.collect()
    thread.join(60)
    assert not thread.is_alive()
    assert backlog(plait_broker, "orders") == 1


def test_ctrl_c_interrupts_a_blocking_call_and_loses_no_message(plait_broker):
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with plait_broker.connect_blocking() as client:
            queue, topic = client.queue("orders"), client.topic("events")
            for destination, source in ((queue, queue.consume()), (topic, topic.subscribe("billing"))):
                source.start()
                with pytest.raises(KeyboardInterrupt):  # noqa: PT012
                    threading.Timer(0.05, signal.pthread_kill, [threading.get_ident(), signal.SIGINT]).start()
                    next(source)
                destination.publish(b"one")
                assert next(source).value == b"one"
    finally:
        signal.signal(signal.SIGINT, previous)


def test_blocking_producer_encodes_values_before_it_returns(plait_broker):
    with plait_broker.connect_blocking() as client:
        queue, order, headers = client.queue("orders"), {"id": 1}, {"trace": "a"}
        with queue.producer(linger_ms=timedelta(milliseconds=1)) as producer:
            producer.send(order, "key", headers, ttl_s=timedelta(hours=1))
            order["id"], headers["trace"] = 2, "b"
        with client.transaction("t") as transaction:
            transaction.publish(queue, order, key="key", ttl_s=timedelta(hours=1))
        consumer = queue.consume()
        first, second = next(consumer), next(consumer)
        assert (first.json(), first.key, first.headers["trace"]) == ({"id": 1}, b"key", b"a")
        assert (second.json(), first.content_type) == ({"id": 2}, "application/json")


@pytest.fixture
def unused_address():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def backlog(broker, name):
    with broker.connect_blocking() as client:
        return client.queue(name).backlog().records
