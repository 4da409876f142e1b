"""Pull receive through the SDK, against one node in virtual time."""

from __future__ import annotations

import anyio
import pytest

import plait
from tests.integration.virtual_time import in_virtual_time

partitioned = pytest.mark.parametrize("partitions", [1, 3])


def values(messages):
    return [message.value for message in messages]


@partitioned
@pytest.mark.parametrize("leases", ["durable", "soft"])
@in_virtual_time
async def test_leases_outlive_the_client_and_are_settled_by_receipt(plait_broker, partitions, leases):
    async with plait_broker.connect() as client:
        await client.queue("dead")
        queue = await client.queue("jobs", partitions=partitions, leases=leases, dead_letter="dead")
        for number in range(9):
            await queue.publish(b"%d" % number, key=b"%d" % number)
        first = await queue.receive(max_messages=7)
        assert len(first) == 7 == (await queue.backlog()).leased
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs")
        assert len(await queue.receive(wait_s=0, lease_s=600)) == 2
        assert await queue.receive(wait_s=1) == []
        for _ in range(2):  # as after a lost response
            await queue.ack(first[0].receipt)
            await queue.nack(first[1].receipt, 3)
            await queue.reject(first[2].receipt, error="no stock")
            await queue.extend(first[3].receipt, 600)
        with pytest.raises(plait.LeaseLost):
            await queue.ack(first[1].receipt)
        assert await queue.receive(wait_s=2) == []
        (again,) = await queue.receive(lease_s=600)
        assert (again.value, again.deliveries) == (first[1].value, 2)
        (dead,) = await (await client.queue("dead")).receive()
        assert (dead.value, dead.dead_letter_error) == (first[2].value, "no stock")
        await anyio.sleep(40)
        with pytest.raises(plait.LeaseLost):
            await queue.ack(first[4].receipt)
        expired = []
        while suspects := await queue.receive(wait_s=1):  # isolated, because one of them may be poison
            expired += suspects
            for message in suspects:
                await message.ack()
        assert sorted(values(expired)) == sorted(values(first[4:]))


@partitioned
@in_virtual_time
async def test_long_polls_wake_at_once_and_share_the_messages(plait_broker, partitions):
    async with plait_broker.connect() as client:
        queue, got = await client.queue("jobs", partitions=partitions), []

        async def receive():
            got.extend(values(await queue.receive(max_messages=1, wait_s=300, lease_s=600)))

        async with anyio.create_task_group() as tasks:
            for _ in range(4):
                tasks.start_soon(receive)
            await anyio.sleep(70)  # longer than the broker's limit for one wait
            for number in range(4):
                await queue.publish(b"%d" % number)
                await anyio.sleep(0.09)
                assert got == [b"%d" % each for each in range(number + 1)]


@partitioned
@pytest.mark.parametrize("leave", ["cancel", "close"])
@in_virtual_time
async def test_caller_that_left_takes_nothing(plait_broker, partitions, leave):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=partitions)

        async def receive(source):
            with pytest.raises(plait.PlaitError):
                await source.receive()

        async with anyio.create_task_group() as tasks:
            async with plait_broker.connect() as other:
                tasks.start_soon(receive, queue if leave == "cancel" else await other.queue("jobs"))
                await anyio.sleep(1)
            if leave == "cancel":
                tasks.cancel_scope.cancel()
        await anyio.sleep(0.1)
        await queue.publish(b"job")
        assert [each.deliveries for each in await queue.receive(wait_s=0)] == [1]


@partitioned
@in_virtual_time
async def test_cancel_at_any_moment_requeues_without_counting(plait_broker, partitions):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=partitions)
        for step in range(30):
            for key in (b"a", b"b", b"c"):
                await queue.publish(b"job", key=key)
            got = []
            with anyio.move_on_after(0.00005 * 1.3**step):
                got = await queue.receive()
            await anyio.sleep(1)
            got += await queue.receive(wait_s=0)
            assert [each.deliveries for each in got] == [1, 1, 1]
            for message in got:
                await message.ack()


@partitioned
@in_virtual_time
async def test_poison_message_is_isolated_and_dead_lettered(plait_broker, partitions):
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        queue = await client.queue("jobs", partitions=partitions, max_deliveries=1, dead_letter="dead")
        jobs, done = [b"a", b"b", b"poison", b"c", b"d"], []
        for job in jobs:
            await queue.publish(job, key=job)
        while messages := await queue.receive(lease_s=1, wait_s=5):
            for message in messages if b"poison" not in values(messages) else ():
                await message.ack()
                done.append(message.value)
        assert sorted(done) == [b"a", b"b", b"c", b"d"]
        assert values(await dead.receive()) == [b"poison"]


