"""`describe`, the overview behind the console and the metrics, and the stuck reasons count messages alike."""

from contextlib import suppress
from random import Random

import pytest
import trio

from tests.integration.zones.cluster import in_zones
from tests.sampling import sampled


class Aborted(Exception):
    pass


async def publish_and_abort(client, target, count=1):
    with suppress(Aborted):
        async with client.transaction("aborting") as transaction:
            for _ in range(count):
                await transaction.publish(target, b"aborted")
            await transaction._prepare()  # sends the batch
            raise Aborted


async def overview_of(zones, name):
    await trio.sleep(2)  # an overview is cached
    overview = await zones.nodes[1].broker.overview.get().wait()
    return next(row for row in overview.destinations if row.name == name)


async def figures(zones, topic):
    """Return each subscription's backlog, leased records and reasons, once both reports agree on them."""
    row = await overview_of(zones, topic.name)
    listed = {each.name: (each.backlog, each.leased, codes(each.stuck)) for each in row.subscriptions}
    for each in await zones.nodes[2].broker.admin.subscriptions(topic.name).wait():
        is_shared = each.kind == "shared"
        counts = (each.backlog_records, each.leased) if is_shared else (each.lag_records, 0)
        assert (*counts, codes(each.stuck or [])) == listed[each.subscription]
    return listed


def codes(reasons):
    return [reason.code for reason in reasons if reason.severity == "warning"]


async def prepare(zones):
    client = await zones.sdk(1)
    topic = await client.topic("events")
    await topic.create_subscription("shared", from_="beginning")
    await zones.nodes[1].broker.offsets.commit("stream", "events", [(0, 0)]).wait()
    return client, topic


@pytest.mark.verify
@in_zones()
async def test_subscriptions_behind_only_an_aborted_transaction_are_caught_up(zones):
    client, topic = await prepare(zones)
    await publish_and_abort(client, topic)
    await trio.sleep(60)
    assert await figures(zones, topic) == {"shared": (0, 0, []), "stream": (0, 0, [])}

    await topic.publish(b"new")
    assert all(each.oldest_age_ms < 10_000 for each in (await overview_of(zones, "events")).subscriptions)


@pytest.mark.verify
@in_zones()
async def test_an_open_transaction_is_in_flight_and_is_named_as_the_reason(zones):
    client, topic = await prepare(zones)
    queue = await client.queue("jobs")
    async with client.transaction("slow", timeout_s=120) as transaction:
        await transaction.publish(topic, b"open")
        await transaction.publish(queue, b"open")
        await transaction._prepare()
        await trio.sleep(40)

        reasons = ["open_transaction"]
        assert await figures(zones, topic) == {"shared": (1, 1, reasons), "stream": (1, 0, reasons)}
        [described] = (await queue.describe()).details["partitions_detail"]
        assert described["leased"] == (await overview_of(zones, "jobs")).leased == 1


@in_zones()
async def test_a_group_is_described_with_the_same_lag(zones):
    client, topic = await prepare(zones)
    await topic.publish(b"kept")
    await publish_and_abort(client, topic, 3)
    async with topic.subscribe("group", group=True, from_="beginning", auto_commit_s=None) as member:
        await anext(member)
        [described] = (await client.describe_group("group"))["topics"]
    assert described["partitions"][0]["lag"] == 1


@pytest.mark.parametrize("seed", sampled(range(20), [0]))
@in_zones()
async def test_lag_is_the_number_of_records_that_a_reader_gets(zones, seed):
    random = Random(seed)
    client, topic = await prepare(zones)
    for _ in range(12):
        if random.random() < 0.5:
            await publish_and_abort(client, topic, random.randint(1, 3))
        else:
            await topic.publish_many([b"kept"] * random.randint(1, 3))
    offsets = [message.offset async for message in topic.read(to_end=True)]
    committed = random.randint(0, offsets[-1])
    await zones.nodes[1].broker.offsets.commit("stream", "events", [(0, committed)]).wait()

    listed = await figures(zones, topic)

    assert listed["shared"][0] == len(offsets)
    assert listed["stream"][0] == len([offset for offset in offsets if offset >= committed])
