"""Transaction atomicity through the SDK, including node failures."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import anyio
import pytest

import plait
import plait.blocking
from plait.pytest_plugin import PlaitBroker
from plait.wire.native.responses import ProducerCreated
from tests.integration.brokers import NODES, Brokers
from tests.integration.sdk.queues_helpers import take
from tests.integration.virtual_time import in_virtual_time


async def values_of(topic: plait.Topic) -> list[bytes]:
    """Return all of a topic's values, in any order."""
    return sorted([message.value async for message in topic.read(to_end=True)])


async def waiting(queue: plait.Queue, at_least: int = 0) -> list[bytes]:
    """The first `at_least` messages and any that follow promptly. All are returned to the queue."""
    async with queue.consume() as consumer:
        with anyio.fail_after(60):
            values = [(await anext(consumer)).value for _ in range(at_least)]
        with anyio.move_on_after(0.3):
            async for message in consumer:
                values.append(message.value)
    return sorted(values)


async def test_publishes_to_many_destinations_are_visible_only_after_commit(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        topic, queue = await client.topic("invoices", partitions=3), await client.queue("mails")
        async with client.transaction("worker-1") as transaction:
            for number in range(20):
                await transaction.publish(topic, b"%02d" % number, key=b"%d" % number)
            await transaction.publish(queue, b"mail")
            await transaction.publish(queue, b"urgent", priority=5)
            assert await values_of(topic) == []
            assert await waiting(queue) == []
        assert await values_of(topic) == [b"%02d" % number for number in range(20)]
        assert await take(queue, 2) == [b"urgent", b"mail"]


async def test_commit_joins_the_partitions_of_a_cancelled_join(plait_broker):
    async with plait_broker.connect() as client:
        topic = await client.topic("invoices")
        with anyio.fail_after(60):
            async with client.transaction("worker-1") as transaction:
                await transaction.publish(topic, b"kept")
                with anyio.CancelScope() as scope:
                    scope.cancel()
                    await transaction._join()  # as `publish` does once a batch is full
                assert scope.cancelled_caught
        assert await values_of(topic) == [b"kept"]


async def test_late_begin_fences_no_later_transaction_of_its_client(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client, plait_broker.connect() as replaced:
        topic, transaction = await client.topic("invoices"), client.transaction("worker-1")
        late = transaction._begin_request()
        async with transaction:
            await transaction.publish(topic, b"kept")
            with pytest.raises(plait.ProducerFenced):
                await replaced._connection.request(lambda: late, ProducerCreated)
        assert await values_of(topic) == [b"kept"]


async def test_aborted_publishes_are_invisible(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic, queue = await client.topic("invoices"), await client.queue("mails")
        with suppress(ZeroDivisionError):
            async with client.transaction("worker-1") as transaction:
                await transaction.publish(topic, b"x" * 300_000)  # more than a batch: it is stored before the end
                await transaction.publish(topic, b"never")
                await transaction.publish(queue, b"never")
                _ = 1 // 0
        await topic.publish(b"later")
        await queue.publish(b"later")
        assert await values_of(topic) == [b"later"]
        assert await waiting(queue, 1) == [b"later"]
        assert (await queue.backlog()).records == 1


async def test_aborted_records_do_not_count_as_lag(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("invoices")
        await topic.publish(b"one")
        async with topic.subscribe("billing") as subscription:
            assert (await anext(subscription)).value == b"one"
            async with client.transaction("worker-1") as transaction:
                await transaction.publish(topic, b"x" * 300_000)
                await transaction.publish(topic, b"never")
                await transaction.abort()
            with anyio.fail_after(20):
                while any((await subscription.lag()).values()):
                    with anyio.move_on_after(0.1):
                        await anext(subscription)


@in_virtual_time
async def test_readers_wait_for_a_transaction_no_longer_than_its_time_limit(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("invoices")
        transaction = await client.transaction("worker-1", timeout_s=1).__aenter__()
        await transaction.publish(topic, b"x" * 300_000)
        await transaction.publish(topic, b"lost")
        await topic.publish(b"behind it")
        async for message in topic.read():
            assert message.value == b"behind it"
            break
        with pytest.raises(plait.TransactionAborted, match="time limit of 1 s"):
            await transaction.commit()
        found = await client.describe_transaction("worker-1")
        assert (found["state"], found["partitions"]) == ("aborted", [])


async def test_new_transaction_fences_older_ones_with_the_same_id(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client, plait_broker.connect() as other:
        topic = await client.topic("invoices")
        old = await client.transaction("worker-1").__aenter__()
        await old.publish(topic, b"zombie")
        async with other.transaction("worker-1") as transaction:
            await transaction.publish(await other.topic("invoices"), b"heir")
            with pytest.raises(plait.ProducerFenced):
                await old.commit()
        assert await values_of(topic) == [b"heir"]


async def test_acks_and_publishes_commit_atomically(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        orders, invoices = await client.queue("orders", partitions=2), await client.queue("invoices")
        await orders.publish_many([b"%d" % number for number in range(10)])
        done = 0
        async with orders.consume(prefetch=4) as consumer:
            async for order in consumer:
                try:
                    async with client.transaction("worker-1") as transaction:
                        await transaction.publish(invoices, b"invoice " + order.value)
                        await transaction.ack(order)
                        if order.deliveries == 1 and order.value in (b"3", b"7"):
                            raise ValueError("not yet")
                except ValueError:
                    continue
                done += 1
                if done == 10:
                    break
        assert (await orders.backlog()).records == 0
        assert sorted(await take(invoices, 10)) == [b"invoice %d" % number for number in range(10)]
        assert (await invoices.backlog()).records == 0


async def test_cancelled_transaction_requeues_its_messages(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        orders = await client.queue("orders")
        await orders.publish_many([b"one", b"two", b"three"])
        async with orders.consume() as consumer:
            first, second = await anext(consumer), await anext(consumer)
            with anyio.CancelScope() as scope:
                async with client.transaction("worker-1") as transaction:
                    await transaction.ack(first)
                    scope.cancel()
                    await anyio.sleep_forever()
            assert (await anext(consumer)).value == b"three"
            with anyio.fail_after(20):
                again = await anext(consumer)
            assert (again.value, again.deliveries) == (b"one", 2)
            async with client.transaction("worker-1") as transaction:
                await transaction.ack(again)
            await second.ack()


async def test_message_of_an_aborted_transaction_cannot_be_acked_manually(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        orders = await client.queue("orders")
        await orders.publish_many([b"one", b"two"])
        async with orders.consume(prefetch=2) as consumer:
            one, two = await anext(consumer), await anext(consumer)
            async with client.transaction("worker") as transaction:
                await transaction.ack(one)
                await transaction.abort()
            with pytest.raises(plait.LeaseLost):
                await one.ack()
            async with client.transaction("worker") as transaction:
                await transaction.ack(two)
            await two.ack()
            again = await anext(consumer)
            assert (again.value, again.deliveries) == (b"one", 2)
            await again.ack()
        assert (await orders.backlog()).records == 0


async def test_failed_publish_aborts_the_transaction_at_commit(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        orders, prices = await client.queue("orders"), await client.topic("prices", cleanup="compact")
        await orders.publish(b"one")
        async with orders.consume() as consumer:
            order = await anext(consumer)
            transaction = await client.transaction("worker-1").__aenter__()
            await transaction.ack(order)
            await transaction.publish(prices, b"x" * 300_000)  # without a key, which such a topic refuses
            await transaction.publish(prices, b"the next batch")
            while transaction._failure is None:
                await client.transactions()
            with pytest.raises(plait.PlaitError, match="key"):
                await transaction.commit()
            assert (await client.describe_transaction("worker-1"))["state"] == "aborted"
            with anyio.fail_after(20):
                assert (await anext(consumer)).value == b"one"


async def test_lost_lease_aborts_the_transaction(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        orders, invoices = await client.queue("orders"), await client.topic("invoices")
        await orders.publish_many([b"one", b"two"])
        async with orders.consume() as consumer:
            first, second = await anext(consumer), await anext(consumer)
            transaction = await client.transaction("worker-1").__aenter__()
            await transaction.publish(invoices, b"invoice")
            await transaction.ack(first)
            await transaction.ack(second)
            await first.extend(0)  # the lease has now expired
            again = await anext(consumer)
            assert (again.value, again.deliveries) == (b"one", 2)
            with pytest.raises(plait.LeaseLost):
                await transaction.commit()
        assert await values_of(invoices) == []
        assert await waiting(orders, 2) == [b"one", b"two"]


async def test_offsets_and_publishes_commit_atomically(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        orders, invoices = await client.topic("orders", partitions=2), await client.topic("invoices")
        await orders.publish_many([plait.Message(b"%d" % number, key=b"%d" % number) for number in range(10)])
        failed: set[bytes] = set()
        done = 0
        while done < 10:
            try:
                async with orders.subscribe("billing", auto_commit_s=None) as subscription:
                    async for order in subscription:
                        async with client.transaction("billing-1") as transaction:
                            await transaction.publish(invoices, b"invoice " + order.value)
                            await transaction.commit_position(subscription)
                            if order.value in (b"3", b"7") and order.value not in failed:
                                failed.add(order.value)
                                raise ValueError("not yet")
                        done += 1
                        if done == 10:
                            break
            except ValueError:
                continue
        assert await values_of(invoices) == [b"invoice %d" % number for number in range(10)]
        assert all(each["lag_records"] == 0 for each in await orders.subscriptions())


async def test_group_members_commit_offsets_in_transactions(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        orders, invoices = await client.topic("orders", partitions=2), await client.topic("invoices")
        await orders.publish_many([plait.Message(b"%d" % number, key=b"%d" % number) for number in range(10)])
        async with orders.subscribe("billing", group=True, auto_commit_s=None) as subscription:
            done = 0
            async for order in subscription:
                async with client.transaction("billing-1") as transaction:
                    await transaction.publish(invoices, order.value)
                    await transaction.commit_position(subscription)
                done += 1
                if done == 10:
                    break
        assert await values_of(invoices) == [b"%d" % number for number in range(10)]
        assert all(each["lag_records"] == 0 for each in await orders.subscriptions())


async def test_subscribe_waits_for_a_pending_transactional_offset(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        orders = await client.topic("orders")
        await orders.publish_many([b"one", b"two"])

        async def next_order() -> bytes | None:
            async with orders.subscribe("billing", auto_commit_s=None) as heir:
                return (await anext(heir)).value

        transaction = await client.transaction("billing-1").__aenter__()
        async with orders.subscribe("billing", auto_commit_s=None) as subscription:
            assert (await anext(subscription)).value == b"one"
            await transaction.commit_position(subscription)
            await transaction._prepare()  # the offset is pending in an undecided transaction
        with anyio.move_on_after(0.3):
            pytest.fail(f"{await next_order()!r} was read, which may be done already")
        await transaction.commit()
        assert await next_order() == b"two"


async def test_auto_commit_subscription_is_rejected(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        orders = await client.topic("orders")
        async with orders.subscribe("billing") as subscription, client.transaction("billing-1") as transaction:
            with pytest.raises(plait.BadRequest, match="auto_commit_s=None"):
                await transaction.commit_position(subscription)


@in_virtual_time
async def test_delivery_options_count_from_publish_time(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        async with client.transaction("worker-1") as transaction:
            await transaction.publish(queue, b"never", dedup_id="4711", group="a")
            await transaction.abort()
        async with client.transaction("worker-1") as transaction:
            await transaction.publish(queue, b"first", dedup_id="4711", group="a")
            await transaction.publish(queue, b"twice", dedup_id="4711")
            await transaction.publish(queue, b"later", delay_s=0.5)
            await transaction.publish(queue, b"second", group="a")
        assert await take(queue, 3) == [b"first", b"second", b"later"]
        assert (await queue.backlog()).records == 0


async def test_operator_can_list_and_abort_transactions(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("invoices")
        transaction = await client.transaction("worker-1").__aenter__()
        await transaction.publish(topic, b"x" * 300_000)
        await transaction.publish(topic, b"never")
        (found,) = await client.transactions()
        assert (found["name"], found["state"]) == ("worker-1", "ongoing")
        assert found["partitions"] == [{"name": "invoices", "partition": 0}]
        assert (await client.abort_transaction("worker-1"))["state"] == "aborted"
        assert list(await client.transactions()) == []
        with pytest.raises(plait.TransactionAborted):
            await transaction.commit()
        with pytest.raises(plait.NotFound):
            await client.describe_transaction("worker-2")


def test_the_blocking_client_has_transactions(plait_broker: PlaitBroker) -> None:
    with plait.blocking.connect(plait_broker.address, namespace=plait_broker.namespace) as client:
        orders, invoices = client.queue("orders"), client.topic("invoices")
        orders.publish(b"one")
        with orders.consume() as consumer:
            order = next(consumer)
            with client.transaction("worker-1") as transaction:
                transaction.publish(invoices, order.value, key=b"k")
                transaction.ack(order)
        assert [message.value for message in invoices.read(to_end=True)] == [b"one"]
        assert orders.backlog().records == 0


@pytest.fixture
def brokers(tmp_path: Path) -> Iterator[Brokers]:
    brokers = Brokers(tmp_path)
    yield brokers
    brokers.kill_all()


@pytest.mark.verify
async def test_consume_process_produce_is_exactly_once_while_leaders_are_killed(brokers: Brokers) -> None:
    """Every order becomes one invoice and one mail, though each node is killed in turn."""
    await brokers.start(*NODES)
    count = 60
    async with plait.connect(brokers.addresses) as client:
        orders = await client.queue("orders", replicas=3)
        invoices, mails = await client.topic("invoices", partitions=2), await client.queue("mails")
        await orders.publish_many([b"%03d" % number for number in range(count)])
        done = anyio.Event()

        async def work() -> None:
            async with orders.consume(prefetch=5) as consumer:
                while not done.is_set():
                    with anyio.move_on_after(0.5):
                        order = await anext(consumer)
                        with anyio.CancelScope(shield=True):
                            await bill(order)
                    if not (await orders.backlog()).records:
                        done.set()

        async def bill(order: plait.Leased) -> None:
            try:
                async with client.transaction("worker-1") as transaction:
                    await transaction.publish(invoices, order.value, key=order.value)
                    await transaction.publish(mails, order.value)
                    await transaction.ack(order)
            except (plait.LeaseLost, plait.TransactionAborted, plait.OutcomeUnknown):
                pass  # either it aborted and the order is redelivered, or it committed

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(work)
            for node in NODES:
                if done.is_set():
                    break
                brokers.kill(node)
                await brokers.start(node)
        assert await values_of(invoices) == [b"%03d" % number for number in range(count)]
        assert sorted(await take(mails, count)) == [b"%03d" % number for number in range(count)]
        assert (await mails.backlog()).records == 0


async def test_shared_subscription_reads_committed_matches_and_acks_on_commit(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        topic, results = await client.topic("invoices"), await client.queue("results")
        async with topic.subscribe(
            "eu", shared=True, filter=plait.Filter(pattern="eu.#"), from_="beginning"
        ) as eu:
            for outcome in ("given up", "counts"):
                async with client.transaction("source") as transaction:
                    for key in ("eu.1", "us.1", "eu.2"):
                        await transaction.publish(topic, outcome.encode(), key=key.encode())
                    await topic.publish(b"x" * 10, key=b"us.2")
                    if outcome == "given up":
                        await transaction.abort()
            async with client.transaction("worker") as transaction:
                for key in (b"eu.1", b"eu.2"):
                    message = await anext(eu)
                    assert (message.key, message.value) == (key, b"counts")
                    await transaction.ack(message)
                    await transaction.publish(results, b"done")
        assert await take(results, 2) == [b"done", b"done"]
        (subscription,) = await topic.subscriptions()
        assert (subscription["backlog_records"], subscription["leased"]) == (0, 0)


async def test_messages_locked_by_a_transaction_can_be_browsed(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("mails")
        with anyio.fail_after(20):
            async with client.transaction("worker") as transaction:
                await transaction.publish(queue, b"x" * 300_000)
                await transaction.publish(queue, b"the next batch")
                while not (held := (await queue.peek()).items):
                    pass
                assert [message.state for message in held] == ["held"]
                await transaction.abort()
            while (told := await queue.trace(0, 0)).state == "held":
                pass
        assert told.state == "aborted"
