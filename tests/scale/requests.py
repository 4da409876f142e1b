"""The client requests whose cost is counted. They all go through a shard that has no vote in the catalogue."""

from functools import partial

from pamqp.commands import Exchange, Queue

from gateways.kafka.schemas.metadata import METADATA

DECLARE_QUEUE = "Declaring an existing queue"
SCRAPE = "Scrape"


async def prepare_requests(world):
    """Return the requests by name. Each has run once."""
    shard = world.shards[2][1]
    await shard.node.broker.admin.create("topic", "events", {"partitions": 3}).wait()
    elsewhere = await world.amqp(world.shards[3][0])
    declare_queue = Queue.Declare(queue="orders", durable=True)
    await elsewhere.call(declare_queue)
    subscriber = await world.redis(world.shards[3][1])
    await subscriber.call("SUBSCRIBE", "news")
    amqp = await world.amqp(shard)
    kafka = await world.kafka(shard)
    redis = await world.redis(shard)

    async def log_in():
        await (await world.amqp(shard)).close()

    async def declare_exchange():
        await amqp.call(Exchange.Declare(exchange="shop", exchange_type="topic", durable=True))
        await amqp.call(Queue.Bind(queue="orders", exchange="shop", routing_key="#"))

    async def metadata(topics):
        response = await kafka.call(METADATA, 12, topics=topics)
        assert {each.error_code for each in response.topics} == {0}

    async def publish():
        assert await redis.call("PUBLISH", "news", "hello") == 1

    async def scrape():
        overview = await shard.node.broker.overview.get(is_fresh=True).wait()
        assert not any(each.unavailable_partitions for each in overview.destinations)

    requests = {
        "Login": log_in,
        DECLARE_QUEUE: partial(amqp.call, declare_queue),
        "Declaring an existing exchange and binding": declare_exchange,
        "`Metadata` for one topic": partial(metadata, [{"name": "events"}]),
        "`Metadata` for all topics": partial(metadata, None),
        "Redis `PUBLISH` to one subscriber": publish,
        SCRAPE: scrape,
    }
    await world.settle()
    for request in requests.values():
        await request()
    await world.settle()
    return requests
