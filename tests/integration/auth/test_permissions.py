"""Permissions and namespaces, through the SDK against a node in virtual time."""

from __future__ import annotations

from functools import partial

import pytest
import structlog
import trio

import plait
from cluster.auth.principal import Principal
from node.broker import BrokerSession
from node.broker.audit import REFUSALS_LOGGED
from node.redis_strings.index import string_prefix
from node.redis_strings.operations import Operation, Value
from plait.wire.reply_queues import reply_queue_name
from plait.worker.sources import QueueSource
from tests.integration.auth.permissions_helpers import denied, names
from tests.integration.virtual_logins import secured


@secured
async def test_a_write_only_producer_and_a_read_only_consumer(site):
    await site.admin.queue("dead")
    await site.admin.queue("jobs", dead_letter="dead")
    await site.admin.queue("jobs2")
    producer, worker = await site.user("producer", write="jobs"), await site.user("worker", read="jobs")
    queue = await producer.queue("jobs", dead_letter="dead")
    await queue.publish(b"one")
    with denied(match="'producer' has no read permission on 'jobs' in the default namespace"):
        await queue.receive()
    with pytest.raises(plait.AlreadyExists):
        await producer.queue("jobs", dead_letter="jobs2")
    for name in ("jobs2", "missing"):
        with denied():
            await producer.queue(name)
    await QueueSource("jobs", "jobs.dead", {}).declare(worker)
    async with (await worker.queue("jobs")).consume() as consumer:
        await (await anext(consumer)).ack()
    with denied():
        await (await worker.queue("jobs")).publish(b"two")
    assert await names(worker) == ["jobs"]


@secured
async def test_request_and_reply_need_no_grant_on_reply_queues(site):
    await site.admin.create_namespace("shop")
    await site.admin.queue("shop.rpc")
    caller = await site.user("caller", "shop", write="rpc")
    server = await site.user("server", "shop", read="rpc", write="results")

    async def serve():
        async with (await server.queue("rpc")).consume() as consumer:
            request = await anext(consumer)
            with denied():
                await (await server.queue(request.reply_to)).receive()
            await (await server.queue("rpc")).reply(request, b"pong")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        assert (await (await caller.queue("rpc")).request(b"ping")).value == b"pong"
    with denied():
        await caller.queue(reply_queue_name("caller", 1))  # it would never expire


@secured
async def test_dead_letters_and_redrive_cannot_reach_other_queues(site):
    for name, settings in {"dead": {}, "theirs": {"dead_letter": "dead"}, "my.a": {"dead_letter": "dead"}}.items():
        await site.admin.queue(name, **settings)
    await (await site.admin.topic("my.t")).create_subscription("old", dead_letter="dead")
    user = await site.user("user", read=["my.*", "dead"], write="my.*", configure=["my.*", "theirs"])
    topic, dead = await user.topic("my.t"), await user.queue("dead")
    for attempt in (
        partial(user.queue, "my.b", dead_letter="theirs"),
        partial(user.change, "my.a", dead_letter="theirs"),
        partial(user.change, "theirs", dead_letter="my.a"),
        partial(topic.create_subscription, "new", dead_letter="theirs"),
        partial(topic.change_subscription, "old", dead_letter="theirs"),
        partial(dead.redrive, to="theirs"),
        dead.redrive,
    ):
        with denied(match="'theirs'"):
            await attempt()
    await topic.create_subscription("old", dead_letter="dead")
    await user.queue("my.b", dead_letter="my.a")
    await dead.redrive(from_="my.a")
    await dead.redrive(to="my.b")


@secured
async def test_transactions_and_groups_of_other_users_are_protected(site):
    for name in "ab":
        await (await site.admin.topic(name)).publish(b"first")
    alice, bob = await site.user("alice", read="a", write="a"), await site.user("bob", read="b", write="b")
    topic = await alice.topic("a")
    async with topic.subscribe("readers", group=True) as subscription, alice.transaction("tx") as transaction:
        await anext(subscription)
        await transaction.publish(topic, b"second")
        assert [len(await each.transactions()) for each in (alice, bob)] == [1, 0]
        assert [len(await each.groups()) for each in (alice, bob)] == [1, 0]
        for attempt in (partial(bob.abort_transaction, "tx"), partial(bob.describe_group, "readers")):
            with denied():
                await attempt()
        with denied():
            async with bob.transaction("tx"):
                pass
    assert (await alice.describe_transaction("tx"))["state"] == "committed"
    with denied():
        async with bob.transaction("tx"):
            pass
    await site.admin.grant("bob", write="tx")
    async with bob.transaction("tx"):
        assert [each["user"] for each in await site.admin.transactions()] == ["bob"]


