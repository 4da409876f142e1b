"""A PUBLISH skips the nodes without a subscriber, and never one that has confirmed a subscription."""

import trio

from node.broker.redis import interest
from plait.wire.errors import Unavailable
from replication.peers.peers import Peers
from replication.runtime.promise import rejected
from tests.scale.world import REDIS_PORT, RedisClient, simulate


def test_publishes_follow_the_subscriptions():
    async def scenario(world):
        here, there = world.shards[1][1], world.shards[2][1]
        publisher = await world.redis(here)

        async def publish(channel):
            """Return the number of subscribers, and of nodes asked."""
            before = world.requests["pubsub"]
            return await publisher.call("PUBLISH", channel, "m"), world.requests["pubsub"] - before

        async def subscribe(command, name):
            client = await world.redis(there)
            await client.call(command, name)
            return client

        assert await publish("news") == (0, 5)
        assert await publish("other") == (0, 0)

        # The publisher's node hears late of the subscription.
        world.internet.cut(there.name, here.name)
        clients = [await world.redis(there), await world.redis(there)]
        for client in clients:
            await client.send("SUBSCRIBE", "news")
            with trio.move_on_after(0.05) as waiting:
                await client.receive()
            assert waiting.cancelled_caught
        world.internet.heal()
        for client in clients:
            await client.receive()
        assert await publish("news") == (2, 1)

        # A subscriber takes the place of those that leave.
        await publish("other")
        for client in clients:
            await client.close()
        last = await subscribe("SUBSCRIBE", "news")
        assert await publish("news") == (1, 1)
        await last.close()
        await trio.sleep(0.1)
        assert [await publish("news"), await publish("news")] == [(0, 1), (0, 0)]

        # It subscribes while the link is being connected again.
        world.internet.reset(here.name, between=there.name)
        await subscribe("SUBSCRIBE", "sport")
        await trio.sleep(0.5)
        assert await publish("sport") == (1, 1)

        # Its node has restarted, and does not know who has its interest.
        await publish("other")
        await world.restart(2)
        await subscribe("PSUBSCRIBE", "w*")
        assert (await publish("weather"))[0] == 1

        # The publisher's node has restarted.
        await world.restart(1)
        publisher = await world.redis(here)
        assert (await publish("weather"))[0] == 1

    simulate(scenario, 3, 2)


def test_revocation_that_was_not_sent_in_time_is_repeated(monkeypatch):
    call = Peers.call
    failures = [Unavailable("no response arrived in time")]

    def fail_once(peers, node, channel, *arguments, **options):
        if channel == interest.CHANNEL and failures:
            return rejected(failures.pop())
        return call(peers, node, channel, *arguments, **options)

    async def scenario(world):
        publisher = await world.redis(world.shards[1][0])
        subscriber = await world.redis(world.shards[2][0])
        assert await publisher.call("PUBLISH", "news", "m") == 0
        await subscriber.call("SUBSCRIBE", "news")
        assert await publisher.call("PUBLISH", "news", "m") == 1

    monkeypatch.setattr(Peers, "call", fail_once)
    simulate(scenario, 3, 1)
    assert not failures


def test_pooled_connection_may_stay_silent_without_authentication():
    async def scenario(world):
        client = RedisClient(await world._connect(world.shards[1][0], REDIS_PORT))
        await trio.sleep(11)
        assert await client.call("PUBLISH", "news", "m") == 0

    simulate(scenario, 3, 1, _logins=None)
