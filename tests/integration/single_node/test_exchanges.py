"""Routed publishing of single messages, through the broker's session and the SDK."""

import pytest
import trio

import plait
from cluster.auth.principal import ANONYMOUS, Principal
from node.broker import BindingInfo, BrokerSession, ExchangeInfo
from tests.integration.clusters import WAIT_S, running_cluster
from tests.integration.virtual_logins import secured


async def outcomes(promises):
    results = []
    for promise in promises:
        try:
            results.append(await promise.wait())
        except plait.PlaitError as error:
            results.append(type(error))
    return results


async def values(queue, count):
    found = []
    async with queue.consume() as consumer:
        async for message in consumer:
            found.append(message.value)
            message.ack_soon()
            if len(found) == count:
                break
    return found


def publisher(site):
    return BrokerSession(site.broker, Principal("admin"), "").exchanges.publish


@secured
async def test_messages_share_a_batch_and_an_invalid_one_fails_alone(site):
    publish = publisher(site)
    await site.admin.topic("log", max_record_bytes=100)
    sent = [publish("", "log", b"%d" % number, (), f"client {number % 3}") for number in range(300)]
    bad = [publish("", "log", bytes(101), (), "c"), publish("", "log", b"", [("plait.ttl", b"soon")], "c")]
    sent.append(publish("", "log", b"last", (), "c"))
    assert await outcomes(bad + sent) == [plait.RecordTooLarge, plait.BadRequest] + [1] * 301
    assert len((await site.broker.reader.fetch("log", 0, 0, 1 << 20, 0).wait()).batches) == 1


@secured
async def test_a_full_queue_refuses_only_what_does_not_fit(site):
    publish = publisher(site)
    queue = await site.admin.queue("q", max_backlog_records=10)
    await queue.publish_many([b"old"] * 3)
    sent = [publish("", "q", b"%02d" % number, (), "c") for number in range(50)]
    assert await outcomes(sent) == [1] * 7 + [plait.Overloaded] * 43
    assert await values(queue, 10) == [b"old"] * 3 + [b"%02d" % number for number in range(7)]


@secured
async def test_length_limits_that_block_or_evict_keep_the_order(site):
    publish, bodies = publisher(site), [b"%02d" % number for number in range(30)]
    blocking = await site.admin.queue("blocking", max_backlog_records=4, overflow="block")
    evicting = await site.admin.queue("evicting", max_backlog_records=4, overflow="drop-oldest")
    await blocking.publish(b"old")
    sent = [publish("", name, body, (), "c") for name in ("blocking", "evicting") for body in bodies]
    assert await outcomes(sent[:3]) == [1] * 3
    assert await values(blocking, 31) == [b"old", *bodies]
    assert await outcomes(sent) == [1] * 60
    assert await values(evicting, 4) == bodies[-4:]


@secured
async def test_a_light_client_does_not_wait_behind_a_heavy_one(site):
    publish = publisher(site)
    await site.admin.queue("q", max_publish_records_per_s=100)
    heavy = [publish("", "q", b"heavy", (), "heavy") for _ in range(1_000)]
    await heavy[200].wait()
    assert await publish("", "q", b"light", (), "light").wait() == 1
    assert sum(each.done for each in heavy) < 250


@secured
async def test_the_sdk_routes_to_queues_topics_and_exchanges(site):
    client = await site.connect("admin", "unregistered")
    queue, topic = await client.queue("q", max_backlog_records=2), await client.topic("t", partitions=3)
    events = await client.exchange("events", "topic")
    inner = await client.exchange("inner", "fanout", internal=True, auto_delete=True)
    await events.bind(queue, "order.*")
    await events.bind(inner, "#.eu")
    await inner.bind(topic)
    assert [await events.publish(b"m", key) for key in ("order.eu", "order.us", "user.us")] == [2, 1, 0]
    with pytest.raises(plait.OutcomeUnknown, match="1 of 2 destinations"):
        await events.publish(b"m", "order.eu")
    with pytest.raises(plait.PermissionDenied, match="internal"):
        await inner.publish(b"m")
    assert [each["destination"] for each in await events.bindings()] == ["q", "inner"]
    assert "events" not in [each["name"] for each in await site.admin.exchanges()]
    await topic.delete()
    await queue.delete()
    assert await events.bindings() == []
    for _ in range(2):
        await events.unbind("q", "order.*")
        await events.delete()
    with pytest.raises(plait.NotFound):
        await events.publish(b"m")