@partitioned
@in_virtual_time
async def test_receive_obeys_pause_rate_limit_and_exclusive_consumers(plait_broker, partitions):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=partitions, paused=True, max_deliver_records_per_s=2)
        await queue.publish_many([plait.Message(b"job", key=b"k")] * 20)
        assert await queue.receive(wait_s=2) == []
        await queue.resume()
        started_s, count = anyio.current_time(), 0
        while count < 20:
            for message in await queue.receive():
                await message.ack()
                count += 1
        assert 8 < anyio.current_time() - started_s < 12
        async with queue.consume(exclusive=True):
            await anyio.sleep(1)
            with pytest.raises(plait.InUse):
                await queue.receive()
        await queue.change(single_active_consumer=True)
        with pytest.raises(plait.BadRequest, match="single active consumer"):
            await queue.receive()


@in_virtual_time
async def test_receive_obeys_priorities_and_message_groups(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs")
        await queue.publish(b"first", group="g")
        await queue.publish(b"second", group="g")
        await queue.publish(b"urgent", priority=9)
        urgent, first = await queue.receive()
        assert values([urgent, first]) == [b"urgent", b"first"]
        assert await queue.receive(wait_s=1) == []
        await first.ack()
        assert values(await queue.receive()) == [b"second"]


@partitioned
@in_virtual_time
async def test_receiving_keeps_a_queue_from_expiring(plait_broker, partitions):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=partitions, expires_ms=4_000)
        assert await queue.receive(wait_s=15) == []
        for _ in range(4):
            await anyio.sleep(3)
            assert await queue.receive(wait_s=0) == []
        await anyio.sleep(6)
        with pytest.raises(plait.NotFound):
            await queue.receive()


@in_virtual_time
async def test_response_is_bounded_in_bytes(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs")
        await queue.publish_many([bytes(400_000)] * 5 + [b"small"] * 2_000)
        assert len(await queue.receive(max_messages=100)) == 3
        await anyio.sleep(1)
        rest = await queue.receive(max_messages=10_000)
        assert [(each.offset, each.deliveries) for each in rest] == [(offset, 1) for offset in range(3, 503)]


@partitioned
@in_virtual_time
async def test_shared_subscriptions_receive_independently(plait_broker, partitions):
    async with plait_broker.connect() as client:
        topic = await client.topic("events", partitions=partitions)
        await topic.create_subscription("all")
        await topic.create_subscription("some", filter=plait.Filter(pattern="b"))
        for key in (b"a", b"b"):
            await topic.publish(key, key=key)
        everything, some = topic.shared_subscription("all"), topic.shared_subscription("some")
        (message,) = await some.receive(wait_s=0)
        assert message.value == b"b"
        assert sorted(values(await everything.receive(wait_s=0))) == [b"a", b"b"]
        with pytest.raises(plait.BadRequest, match="from the subscription 'some'"):
            await everything.ack(message.receipt)
        await some.ack(message.receipt)
        with pytest.raises(plait.NotFound):
            await topic.shared_subscription("missing").receive()


@in_virtual_time
async def test_bad_receipts_and_arguments_settle_nothing(plait_broker):
    async with plait_broker.connect() as client:
        queue, other = await client.queue("jobs"), await client.queue("other")
        await queue.publish(b"old")
        (old,) = await queue.receive()
        for receipt in ("", "receipt", "é", old.receipt[:-4], "W10", None, old):
            with pytest.raises(plait.BadRequest, match="is not a receipt"):
                await queue.ack(receipt)
        for arguments in ({"max_messages": 0}, {"wait_s": -1}, {"lease_s": 0}, {"wait_s": float("nan")}):
            with pytest.raises((plait.SettingInvalid, plait.BadRequest)):
                await queue.receive(**arguments)
        await queue.delete()
        queue = await client.queue("jobs")
        await queue.publish(b"new")
        await queue.receive()
        for wrong in (queue, other):
            with pytest.raises(plait.BadRequest, match="the receipt is not from"):
                await wrong.ack(old.receipt)
        assert (await queue.backlog()).leased == 1


@in_virtual_time
async def test_received_messages_are_acknowledged_in_transactions(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs")
        await queue.publish(b"job")
        async with client.transaction("worker") as transaction:
            await transaction.ack(*await queue.receive())
            await transaction.abort()
        async with client.transaction("worker") as transaction:
            await transaction.ack(*await queue.receive(wait_s=1))
        await anyio.sleep(1)
        assert (await queue.backlog()).records == 0
