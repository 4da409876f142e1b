"""Quotas as the SDK sees them, in virtual time."""

from __future__ import annotations

import pytest
import trio

from plait import LimitReached, NotFound, SettingInvalid
from tests.integration.auth.permissions_helpers import denied
from tests.integration.virtual_logins import secured

ALL = {"read": "*", "write": "*", "configure": "*"}
KB = bytes(1_000)


def refused(reason):
    return pytest.raises(LimitReached, check=lambda error: error.reason == reason)


async def causes(client, name):
    return " ".join(each["message"] for each in (await client.describe(name)).stuck if each["code"] == "quota")


async def used(client, name, quota):
    return next(each["used"][quota] for each in await client.quotas() if each["name"] == name)


async def seconds(work):
    began_s = trio.current_time()
    await work
    return trio.current_time() - began_s


async def publish(to, count):
    for number in range(count):
        await to.publish(b"%04d" % number + KB)


@pytest.mark.verify
@secured
async def test_a_publish_rate_slows_only_its_user_and_keeps_the_order(site):
    alice, bob = await site.user("alice", **ALL), await site.user("bob", **ALL)
    await site.admin.set_quota("user", "alice", publish_bytes_per_s=10_000)
    topic = await alice.topic("t")
    assert 9 < await seconds(publish(topic, 100)) < 11
    assert 8_000 < await used(alice, "alice", "publish_bytes_per_s") < 12_000
    assert [int(each.value[:4]) async for each in topic.read(to_end=True)] == list(range(100))
    assert "user 'alice' has reached its quota publish_bytes_per_s=10000" in await causes(bob, "t")
    assert await seconds(publish(await bob.topic("t"), 100)) < 3
    await site.admin.set_quota("user", "alice", publish_bytes_per_s=None)
    assert await seconds(publish(topic, 100)) < 3


@secured
async def test_a_long_pause_keeps_the_connection(site):
    alice = await site.user("alice", **ALL)
    await site.admin.set_quota("user", "alice", publish_bytes_per_s=1_000)
    topic = await alice.topic("t")
    await topic.publish(KB * 26)
    assert 24 < await seconds(topic.publish(b"next")) < 26


@secured
async def test_a_pause_ends_when_the_quota_is_removed(site):
    alice = await site.user("alice", **ALL)
    await site.admin.set_quota("user", "alice", publish_bytes_per_s=1_000)
    topic = await alice.topic("t")
    await topic.publish(KB * 50)
    await trio.sleep(5)
    await site.admin.set_quota("user", "alice", publish_bytes_per_s=None)
    assert await seconds(topic.publish(b"next")) < 2


@secured
async def test_a_namespace_rate_is_shared_and_covers_qualified_names(site):
    alice = await site.user("alice", "shop", **ALL)
    await site.admin.set_quota("namespace", "shop", publish_bytes_per_s=10_000)

    async def both():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publish, await alice.topic("t"), 50)
            nursery.start_soon(publish, await site.admin.topic("shop.t"), 50)

    assert 9 < await seconds(both()) < 11
    assert await seconds(publish(await site.admin.topic("t"), 100)) < 3


@pytest.mark.verify
@secured
async def test_a_consume_rate_slows_readers_and_consumers(site):
    alice = await site.user("alice", **ALL)
    topic, queue = await alice.topic("t"), await alice.queue("q")
    await publish(topic, 200)
    await publish(queue, 200)
    await site.admin.set_quota("user", "", consume_bytes_per_s=20_000)

    async def read():
        assert [int(each.value[:4]) async for each in topic.read(to_end=True)] == list(range(200))

    async def consume():
        async with queue.consume(prefetch=10) as messages:
            for number in range(200):
                message = await anext(messages)
                assert int(message.value[:4]) == number
                await message.ack()

    assert 8 < await seconds(read()) < 11
    assert 8 < await seconds(consume()) < 12
    assert "consume_bytes_per_s=20000" in await causes(alice, "q")


@secured
async def test_a_reader_far_over_its_rate_gets_empty_results_and_no_timeout(site):
    alice = await site.user("alice", **ALL)
    topic = await alice.topic("t")
    for _ in range(3):
        await topic.publish(KB * 50)
    await site.admin.set_quota("user", "alice", consume_bytes_per_s=1_000)

    async def read():
        assert len([each async for each in topic.read(to_end=True)]) == 3

    assert 95 < await seconds(read()) < 160


