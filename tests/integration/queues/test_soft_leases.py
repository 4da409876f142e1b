"""Queues with soft leases through the SDK, including leader failure."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

import plait
from plait.pytest_plugin import PlaitBroker
from tests.integration.brokers import NODES, Brokers
from tests.integration.sdk.queues_helpers import take

MESSAGES = 200


async def test_soft_leases_support_normal_queue_operations(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        queue = await client.queue("clicks", leases="soft", max_deliveries=2, dead_letter="dead")
        assert queue.settings["leases"] == "soft"
        async with queue.consume() as consumer:
            for number in range(5):
                await queue.publish(b"%d" % number)
            held = [await anext(consumer) for _ in range(5)]
            assert [message.deliveries for message in held] == [1] * 5
            assert sum(each.count for each in await queue.pending()) == 5
            assert await queue.purge() == 0
            await held[0].ack()
            await held[1].nack()
            again = await anext(consumer)
            assert (again.value, again.deliveries) == (b"1", 2)
            await again.nack()
            await held[2].reject()
        assert sorted(await take(dead, 2)) == [b"1", b"2"]
        assert await take(queue, 2) == [b"3", b"4"], "their consumer is gone, and they are back at once"
        assert (await queue.backlog()).records == 0


async def test_messages_on_soft_leases_are_acknowledged_in_transactions_and_claimed(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        queue, results = await client.queue("clicks", leases="soft"), await client.queue("results")
        async with queue.consume() as slow, queue.consume(prefetch=0) as rescuer:
            for value in (b"one", b"two"):
                await queue.publish(value)
            one, two = await anext(slow), await anext(slow)
            async with client.transaction("clicks-1") as transaction:
                await transaction.publish(results, one.value)
                await transaction.ack(one)
            await rescuer.start()
            assert len(await rescuer.claim(idle_s=0)) == 1
            assert (await anext(rescuer)).value == two.value
        assert await take(results, 1) == [b"one"]


@pytest.mark.verify
async def test_nothing_is_lost_when_the_leader_of_soft_leases_is_killed(tmp_path: Path) -> None:
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)
        async with plait.connect(brokers.addresses) as client:
            queue = await client.queue("orders", leases="soft", replicas=3)
            leader = await brokers.leader()
            acked: list[bytes] = []
            doubtful: dict[bytes, None] = {}
            published = anyio.Event()

            async def consume() -> None:
                async with queue.consume(prefetch=50) as consumer:
                    while True:
                        with anyio.move_on_after(1) as quiet:
                            message = await anext(consumer)
                        if not quiet.cancelled_caught:
                            try:
                                await message.ack()
                                acked.append(message.value)
                            except plait.LeaseLost:
                                pass  # it was or will be redelivered
                            except plait.PlaitError:
                                doubtful[message.value] = None
                        elif published.is_set() and not (await queue.backlog()).records:
                            return

            with anyio.fail_after(90):
                async with anyio.create_task_group() as tasks:
                    for _ in range(3):
                        tasks.start_soon(consume)
                    for number in range(MESSAGES):
                        await queue.publish(b"%d" % number)
                        if number == MESSAGES // 2:
                            brokers.kill(leader)
                    published.set()
            assert len(acked) == len(set(acked)), "nobody was told that it is acknowledged and another one, too"
            assert {b"%d" % number for number in range(MESSAGES)} == {*acked, *doubtful}
    finally:
        brokers.kill_all()
