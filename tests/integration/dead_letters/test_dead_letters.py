"""Dead-letter cycles and targets that cannot accept dead letters."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import anyio
import pytest

import plait
from plait.pytest_plugin import PlaitBroker


async def ended(queue: plait.Queue, offset: int) -> str:
    """Wait until a message leaves its queue, and return the outcome."""
    with anyio.fail_after(20):
        while True:
            with suppress(plait.NotFound):
                state = (await queue.trace(0, offset)).state
                if state in ("moved", "dropped", "acked"):
                    return state
            await anyio.sleep(0.02)


@pytest.mark.parametrize("route", ["queue", "exchange", "subscription"])
async def test_dead_letter_leads_to_its_own_trace(plait_broker: PlaitBroker, route: str) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        source: Any
        if route == "subscription":
            orders: Any = await client.topic("orders", partitions=3)
            await orders.create_subscription("billing", dead_letter="dead")
            source = orders.shared_subscription("billing")
        elif route == "exchange":
            target: Any = {"dead_letter_exchange": "", "dead_letter_routing_key": "dead"}
            source = orders = await client.queue("orders", partitions=3, **target)
        else:
            source = orders = await client.queue("orders", partitions=3, dead_letter="dead")
        await orders.publish("bad", partition=2, headers={"plait.dead-letter.partition": "1"})
        (message,) = await source.receive()
        await message.reject()
        (letter,) = await dead.receive()
        (death,) = letter.deaths
        assert (death.partition, letter.headers["plait.dead-letter.partition"]) == (2, b"2")
        assert "given-up" in [event.what for event in (await source.trace(death.partition, death.offset)).events]


async def test_expiry_cycle_is_dropped_after_one_round(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        settings: dict[str, Any] = {"expired": "dead-letter", "message_ttl_ms": 1}
        first = await client.queue("first", dead_letter="second", **settings)
        second = await client.queue("second", dead_letter="first", **settings)
        await first.publish_many([b"one", b"two"])
        assert [await ended(first, 0), await ended(first, 1)] == ["moved", "moved"]
        assert [await ended(second, 0), await ended(second, 1)] == ["dropped", "dropped"]


async def test_dead_letter_queue_names_are_relative_to_the_namespace(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        work = await client.queue("work", dead_letter="failed")
        failed = await client.queue("failed", dead_letter="history")
        history = await client.topic("history")
        await work.publish(b"one")
        async with work.consume() as consumer:
            await (await anext(consumer)).reject()
        async with failed.consume() as consumer:
            message = await anext(consumer)
            [peeked] = await failed.peek()
            assert [message.deaths[0].queue, peeked.deaths[0].queue] == ["work", "work"]
            await message.reject()
        with anyio.fail_after(20):
            async with history.read() as reader:
                assert [death.queue for death in (await anext(reader)).deaths] == ["failed", "work"]


async def test_cycle_with_consumer_failures_is_not_dropped(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        work = await client.queue("work", dead_letter="later", max_deliveries=1)
        await client.queue("later", dead_letter="work", expired="dead-letter", message_ttl_ms=10)
        await work.publish(b"one")
        with anyio.fail_after(20):
            async with work.consume() as consumer:
                for round_ in range(4):
                    message = await anext(consumer)
                    assert [death.queue for death in message.deaths] == ["later", "work"] * round_
                    if round_ % 2:
                        await message.reject()
                    else:
                        await message.nack()


async def test_topic_waits_a_limited_time_for_blocked_dead_letters(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish_many([b"one", b"two"])
        async with topic.subscribe("strict", shared=True, dead_letter="nowhere") as consumer:
            await (await anext(consumer)).reject()
            await topic.change(retention_ms=1)
            with anyio.fail_after(20):
                while (await topic.describe()).details["partitions_detail"][0]["start"] < 2:  # noqa: ASYNC110
                    await anyio.sleep(0.02)
        (found,) = await topic.subscriptions()
        assert found["trimmed_records"] == 2


async def test_a_compacted_topic_takes_dead_letters_without_a_key_and_keeps_them(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        graves = await client.topic("graves", cleanup="compact")
        queue = await client.queue("orders", dead_letter="graves")
        await queue.publish_many([b"one", b"two"])
        async with queue.consume() as consumer:
            for _ in range(2):
                await (await anext(consumer)).reject()
        with anyio.fail_after(20):
            async with graves.read() as reader:
                assert sorted([(await anext(reader)).value, (await anext(reader)).value]) == [b"one", b"two"]
        with pytest.raises(plait.BatchInvalid, match="key"):
            await graves.publish(b"of a client")


async def test_large_and_small_batches_are_dead_lettered_together(plait_broker: PlaitBroker) -> None:
    """Published data must not crash the broker."""
    async with plait_broker.connect() as client:
        graves = await client.queue("graves")
        work = await client.queue("work", dead_letter="graves", overflow="dead-letter", max_backlog_records=100)
        async with work.producer(compression="gzip") as producer:
            await producer.send(b"x" * 200_000)
        for number in range(70):
            await work.publish(b"%d" % number)
        await work.publish_many([b"new"] * 100)
        with anyio.fail_after(20):
            while (await graves.backlog()).records < 71:  # noqa: ASYNC110
                await anyio.sleep(0.02)
