"""`plait restore --into` adds a queue's archived messages to a live queue, once."""

from itertools import count

import pytest
import trio

from plait.tools.backup.restore import merge
from plait.wire.errors import AlreadyExists, BadRequest, LimitReached, NotFound, StorageFull, Unavailable
from tests.integration.backup.two_sites import one_site
from tests.integration.virtual_time import in_virtual_time


@in_virtual_time
async def test_delivery_options_are_kept(plait_broker):
    async with one_site(plait_broker) as sites:
        orders = await sites.old.queue("orders", lease_ms=3_600_000)
        await orders.publish("plain", dedup_id="a")
        await orders.publish("delayed", delay_s=60)
        await orders.publish("expires", ttl_s=30)
        await orders.publish("first of group", group="g")
        await orders.publish("second of group", group="g")
        await orders.publish("urgent", priority=9)
        await sites.write()
        await orders.purge()
        await trio.sleep(20)
        await sites.restore("orders", into="orders")
        assert (await orders.backlog()).records == 6
        await trio.sleep(20)
        received = [message.text for _ in range(5) for message in await orders.receive(1, wait_s=0)]
        assert received == ["urgent", "plain", "first of group"]
        await trio.sleep(20)
        assert await sites.texts("orders") == ["delayed"]


@pytest.mark.verify
@in_virtual_time
async def test_interruption_at_any_step_adds_each_message_once(plait_broker):
    async with one_site(plait_broker) as sites:
        await (await sites.old.queue("orders")).publish_many(["one", "two"])
        await sites.write()
        for step in count(1):
            name = f"live-{step}"
            await sites.old.queue(name)
            sites.link.sent.clear()
            sites.link.fails = lambda operation, step=step: len(sites.link.sent) == step
            try:
                await sites.restore("orders", into=name)
                break
            except StorageFull:
                await sites.restore("orders", into=name)
            assert await sites.texts(name) == ["one", "two"]
        assert step > 8


@in_virtual_time
async def test_repeating_a_finished_command_adds_nothing(plait_broker, monkeypatch):
    monkeypatch.setattr(merge, "STAGING_KEPT_MS", 30_000)
    async with one_site(plait_broker) as sites:
        orders = await sites.old.queue("orders")
        await orders.publish("one")
        await sites.write()
        await orders.purge()
        await sites.restore("orders", into="orders")
        await sites.restore("orders", into="orders")
        assert "none is added twice" in sites.warnings[0]
        await sites.write()
        with pytest.raises(AlreadyExists, match="already received the messages of checkpoint 1"):
            await sites.restore("orders", into="orders")
        assert await sites.texts("orders") == ["one"]
        await trio.sleep(120)
        assert [queue.name for queue in await sites.old.list()] == ["orders"]


@in_virtual_time
async def test_full_queue_is_reported_and_loses_nothing(plait_broker, monkeypatch):
    monkeypatch.setattr(merge, "STALLED_S_MAX", 5)
    async with one_site(plait_broker) as sites:
        orders = await sites.old.queue("orders", max_backlog_records=1)
        await orders.publish("old")
        await sites.write()
        await orders.purge()
        await orders.publish("new")
        with pytest.raises(Unavailable, match="takes no more messages"):
            await sites.restore("orders", into="orders")
        await orders.purge()
        await sites.write()
        assert await sites.restore("orders", into="orders") == 1
        assert await sites.texts("orders") == ["old"]


@in_virtual_time
async def test_mistakes_are_refused_before_writing(plait_broker):
    async with one_site(plait_broker) as sites:
        await sites.old.queue("orders")
        await sites.old.topic("log")
        await sites.write()
        for only, into, error, cause in [
            ("orders", "orders", NotFound, "was empty at"),
            ("orders", "typo", NotFound, "omit --into"),
            ("orders", "log", NotFound, "no queue 'log'"),
            ("log", "orders", BadRequest, "one queue"),
            ("*", "orders", BadRequest, "one queue"),
        ]:
            with pytest.raises(error, match=cause):
                await sites.restore(only, into=into)
        assert len(await sites.old.list()) == 2


@in_virtual_time
async def test_a_purge_is_undone_at_the_quota_of_queues(plait_broker):
    async with one_site(plait_broker) as sites:
        await sites.old.create_namespace("shop")
        orders = await sites.old.queue("shop.orders")
        await orders.publish("one")
        await sites.old.set_quota("namespace", "shop", queues=1)
        await sites.write()
        await orders.purge()
        await sites.restore("shop.orders", into="shop.orders")
        assert await sites.texts("shop.orders") == ["one"]
        with pytest.raises(LimitReached):
            await sites.old.queue("shop.other")
