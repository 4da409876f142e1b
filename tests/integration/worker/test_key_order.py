"""A subscription's handler gets one key's records one at a time and in order."""

import random
from collections import defaultdict

import anyio
import pytest

import plait
from node.partition.consuming import filter_scan
from tests.integration.virtual_time import in_virtual_time
from tests.integration.worker.serving import FAST, dead_letter, serving, until


def events(*pairs):
    return [plait.Message(value, key=key) for key, value in pairs]


async def test_a_retry_is_not_overtaken(client):
    """apache/pulsar#15317 and #23480: a nack moved a key's event behind the later ones."""
    app, seen = plait.Worker(), []

    @app.subscription("orders", "billing", concurrency=8, backoff_s=0.1)
    async def handle(text: str, attempt: plait.Attempt):
        if text == "placed" and attempt.number == 1:
            raise OSError
        seen.append(text)

    await (await client.topic("orders")).publish_many(
        events((b"7", "placed"), (b"7", "paid"), (b"7", "cancelled"))
    )
    async with serving(app, client):
        await until(lambda: len(seen) == 3)
    assert seen == ["placed", "paid", "cancelled"]


@pytest.mark.parametrize("partitions", [1, 3])
async def test_two_workers_keep_each_order_and_run_other_keys_in_parallel(client, partitions):
    """apache/pulsar#15705 and #21656: a consumer that joined got nothing, or stalled the others."""
    chance, running, seen, most = random.Random(partitions), set(), defaultdict(list), 0

    async def handle(number: int, message: plait.Leased):
        nonlocal most
        assert message.key not in running
        running.add(message.key)
        most = max(most, len(running))
        try:
            await (until(lambda: most >= 6) if number < 20 else anyio.sleep(chance.random() / 500))
            if chance.random() < 0.1:
                raise chance.choice([OSError(), plait.Postpone(0.005)])
            seen[message.key].append(number)
        finally:
            running.discard(message.key)

    apps = [plait.Worker(), plait.Worker()]
    failures = []
    for app in apps:
        app.subscription("orders", "billing", concurrency=3, max_attempts=50, **FAST)(handle)
        app.on_error(lambda failure: failures.append(type(failure.error)))
    topic = await client.topic("orders", partitions=partitions)
    await topic.publish_many(plait.Message(str(number), key=b"%d" % (number % 20)) for number in range(300))
    async with serving(apps[0], client), serving(apps[1], client):
        await until(lambda: sum(map(len, seen.values())) == 300)
    assert seen == {b"%d" % key: list(range(key, 300, 20)) for key in range(20)}
    assert set(failures) == {OSError}


async def test_a_dead_letter_releases_its_key_and_is_first_again_after_a_redrive(client):
    """reddb-io/reddb#1803."""
    app, seen, is_fixed, may_end = plait.Worker(), [], False, anyio.Event()

    @app.subscription("orders", "billing", concurrency=8, max_attempts=2, **FAST)
    async def handle(text: str):
        if text == "bad" and not is_fixed:
            raise OSError
        seen.append(text)
        if text == "slow":
            await may_end.wait()
            seen.append("slow has ended")

    topic = await client.topic("orders")
    await topic.publish_many(events((b"7", "bad"), (b"7", "slow"), (b"7", "last")))
    async with serving(app, client):
        await until(lambda: seen)
        assert (await dead_letter(client, "orders.billing.dead")).text == "bad"
        is_fixed = True
        await (await client.queue("orders.billing.dead")).redrive()
        await topic.publish("other", key="8")
        await until(lambda: "other" in seen)
        may_end.set()
        await until(lambda: "last" in seen)
    assert seen == ["slow", "other", "slow has ended", "bad", "last"]


async def test_records_without_a_key_and_an_unordered_handler_do_not_wait(client):
    app, running = plait.Worker(), []

    async def handle(text: str):
        running.append(text)
        await until(lambda: len(running) == 6)

    app.subscription("keyless", "billing", concurrency=3)(handle)
    app.subscription("orders", "billing", concurrency=3, ordered=False)(handle)
    await (await client.topic("keyless")).publish_many(["a", "b", "c"])
    await (await client.topic("orders")).publish_many(events(*[(b"7", "d")] * 3))
    async with serving(app, client):
        await until(lambda: len(running) == 6)


