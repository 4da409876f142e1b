"""Delivery options through the SDK: delay, TTL, priority, message groups and deduplication."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import anyio
import pytest

import plait
from plait.pytest_plugin import PlaitBroker
from tests.integration.brokers import NODES, Brokers
from tests.integration.sdk.queues_helpers import take
from tests.integration.virtual_time import in_virtual_time


async def test_delayed_message_is_delivered_when_due(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        soon = datetime.now(UTC) + timedelta(seconds=1)
        await queue.publish(b"in an hour", delay_s=3_600)
        await queue.publish(b"now")
        await queue.publish(b"soon", deliver_at=soon)
        assert await take(queue, 2) == [b"now", b"soon"]
        assert datetime.now(UTC) >= soon
        assert (await queue.backlog()).records == 1


@in_virtual_time
async def test_queue_default_delay_and_ttl_apply(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", delay_ms=500, message_ttl_ms=60_000)
        await queue.publish_many([b"later", plait.Message(b"now", delay_s=0), plait.Message(b"never", ttl_s=0)])
        assert await take(queue, 2) == [b"now", b"later"]
        with anyio.fail_after(60):
            while (await queue.backlog()).records:  # noqa: ASYNC110 - nothing would set an event
                await anyio.sleep(0.02)


async def test_expired_message_is_not_delivered_and_can_be_dead_lettered(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        queue = await client.queue("orders", dead_letter="dead", expired="dead-letter")
        await queue.publish(b"old", ttl_s=0.2, headers={"mine": b"1"})
        await queue.publish(b"good")
        async for message in dead.consume():
            assert (message.value, message.headers["mine"]) == (b"old", b"1")
            assert message.headers["plait.dead-letter.reason"] == b"expired"
            assert message.headers["plait.dead-letter.queue"].endswith(b"orders")
            assert message.delivery.ttl_ms is None
            await message.ack()
            break
        assert await take(queue, 1) == [b"good"]


async def test_priority_order_is_kept_after_requeue(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish_many([plait.Message(b"%d" % number, priority=number % 3) for number in range(6)])
        seen = []
        async with queue.consume(prefetch=1) as consumer:
            async for message in consumer:
                if message.value == b"2" and message.deliveries == 1:
                    await message.nack()
                    continue
                seen.append(message.value)
                await message.ack()
                if len(seen) == 6:
                    break
        assert seen == [b"2", b"5", b"1", b"4", b"0", b"3"]


async def test_batched_publishes_get_their_own_offsets(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        offsets: dict[bytes, int] = {}

        async def publish(number: int) -> None:
            value = b"%d" % number
            offsets[value] = (await queue.publish(value, priority=number * 7 % 10)).offset

        async with anyio.create_task_group() as group:
            for number in range(30):
                group.start_soon(publish, number)
        assert {message.value: message.offset for message in await queue.peek()} == offsets
        assert sorted(offsets.values()) == list(range(30))


async def test_transaction_messages_of_equal_priority_are_contiguous(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        async with client.transaction("worker") as transaction:
            for number in range(4):
                await transaction.publish(queue, b"%d" % number, priority=number % 2)
        assert [message.value for message in await queue.peek()] == [b"0", b"2", b"1", b"3"]


async def test_message_group_is_delivered_one_at_a_time_in_order(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        names = [(group, number) for number in range(3) for group in (b"a", b"b")]
        await queue.publish_many(
            [plait.Message(b"%s%d" % (group, number), group=group.decode()) for group, number in names]
        )
        await queue.publish(b"alone")
        out: dict[str, bytes] = {}
        seen = []
        async with queue.consume(prefetch=10) as consumer:
            async for message in consumer:
                group = message.delivery.group
                assert group not in out
                if group:
                    out[group] = message.value
                seen.append(message)
                if len(seen) == 3:
                    break
            assert sorted(each.value for each in seen) == [b"a0", b"alone", b"b0"]
            first = next(each for each in seen if each.value == b"a0")
            await first.nack()
            again = await anext(consumer)
            assert (again.value, again.deliveries) == (b"a0", 2)
            await again.ack()
            assert (await anext(consumer)).value == b"a1"


@in_virtual_time
async def test_a_deduplication_id_is_delivered_once_within_its_window(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", dedup_window_ms=500)
        for value in (b"first", b"again"):
            await queue.publish(value, dedup_id="payment 7")
        await queue.publish(b"other", dedup_id="payment 8")
        assert await take(queue, 2) == [b"first", b"other"]
        assert (await queue.backlog()).records == 0
        await anyio.sleep(0.6)
        await queue.publish(b"much later", dedup_id="payment 7")
        assert await take(queue, 1) == [b"much later"]


async def test_message_groups_and_deduplication_work_across_partitions(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        await client.queue("dead")
        queue = await client.queue("orders", partitions=4, dead_letter="dead")
        places = [(await queue.publish(b"%d" % n, group="account-7")).partition for n in range(4)]
        async with queue.producer() as producer:
            await producer.send(b"4", group="account-7")
        async with client.transaction("worker") as transaction:
            await transaction.publish(queue, b"5", group="account-7")
        async with queue.consume(prefetch=40) as consumer:
            for number in range(6):
                message = await anext(consumer)
                places.append(message.partition)
                assert message.value == b"%d" % number
                await (message.reject() if number == 5 else message.ack())
            while (await (await client.queue("dead")).redrive()).moved == 0:
                pass
            message = await anext(consumer)
            assert (message.value, message.deliveries) == (b"5", 1)
            await message.ack()
        assert {*places, message.partition} == {places[0]}
        for _ in range(8):
            await queue.publish(b"pay 10", dedup_id="payment-4711")
        assert (await queue.backlog()).records == 1


async def test_message_is_dead_lettered_at_max_deliveries(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        queue = await client.queue("orders", max_deliveries=2, dead_letter="dead")
        await queue.publish(b"bad")
        deliveries = []
        async with queue.consume() as consumer:
            async for message in consumer:
                deliveries.append(message.deliveries)
                await message.nack()
                if len(deliveries) == 2:
                    break
        assert deliveries == [1, 2]
        async for message in dead.consume():
            assert message.headers["plait.dead-letter.reason"] == b"max-deliveries"
            assert message.headers["plait.dead-letter.deliveries"] == b"2"
            await message.ack()
            break
        assert (await queue.backlog()).records == 0


async def test_delayed_nack_and_reject(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        queue = await client.queue("orders", dead_letter="dead")
        await queue.publish_many([b"later", b"bad"])
        seen = []
        async with queue.consume() as consumer:
            async for message in consumer:
                seen.append((message.value, message.deliveries))
                if message.value == b"bad":
                    await message.reject()
                elif message.deliveries == 1:
                    await message.nack(delay_s=0.3)
                else:
                    await message.ack()
                    break
        assert seen == [(b"later", 1), (b"bad", 1), (b"later", 2)]
        async for message in dead.consume():
            assert message.headers["plait.dead-letter.reason"] == b"rejected"
            await message.ack()
            break


async def test_invalid_delivery_options_are_rejected(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        with pytest.raises(plait.BadRequest, match="priority"):
            await queue.publish(b"x", priority=10)
        with pytest.raises(plait.BadRequest, match=r"plait\.ttl.*\n.*message at index 1"):
            await queue.publish_many([b"good", plait.Message(b"bad", headers={"plait.ttl": b"soon"})])
        with pytest.raises(TypeError, match="delay_ms"):
            await queue.publish(b"x", delay_ms=5)  # type: ignore[call-arg]  # a typing error is what this is about
        with pytest.raises(plait.SettingInvalid, match="dead_letter"):
            await client.queue("letters", expired="dead-letter")
        assert (await queue.backlog()).records == 0


async def test_request_reply(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        questions, answers = await client.queue("questions"), await client.queue("answers")
        await questions.publish(b"2 + 2", correlation_id="q-1", reply_to="answers")
        async for message in questions.consume():
            reply = await client.queue(message.reply_to)
            await reply.publish(b"4", correlation_id=message.correlation_id)
            await message.ack()
            break
        async for message in answers.consume():
            assert (message.value, message.correlation_id) == (b"4", "q-1")
            await message.ack()
            break


def test_blocking_client_supports_delivery_options(plait_broker: PlaitBroker) -> None:
    with plait_broker.connect_blocking() as client:
        client.queue("dead")
        queue = client.queue("orders", dead_letter="dead")
        with queue.producer() as producer:
            producer.send(b"low", priority=1)
            producer.send(b"high", priority=9)
        queue.publish(b"later", delay_s=0.2)
        seen = []
        for message in queue.consume(prefetch=1):
            seen.append(message.value)
            if message.value == b"low":
                message.reject()
            else:
                message.ack()
            if len(seen) == 3:
                break
        assert seen == [b"high", b"low", b"later"]


@pytest.mark.verify
async def test_delivery_options_survive_failover(tmp_path: Path) -> None:
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)
        async with plait.connect(brokers.addresses) as client:
            queue = await client.queue("orders", lease_ms=60_000)
            await queue.publish_many(
                [
                    plait.Message(b"in an hour", delay_s=3_600),
                    plait.Message(b"old", ttl_s=0.1),
                    plait.Message(b"low"),
                    plait.Message(b"later", delay_s=4),
                    plait.Message(b"a0", group="a", priority=5),
                    plait.Message(b"a1", group="a", priority=5),
                    plait.Message(b"high", priority=9),
                    plait.Message(b"high", priority=9, dedup_id="once"),
                ]
            )
            leader = (await client.describe("orders")).details["partitions_detail"][0]["leader"]
            brokers.kill(leader)
            await queue.publish(b"twice", dedup_id="once")
            while (await queue.backlog()).records > 7:
                pass  # a new leader may be there before "old" has expired
            seen = []
            async with queue.consume(prefetch=1) as consumer:
                async for message in consumer:
                    seen.append(message.value)
                    await message.ack()
                    if len(seen) == 6:
                        break
            assert seen == [b"high", b"high", b"a0", b"a1", b"low", b"later"]
            assert (await queue.backlog()).records == 1
    finally:
        brokers.kill_all()


async def test_an_ack_unblocks_its_group_before_a_lower_priority_takes_the_credit(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        queue, seen = await client.queue("orders"), []
        urgent = [plait.Message(b"a%d" % number, group="a", priority=5) for number in range(5)]
        await queue.publish_many([plait.Message(b"low"), *urgent])
        async with queue.consume(prefetch=1) as consumer:
            while len(seen) < 6:
                seen.append((message := await anext(consumer)).value)
                await message.ack()
        assert seen == [b"a0", b"a1", b"a2", b"a3", b"a4", b"low"]