@secured
async def test_revocation_ends_consumers_long_polls_and_publishing(site):
    jobs = await site.admin.queue("jobs")
    await site.admin.queue("idle")
    await site.admin.topic("events")
    user = await site.user("user", read="*", write="*")
    await (await user.queue("jobs")).publish(b"one")

    async def consume():
        with denied():
            async for _ in (await user.queue("jobs")).consume():
                pass

    async def poll():
        with denied():
            await (await user.queue("idle")).receive(wait_s=20)

    async def read():
        with denied():
            async for _ in (await user.topic("events")).read():
                pass

    async with trio.open_nursery() as nursery:
        for task in (consume, poll, read):
            nursery.start_soon(task)
        await trio.sleep(1)
        assert not await jobs.receive(wait_s=0)
        await site.admin.revoke("user", read="*")
        revoked_s = trio.current_time()
    assert trio.current_time() - revoked_s < 0.5
    assert [each.value for each in await jobs.receive(wait_s=1)] == [b"one"]
    queue = await user.queue("jobs")
    await queue.publish(b"two")
    assert await site.admin.revoke("user") == []
    with denied():
        await queue.publish(b"three")
    await site.admin.grant("user", write="jobs")
    await queue.publish(b"four")
    assert [each.value for each in await jobs.receive()] == [b"two", b"four"]


@secured
async def test_namespaces_isolate_and_dotted_names_work(site):
    tenant = await site.user("tenant", "shop", read="*", write="*", configure="*")
    other = await site.user("other", read="*", write="*", configure="*")
    await (await tenant.queue("orders")).publish(b"secret")
    await other.queue("orders.created")
    with denied(match="'orders' in namespace 'shop'"):
        await other.queue("shop.orders")
    assert (await names(tenant), await names(other)) == (["orders"], ["orders.created"])
    assert await names(await site.connect("other", "shop")) == []
    unscoped = await site.connect("tenant")
    assert await names(unscoped) == ["shop.orders"]
    assert (await (await unscoped.queue("shop.orders")).receive())[0].value == b"secret"

    session = BrokerSession(site.broker, Principal("other"), "")  # as other protocols open it
    created = await session.admin.create("queue", "shop.orders", {}).wait()
    assert (created.name, created.partitions_detail[0].end) == ("shop.orders", 0)
    assert [each.name for each in await session.admin.names("").wait()] == ["orders.created", "shop.orders"]
    assert await names(other) == ["/shop.orders", "orders.created"]


@secured
async def test_a_namespace_adopts_queues_only_on_request(site):
    admin = site.admin
    await admin.queue("shop.orders", dead_letter="future.dead")
    with pytest.raises(plait.InUse, match=r"'future\.dead'"):
        await admin.create_namespace("future")
    await site.user("user", read="*")
    for attempt in (
        partial(admin.create_namespace, "shop"),
        partial(admin.grant, "user", read="*", namespace="shop"),
    ):
        with pytest.raises(plait.InUse, match=r"'shop\.orders'.*--adopt"):
            await attempt()
    user = await site.connect("user")
    await user.describe("shop.orders")
    assert await admin.create_namespace("shop", adopt=True) == ("shop.orders",)
    with denied():
        await user.describe("shop.orders")
    assert await admin.namespaces() == [{"name": "shop", "queues": 1, "topics": 0}]
    await admin.grant("user", read="*", namespace="shop")
    with pytest.raises(plait.InUse):
        await admin.delete_namespace("shop")
    await admin.delete("shop.orders")
    await admin.delete_namespace("shop")
    assert [each["namespace"] for each in (await admin.users())[1]["permissions"]] == [""]


@secured
async def test_grants_add_up_and_match_whole_names(site):
    for name in ("a", "ab", "a.b", "q1", "q1x"):
        await site.admin.queue(name)
    user = await site.user("user", read="a")
    granted = await site.admin.grant("user", read=["a.*", r"re:q\d+"])
    assert granted == [{"namespace": "", "read": ["a", "a.*", r"re:q\d+"], "write": [], "configure": []}]
    assert await names(user) == ["a", "a.b", "q1"]
    for pattern in ("re:(", "", "a\nb"):
        with pytest.raises(plait.BadRequest):
            await site.admin.grant("user", read=pattern)
    with pytest.raises(plait.NotFound, match="exactly as it was granted"):
        await site.admin.revoke("user", read="a.b")


@secured
async def test_actions_and_a_limited_number_of_refusals_are_logged(site):
    user = await site.user("user", configure="mine")
    with structlog.testing.capture_logs() as logs:
        await user.queue("mine")
        for pause_s in [0] * (REFUSALS_LOGGED + 3) + [11]:
            await trio.sleep(pause_s)
            with denied():
                await user.cluster_status()
    action, outcome, *refusals = [each for each in logs if each.get("user") == "user"]
    assert (outcome["request"], outcome["outcome"]) == (action["request"], "done")
    assert (action["action"], action["target"]) == ("create queue", "mine")
    assert [each["suppressed"] for each in refusals] == [0] * REFUSALS_LOGGED + [3]


@secured
async def test_a_new_namespace_does_not_find_the_strings_of_a_deleted_one(site):
    await site.admin.create_namespace("shop")
    names = [string_prefix("shop") + "token", string_prefix("shop2") + "token", "token"]
    await site.broker.strings.run([Operation("set", names, [Value(b"secret")] * 3)])
    with pytest.raises(plait.InUse, match="Redis strings"):
        await site.admin.delete_namespace("shop")
    await site.admin.delete_namespace("shop", force=True)
    _, left = await site.broker.strings.scan(0, 100)
    assert sorted(left) == sorted(names[1:])