async def test_a_worker_orders_an_existing_subscription_unless_that_was_decided(client):
    topic = await client.topic("orders")
    await topic.create_subscription("billing")

    async def after_deploy(**options):
        app = plait.Worker()
        app.subscription("orders", "billing", **options)(lambda value: None)
        (registration,) = app._registry.registrations.values()
        return (await registration.source.declare(client)).settings.get("ordered")

    assert [await after_deploy(), await after_deploy(ordered=False), await after_deploy()] == [True, False, True]
    await topic.change_subscription("billing", ordered=False)
    assert await after_deploy() is False


def test_only_a_subscription_takes_the_option():
    with pytest.raises(plait.SettingInvalid, match="with a `group`"):
        plait.Worker().queue("jobs", ordered=True)
    with pytest.raises(plait.SettingInvalid, match="True or False"):
        plait.Worker().subscription("orders", "billing", ordered="no")


async def taken(subscription):
    return {message.text: message for message in await subscription.receive(100, wait_s=1)}


@in_virtual_time
async def test_the_setting_applies_to_the_backlog_when_it_is_turned_on_and_off(plait_broker):
    async with plait_broker.connect() as client:
        topic = await client.topic("orders")
        await topic.create_subscription("billing")
        billing = topic.shared_subscription("billing")
        await topic.publish_many(events((b"7", "a"), (b"7", "b"), (b"7", "c"), (b"8", "d")))
        first, second = await billing.receive(2)
        await topic.change_subscription("billing", ordered=True)
        assert list(await taken(billing)) == ["d"]
        await first.nack()
        assert not await taken(billing)
        await second.ack()
        await (await taken(billing))["a"].ack()
        assert list(await taken(billing)) == ["c"]
        await topic.change_subscription("billing", ordered=False)
        await topic.publish_many(events((b"7", "e"), (b"7", "f")))
        assert list(await taken(billing)) == ["e", "f"]


@in_virtual_time
async def test_transactions_filters_and_seeks_keep_the_order(plait_broker):
    async with plait_broker.connect() as client:
        topic = await client.topic("orders")
        await topic.create_subscription("billing", ordered=True, filter=plait.Filter(pattern="eu.*"))
        billing = topic.shared_subscription("billing")
        async with client.transaction("shop") as transaction:
            await transaction.publish(topic, "aborted", key="eu.7")
            await transaction._prepare()
            await transaction.abort()
        async with client.transaction("shop") as transaction:
            for key, text in (("eu.7", "a"), ("us.7", "unmatched"), ("eu.7", "b")):
                await transaction.publish(topic, text, key=key)
        for _ in range(2):
            for text in "ab":
                ((found, message),) = (await taken(billing)).items()
                assert found == text
                await message.ack()
            await topic.seek_subscription("billing", "beginning")


@in_virtual_time
async def test_a_blocked_key_holds_up_others_only_at_a_limit_that_is_reported(plait_broker, monkeypatch):
    monkeypatch.setattr(filter_scan, "KEYED_RECORDS_MAX", 30_000)
    async with plait_broker.connect() as client:
        topic = await client.topic("orders")
        await topic.create_subscription("billing", ordered=True)
        async with topic.subscribe("billing", shared=True) as consumer:
            await topic.publish_many(events(*[(b"7", "stuck")] * 20_000, (b"8", "passes")))
            assert [(await anext(consumer)).text for _ in range(2)] == ["stuck", "passes"]
            await topic.publish_many(events(*[(b"7", "stuck")] * 20_000, (b"9", "waits")))
            await anyio.sleep(1)
            assert not consumer.take_ready(1)
            assert "wait behind others of their key" in str(await topic.subscriptions())


async def test_one_slot_keeps_the_order_of_the_whole_partition(client):
    app, seen = plait.Worker(), []

    @app.subscription("orders", "billing")
    async def handle(number: int):
        seen.append(number)

    await (await client.topic("orders")).publish_many(events(*((str(each // 2), str(each)) for each in range(20))))
    async with serving(app, client):
        await until(lambda: len(seen) == 20)
    assert seen == list(range(20))
