"""Stopping consumers and readers, and the idle timeout."""

from __future__ import annotations

import signal
import threading
from datetime import timedelta

import anyio
import pytest

import plait

VALUES = [b"%d" % number for number in range(10)]


@pytest.mark.parametrize("shared", [False, True])
async def test_stop_requeues_prefetched_messages_uncounted_and_keeps_the_current_one(plait_broker, shared):
    async with plait_broker.connect() as client:
        source = await (client.topic if shared else client.queue)("orders")
        consume = (lambda: source.subscribe("billing", shared=True)) if shared else source.consume
        await source.publish_many(VALUES)
        async with consume() as consumer:
            current = await anext(consumer)
            await anyio.to_thread.run_sync(consumer.stop)
            async with consume() as successor:
                rest = [await anext(successor) for _ in VALUES[1:]]
                assert sorted((each.value, each.deliveries) for each in rest) == [(each, 1) for each in VALUES[1:]]
            assert await anext(consumer, None) is None
            await current.ack()


async def test_stop_wakes_a_waiting_consumer_and_reader(plait_broker):
    async with plait_broker.connect() as client:
        for source in ((await client.queue("orders")).consume(), (await client.topic("events")).read()):
            async with source:
                threading.Timer(0.02, source.stop).start()
                assert [message async for message in source] == []


@pytest.mark.parametrize("group", [False, True])
async def test_stopped_subscription_commits_only_what_it_yielded(plait_broker, group):
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish_many(VALUES)
        subscription = topic.subscribe("billing", group=group)
        async for message in subscription:
            if message.offset == 3:
                subscription.stop()
        assert (await anext(topic.subscribe("billing"))).offset == 4


async def test_idle_timeout_ends_iteration(plait_broker):
    async with plait_broker.connect() as client:
        queue, topic = await client.queue("orders"), await client.topic("events")
        idle = timedelta(milliseconds=50)
        assert [each async for each in queue.consume(idle_timeout_s=idle)] == []
        assert [each async for each in topic.subscribe("billing", shared=True, idle_timeout_s=idle)] == []
        with pytest.raises(plait.SettingInvalid, match="idle_timeout_s"):
            queue.consume(idle_timeout_s=0)


def test_signal_handler_stops_blocking_iteration(plait_broker):
    with plait_broker.connect_blocking() as client:
        queue, topic = client.queue("orders"), client.topic("events")
        queue.publish_many(VALUES)
        topic.publish_many(VALUES)
        for source in (queue.consume(), topic.subscribe("billing")):
            previous = signal.signal(signal.SIGUSR1, lambda *_, source=source: source.stop())
            try:
                assert [(each.value, signal.raise_signal(signal.SIGUSR1)) for each in source] == [(b"0", None)]
            finally:
                signal.signal(signal.SIGUSR1, previous)
        assert next(topic.subscribe("billing")).offset == 1