@secured
async def test_a_delayed_exchange_delays_by_the_header(site):
    queue = await site.admin.queue("q")
    later = await site.admin.exchange("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    await later.bind(queue)
    started_s = trio.current_time()
    for body, delay in ((b"late", "5000"), (b"negative", "-1"), (b"text", "soon")):
        await later.publish(body, headers={"x-delay": delay})
    assert await values(queue, 3) == [b"negative", b"text", b"late"]
    assert trio.current_time() - started_s >= 4.99
    await later.bind(await site.admin.topic("t"))
    with pytest.raises(plait.BadRequest, match="cannot delay"):
        await later.publish(b"m", headers={"x-delay": "1"})


@secured
async def test_permissions_on_exchanges(site):
    await site.admin.create_namespace("shop")
    for name in ("mine", "other", "shop.jobs"):
        await site.admin.queue(name)
    await (await site.admin.exchange("x", "fanout")).bind("other")
    await site.user("ann", write=["mine", "x"], configure="new")
    await site.user("bob", write="amq.default")
    await site.user("eve", "shop", read="*", write="*", configure="*")
    ann, bob, eve = (
        BrokerSession(site.broker, Principal(user), "", qualified_names=True).exchanges
        for user in ("ann", "bob", "eve")
    )
    denied = plait.PermissionDenied
    routes = [("", "mine"), ("", "other"), ("x", ""), ("", "shop.jobs")]
    assert await outcomes(ann.publish(*each, b"m", (), "c") for each in routes) == [1, denied, 1, denied]
    assert await outcomes(bob.publish(*each, b"m", (), "c") for each in routes) == [1, 1, denied, denied]
    assert await outcomes([ann.publish("", "mine", b"m", (), "c", more_keys=["other"])]) == [denied]
    with pytest.raises(denied):
        ann.declare(ExchangeInfo("new", arguments={"alternate-exchange": "secret"}))
    with pytest.raises(denied):
        eve.declare(ExchangeInfo("shop.x"))  # this would be an exchange of the default namespace
    await site.admin.revoke("ann", write="x")
    assert await outcomes([ann.publish("x", "", b"m", (), "c")]) == [denied]


@pytest.mark.verify
async def test_every_node_routes_at_once_and_in_order_across_a_leader_kill(tmp_path):
    async with running_cluster(tmp_path) as cluster:
        sessions = {node.node_id: BrokerSession(node.broker, ANONYMOUS, "") for node in cluster.nodes}
        for node_id, session in sessions.items():
            name = f"q{node_id}"
            await session.admin.create("queue", name, {}).wait()
            direct = [each.exchanges.publish("", name, b"m", (), "c") for each in sessions.values()]
            await session.exchanges.bind(BindingInfo("amq.direct", name, routing_key=name)).wait()
            bound = [each.exchanges.publish("amq.direct", name, b"m", (), "c") for each in sessions.values()]
            assert await outcomes(direct + bound) == [1] * 6
        leader = await cluster.leader("q1")
        session = next(each for node_id, each in sessions.items() if node_id != leader.node_id)
        bodies = [b"%d" % number for number in range(5_000)]
        sent = [session.exchanges.publish("amq.direct", "q1", body, (), "c") for body in bodies[:4_000]]
        with trio.fail_after(WAIT_S):
            await sent[0].wait()
            # One sync can confirm all of those, so more follow without a pause before the kill.
            sent += [session.exchanges.publish("amq.direct", "q1", body, (), "c") for body in bodies[4_000:]]
            await cluster.kill(leader.node_id)
            assert not sent[-1].done
            assert set(await outcomes(sent)) == {1}
            async with plait.connect(cluster.addresses) as client:
                assert await values(await client.queue("q1"), 5_006) == [b"m"] * 6 + bodies
