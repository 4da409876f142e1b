"""A group or subscription belongs to its first user."""

from functools import partial

import pytest
import trio

import plait
from cluster.auth.principal import Principal
from cluster.catalogue import group_owners
from node.broker import BrokerSession
from node.broker.auth.group_claims import SWEEP_INTERVAL_MS
from node.broker.redis.stream_groups import GroupRead
from tests.integration.virtual_logins import secured

denied = partial(pytest.raises, plait.PermissionDenied, match="belongs to another user")


def owners(site):
    return sorted(site.broker.access.catalogue.definitions.group_owners)


async def topics_of(site, *users, **rights):
    await (await site.admin.topic("orders")).publish("first")
    return [await (await site.user(user, read="*", **rights)).topic("orders") for user in users]


async def read_one(topic, name):
    async with topic.subscribe(name, from_="beginning") as reader:
        message = await anext(reader)
        await reader.commit()
    return message.text


def session(site, user, namespace=""):
    return BrokerSession(site.broker, Principal(user), namespace)


@secured
async def test_another_reader_cannot_move_or_join_a_group_but_can_describe_it(site):
    billing, intern = await topics_of(site, "billing", "intern")
    await read_one(billing, "billing")
    with denied():
        await intern.seek_subscription("billing", "end")
    with denied():
        await read_one(intern, "billing")
    other = session(site, "intern")
    for request in (
        lambda: other.offsets.commit("billing", "orders", [(0, 9)], 0),
        lambda: other.groups.join("billing", "member", "client", ["orders"], 10_000),
        lambda: other.kafka_groups.commit("billing", "", -1, None, []),
        lambda: other.kafka_groups.delete("billing", {}),
        lambda: other.classic_groups.leave("billing", [("", "instance")]),
        lambda: other.classic_groups.delete("billing"),
        lambda: other.share_groups.configure("billing", {}),
    ):
        with denied():
            request()
    assert await other.offsets.committed("billing", "orders").wait() == [(0, 1)]
    assert await read_one(intern, "own") == "first"


@secured
async def test_configure_on_the_topic_does_not_reach_another_users_subscription(site):
    await topics_of(site, "billing")
    await topics_of(site, "team", configure="*")
    billing, team = session(site, "billing"), session(site, "team")
    await billing.subscriptions.subscribe("orders", "workers", {}).wait()
    for request in (
        lambda: team.subscriptions.change("orders", "workers", {"max_deliveries": 1}),
        lambda: team.subscriptions.unsubscribe("orders", "workers", shared=True),
        lambda: team.subscriptions.seek("orders", "workers", True, -1, "end", None),
        lambda: team.receiver.settle("orders", "workers", ("", 0), 0, "ack", 0, [(1, 0, 0)]),
    ):
        with denied():
            request()
    await site.admin.topic("invoices")
    await team.subscriptions.seek("invoices", "workers", False, -1, "end", None).wait()


@secured
async def test_a_group_is_safe_from_its_creation_on(site):
    await topics_of(site, "billing", configure="*")
    await topics_of(site, "intern")
    billing, intern = session(site, "billing"), session(site, "intern")
    await billing.subscriptions.subscribe("orders", "workers", {}).wait()
    await billing.stream_groups.open("orders", b"redis").create(0, None)
    for name in ("workers", "redis"):
        with denied():
            intern.subscriptions.seek("orders", name, True, -1, "end", None)


@secured
async def test_an_administrator_owns_what_it_consumes_but_not_what_it_prepares(site):
    (billing,) = await topics_of(site, "billing")
    orders = await site.admin.topic("orders")
    await session(site, "admin").subscriptions.reset_offsets("orders", "prepared", [(0, 0)])
    assert await read_one(billing, "prepared") == "first"
    await orders.seek_subscription("prepared", "beginning")
    assert await read_one(orders, "prepared") == "first"
    await read_one(orders, "audit")
    with denied():
        await billing.seek_subscription("audit", "end")


@secured
async def test_a_reservation_shares_a_group_or_takes_it_from_its_owner(site):
    intern, billing, helper = await topics_of(site, "intern", "billing", "helper")
    await read_one(intern, "billing")
    with denied():
        await read_one(billing, "billing")
    for user, topic in (("billing", billing), ("helper", helper)):
        await site.admin.grant(user, group="billing")
        await topic.seek_subscription("billing", "beginning")
    with pytest.raises(plait.PermissionDenied, match="no group permission"):
        await intern.seek_subscription("billing", "end")


@secured
async def test_a_claim_counts_on_its_node_before_the_catalogue_has_it(site):
    await topics_of(site, "billing", "intern")
    session(site, "billing").offsets.commit("billing", "orders", [(0, 1)], 0)
    assert owners(site) == []
    with denied():
        session(site, "intern").offsets.commit("billing", "orders", [(0, 9)], 0)


@secured
async def test_a_user_at_its_limit_is_told_and_keeps_its_groups(site):
    (billing,) = await topics_of(site, "billing")
    await read_one(billing, "first")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(group_owners, "CLAIMS_PER_USER_MAX", len(owners(site)))
        with pytest.raises(plait.LimitReached, match="owns at most"):
            await read_one(billing, "second")
        await billing.seek_subscription("first", "end")


@pytest.mark.verify
@secured
async def test_only_the_names_of_groups_that_do_not_exist_are_freed(site):
    await site.admin.create_user("billing", "password")
    await site.admin.grant("billing", namespace="shop", read="*")
    await site.admin.topic("shop.orders")
    billing, admin = session(site, "billing", "shop"), session(site, "admin", "shop")
    for name in ("shared", "deleted"):
        await billing.subscriptions.subscribe("orders", name, {}).wait()
    for name in (b"redis", b"destroyed"):
        await billing.stream_groups.open("orders", name).create(0, None)
        await billing.stream_groups.open("orders", name).read(GroupRead(b"consumer", 1))
    for name in ("offsets", "joined", "left"):
        if name != "offsets":
            await billing.groups.join(name, "member", "client", ["orders"], 10_000).wait()
            await billing.groups.leave(name, "member").wait()
        if name != "left":
            await billing.subscriptions.reset_offsets("orders", name, [(0, 0)])
    await admin.subscriptions.unsubscribe("orders", "deleted", shared=True).wait()
    await admin.stream_groups.open("orders", b"destroyed").destroy()
    assert len(owners(site)) == 7
    await trio.sleep(2.1 * SWEEP_INTERVAL_MS / 1_000)
    assert [claim.group for claim in owners(site)] == ["shop.joined", "shop.offsets", "shop.redis", "shop.shared"]
