"""Queues through the SDK, against a real broker."""

from __future__ import annotations

import anyio
import pytest

import plait
from plait.client.publishing import accumulator
from plait.pytest_plugin import PlaitBroker
from tests.integration.sdk.queues_helpers import take
from tests.integration.virtual_time import in_virtual_time


async def test_ack_removes_the_message(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish(b"one", key=b"k", headers={"a": b"b"}, timestamp_ms=1234)
        async for message in queue.consume():
            assert (message.value, message.key, message.headers) == (b"one", b"k", {"a": b"b"})
            assert (message.partition, message.offset, message.timestamp_ms) == (0, 0, 1234)
            assert message.deliveries == 1
            await message.ack()
            break
        assert (await queue.backlog()).records == 0


async def test_thousands_of_messages_come_in_order_and_once(plait_broker: PlaitBroker) -> None:
    values = [b"%d" % number for number in range(5000)]
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish_many(values)
        assert (await queue.backlog()).records == 5000
        assert await take(queue, 5000) == values
        assert (await queue.backlog()).records == 0


async def test_consumers_share_the_messages(plait_broker: PlaitBroker) -> None:
    seen: list[bytes] = []
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish_many([b"%d" % number for number in range(300)])
        async with anyio.create_task_group() as tasks:

            async def work() -> None:
                async with (
                    plait_broker.connect() as own,
                    (await own.queue("orders")).consume(prefetch=10) as consumer,
                ):
                    async for message in consumer:
                        await message.ack()
                        seen.append(message.value)
                        if len(seen) == 300:
                            tasks.cancel_scope.cancel()

            for _ in range(3):
                tasks.start_soon(work)
    assert sorted(seen) == sorted(b"%d" % number for number in range(300))


async def test_nacked_message_is_requeued_in_place(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish_many([b"one", b"two"])
        async for message in queue.consume(prefetch=1):
            if message.deliveries == 1 and message.value == b"one":
                await message.nack()
                continue
            assert (message.value, message.deliveries) == (b"one", 2)
            await message.ack()
            break


async def test_closing_a_consumer_requeues_its_messages(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish_many([b"one", b"two"])
        async with queue.consume() as consumer:
            assert (await anext(consumer)).value == b"one"
        assert await take(queue, 2) == [b"one", b"two"]


async def test_closing_a_client_requeues_its_messages(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        async with plait_broker.connect() as other:
            assert (await anext((await other.queue("orders")).consume())).value == b"one"
        assert await take(queue, 1) == [b"one"]


@in_virtual_time
async def test_unextended_lease_expires(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        async with queue.consume(lease_s=0.05, auto_extend=False) as slow:
            late = await anext(slow)
            again = await anext(slow)  # the broker requeues and redelivers it
            assert (again.value, again.deliveries) == (b"one", 2)
            with pytest.raises(plait.LeaseLost):
                await late.ack()


@in_virtual_time
async def test_lease_can_be_extended_manually(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", lease_ms=200)
        await queue.publish_many([b"kept", b"left"])
        async with queue.consume(auto_extend=False) as consumer:
            kept, left = await anext(consumer), await anext(consumer)
            await kept.extend(60)
            assert (await anext(consumer)).value == b"left"
            with pytest.raises(plait.LeaseLost):
                await left.ack()
            with pytest.raises(plait.SettingInvalid, match="nothing was extended"):
                await kept.extend(13 * 3_600)
            await kept.ack()


async def test_settling_twice_gives_the_same_result(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish_many([b"one", b"two"])
        async with queue.consume() as consumer:
            one, two = await anext(consumer), await anext(consumer)
            with pytest.raises(plait.BadRequest, match="delay_s"):
                await one.nack(delay_s=-1)
            await one.ack()
            await one.ack()
            assert (await queue.backlog()).records == 1, "what was wrong has settled nothing"
            await queue.purge(leased=True)
            for _ in range(2):
                with pytest.raises(plait.LeaseLost):
                    await two.ack()


@in_virtual_time
async def test_publish_to_a_full_queue_raises(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect(deadline_s=0.5) as client:
        queue = await client.queue("orders", max_backlog_records=2)
        await queue.publish_many([b"one", b"two"])
        with pytest.raises(plait.Overloaded):
            await queue.publish(b"three")
        assert await take(queue, 2) == [b"one", b"two"]
        await queue.publish(b"four")


async def test_deleting_a_queue_ends_its_consumers(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        async with queue.consume() as consumer:
            await queue.publish(b"one")
            await (await anext(consumer)).ack()
            await queue.delete()
            with pytest.raises(plait.NotFound):
                await anext(consumer)
        with pytest.raises(plait.NotFound):
            await queue.publish(b"two")


async def test_running_consumer_receives_from_added_partitions(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", partitions=1)
        async with queue.consume(prefetch=4) as consumer:
            await queue.publish(b"before")
            message = await anext(consumer)
            await message.ack()
            await client.resize("orders", partitions=3)
            queue = await client.queue("orders", create=False)
            for partition in range(3):
                await queue.publish(b"%d" % partition, partition=partition)
            seen = []
            with anyio.fail_after(60):
                for _ in range(3):
                    message = await anext(consumer)
                    await message.ack()
                    seen.append((message.value, message.partition))
            assert sorted(seen) == [(b"0", 0), (b"1", 1), (b"2", 2)]
            assert (await queue.backlog()).records == 0
        await queue.publish(b"later", partition=2)
        assert await take(queue, 1) == [b"later"], "who has left has left the new partitions, too"


async def publish_everywhere(queue: plait.Queue, partitions: int) -> None:
    """Publish until each of so many partitions has got something."""
    seen: set[int] = set()
    with anyio.fail_after(20):
        while len(seen) < partitions:
            seen.add((await queue.publish(b"x")).partition)


async def test_existing_queue_handle_discovers_added_partitions(
    plait_broker: PlaitBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accumulator, "PARTITIONS_REFRESH_S", 0)
    async with plait_broker.connect() as client, plait_broker.connect() as other:
        queue = await client.queue("orders")
        async with queue.consume() as hangs, queue.consume(prefetch=0) as rescuer:
            await rescuer.start()
            await other.resize("orders", partitions=3)
            await (await other.queue("orders")).publish(b"2", partition=2)
            assert (await anext(hangs)).partition == 2
            assert [message.partition for message in await queue.peek()] == [2]
            assert [held.partition for held in await queue.pending()] == [2]
            assert await rescuer.claim(idle_s=0) == [(2, 0)]
        await publish_everywhere(queue, 3)
        await other.resize("orders", partitions=4)
        await publish_everywhere(queue, 4)


async def test_names_and_settings_are_checked(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        await client.queue("orders", lease_ms=5000)
        assert (await client.queue("orders")).settings["lease_ms"] == 5000
        with pytest.raises(plait.AlreadyExists):
            await client.queue("orders", lease_ms=6000)
        with pytest.raises(plait.WrongKind):
            await client.topic("orders")
        with pytest.raises(plait.NameInvalid):
            await client.queue("no\0nul")
        with pytest.raises(plait.SettingInvalid, match="lease_ms"):
            await client.queue("other", lease_sm=5000)
        with pytest.raises(plait.NotFound):
            await client.delete("nothing")


async def test_empty_name_is_rejected_in_a_namespace(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        with pytest.raises(plait.NameInvalid):
            await client.queue("", lease_ms=5_000)
        with pytest.raises(plait.NameInvalid):
            await (await client.topic("events")).subscribe("").start()
        assert [each.name for each in await client.list()] == ["events"]


async def test_namespaces_do_not_see_each_other(plait_broker: PlaitBroker) -> None:
    async with (
        plait_broker.connect() as client,
        plait.connect(plait_broker.address, namespace=f"{plait_broker.namespace}-other") as other,
    ):
        queue = await client.queue("orders")
        await (await other.queue("orders")).publish(b"theirs")
        assert (await queue.backlog()).records == 0
        assert [each.name for each in await client.list()] == ["orders"]
        await other.delete("orders")


async def test_number_beyond_64_bits_fails_only_its_request(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        async with queue.consume() as consumer:
            message = await anext(consumer)
            with pytest.raises(plait.BadRequest, match="64 bits"):
                await client.change_cluster_settings({"slow_host_ms": 10**20})
            await message.ack()