@secured
async def test_a_receive_that_is_cancelled_while_it_waits_for_a_quota_leases_nothing(site):
    alice = await site.user("alice", **ALL)
    queue = await alice.queue("q")
    await queue.publish(KB * 4)
    await site.admin.set_quota("user", "alice", consume_bytes_per_s=1_000)
    await (await queue.receive())[0].ack()
    await queue.publish(b"next")
    with trio.move_on_after(1) as waiting:
        await queue.receive()
    await trio.sleep(5)
    assert waiting.cancelled_caught
    assert (await alice.describe("q")).details["partitions_detail"][0]["leased"] == 0


@secured
async def test_queues_count_against_their_creator_and_their_namespace(site):
    alice, bob = await site.user("alice", "shop", **ALL), await site.user("bob", "shop", **ALL)
    await site.admin.set_quota("user", "", queues=2)
    await site.admin.set_quota("user", "bob", queues=5)
    await site.admin.set_quota("namespace", "shop", queues=3)
    await alice.queue("a")
    await alice.topic("b")
    with refused("user_quota_queues"):
        await alice.queue("c")
    await bob.queue("c")
    await alice.queue("c")
    with refused("namespace_quota_queues"):
        await bob.queue("d")
    await site.admin.queue("elsewhere")
    await bob.delete("a")
    await alice.queue("d")
    listed = [
        (each["name"], each["limits"], each["inherited"], each["used"]["queues"]) for each in await alice.quotas()
    ]
    assert listed == [("shop", {"queues": 3}, [], 3), ("alice", {"queues": 2}, ["queues"], 2)]


@secured
async def test_a_full_storage_quota_refuses_publishes_until_messages_are_consumed(site):
    alice, bob = await site.user("alice", **ALL), await site.user("bob", **ALL)
    await site.admin.set_quota("user", "alice", stored_bytes=10_000)
    queue, other = await alice.queue("q"), await bob.queue("other")
    exchange = await bob.exchange("x", "fanout")
    await exchange.bind(await bob.queue("q"))
    await exchange.bind(other)
    await queue.publish(KB * 20)
    await trio.sleep(3)
    assert "stored_bytes=10000" in await causes(bob, "q")
    assert await used(alice, "alice", "stored_bytes") >= 20_000
    for to in (queue, await bob.queue("q"), exchange):
        with refused("user_quota_stored_bytes"):
            await to.publish(b"refused")
    await (await alice.queue("other")).publish(b"stored")
    async with other.consume() as messages:
        assert [(await anext(messages)).value for _ in range(2)] == [b"refused", b"stored"]
    async with queue.consume() as messages:
        await (await anext(messages)).ack()
    await trio.sleep(3)
    await queue.publish(KB * 20)
    await trio.sleep(3)
    await alice.delete("q")
    await trio.sleep(3)
    await (await alice.queue("q")).publish(b"stored")


@secured
async def test_the_size_limit_of_a_queue_over_its_quota_does_not_apply_to_other_copies(site):
    alice, bob = await site.user("alice", **ALL), await site.user("bob", **ALL)
    await site.admin.set_quota("user", "alice", stored_bytes=100)
    full, other = await alice.queue("full", max_record_bytes=2_000), await bob.queue("other")
    exchange = await bob.exchange("x", "fanout")
    await exchange.bind(await bob.queue("full"))
    await exchange.bind(other)
    await full.publish(KB)
    await trio.sleep(3)
    with refused("user_quota_stored_bytes"):
        await exchange.publish(KB * 3)
    async with other.consume() as messages:
        assert (await anext(messages)).value == KB * 3


@secured
async def test_only_administrators_set_valid_quotas(site):
    alice = await site.user("alice", **ALL)
    with denied(match="change quotas"):
        await alice.set_quota("user", "alice", queues=1)
    for limits in ({"speed": 1}, {"queues": -1}, {"queues": True}, {"queues": 2**63}, {"publish_bytes_per_s": 0}):
        with pytest.raises(SettingInvalid):
            await site.admin.set_quota("user", "alice", **limits)
    with pytest.raises(NotFound, match="not registered"):
        await site.admin.set_quota("namespace", "missing", queues=1)
    await site.admin.create_namespace("shop")
    await site.admin.set_quota("namespace", "shop", queues=1)
    await site.admin.set_quota("user", "bob", queues=1)
    assert await alice.quotas() == []
    await site.admin.delete_namespace("shop")
    assert [each["name"] for each in await site.admin.quotas()] == ["bob"]
