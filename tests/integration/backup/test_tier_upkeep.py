"""When tiered records leave the nodes and the archive. The node and the store are simulated."""

from contextlib import asynccontextmanager

import pytest
import trio

import plait
from plait.tools.backup.archive.errors import Damaged
from plait.tools.backup.restore.loader import Loader
from plait.tools.backup.restore.restore import Restore
from plait.wire.backup.operations import DescribeTarget
from tests.integration.backup.simulated_archive import KEEP_S, Site
from tests.integration.virtual_time import in_virtual_time
from tests.sampling import sampled
from tests.sim.cluster.gateways.archives import restored_values

pytestmark = pytest.mark.slow


@asynccontextmanager
async def tiered(broker):
    """Yield a topic with 1 MB that is due to leave the node."""
    async with broker.connect() as client:
        site, topic = Site(client, broker.objects), await client.topic("log", local_retention_ms=1)
        await topic.publish_many(texts := site.texts(100))
        await trio.sleep(1)
        yield client, site, topic, texts


async def local_start(client, name="log"):
    return (await client.describe(name)).details["partitions_detail"][0]["local_start"]


async def read(topic, start="beginning"):
    async with topic.read(from_=start, to_end=True) as reader:
        return [each.value.decode() async for each in reader]


async def settled_bytes(site):
    for _ in range(7):
        await site.write(KEEP_S + 1)
    return sum(map(len, site.objects.values()))


@pytest.mark.verify
@in_virtual_time
async def test_records_stay_on_the_node_until_their_copy_is_verified(plait_broker):
    async with tiered(plait_broker) as (client, site, topic, texts):
        create = site.objects.create
        site.objects.create = lambda name, data: create(name, data[::-1] if len(data) > 10_000 else data)
        await site.write()
        assert await local_start(client) == 0
        assert "was changed" in (await client.cluster_status())["archives"][0]["error"]
        site.objects.create = create
        await site.write(1)
        assert await local_start(client) == 100
        assert await read(topic) == texts
        assert 1_000_000 < await settled_bytes(site) < 1_200_000


@pytest.mark.verify
@pytest.mark.parametrize("how", ["topic", "records", "retention"])
@in_virtual_time
async def test_a_deletion_frees_the_archive_when_no_checkpoint_needs_it(plait_broker, how):
    async with tiered(plait_broker) as (client, site, topic, texts):
        await site.write()
        before = await site.write(1)
        if how == "records":
            await plait_broker.node.broker.logs.delete_records("test.log", 0, None).wait()
        else:
            await (client.delete("log") if how == "topic" else topic.change(retention_ms=1))
        for _ in range(4):
            await site.write(2)
        assert await restored_values(before, "test.log") == texts
        assert await settled_bytes(site) < 20_000


@pytest.mark.verify
@pytest.mark.parametrize("damage", sampled(["is missing", "is truncated", "was changed"], quick=["was changed"]))
@in_virtual_time
async def test_a_damaged_object_is_named_and_costs_no_delivery(plait_broker, damage):
    async with tiered(plait_broker) as (_, site, topic, texts):
        await site.write()
        data = site.objects.pop(name := max(site.objects, key=lambda each: len(site.objects[each])))
        if damage != "is missing":
            site.objects[name] = data[:9] if damage == "is truncated" else data[::-1]
        with pytest.raises(plait.Unavailable, match=f"{name} {damage} .offsets 0 to"):
            await read(topic)
        await topic.publish("recent")
        assert await read(topic, 100) == ["recent"]
        async with topic.subscribe("late", shared=True, from_="beginning", max_deliveries=1) as consumer:
            await trio.sleep(100)
            assert f"{name} {damage}" in str(await topic.subscriptions())
            site.objects[name] = data
            for text in texts:
                message = await anext(aiter(consumer))
                assert message.value.decode() == text
                await message.ack()


@pytest.mark.verify
@in_virtual_time
async def test_a_restored_topic_outlives_its_source(plait_broker):
    async with tiered(plait_broker) as (client, site, _, texts):
        await site.write()
        await (backup := await site.write(1)).share_tiers(site.cluster)
        await client.delete("log")
        loader = Loader(site.cluster, backup, "single", {"test.log": "test.copy"})
        await loader.put_entry(backup.topics["test.log"])
        await loader.put_messages(loader.sections)
        await settled_bytes(site)  # a slow restore
        await loader.finish(pause_expiry=False)
        assert await local_start(client, "copy") == 100
        assert await settled_bytes(site) < 1_200_000
        assert await read(await client.topic("copy")) == texts


@pytest.mark.verify
@in_virtual_time
async def test_a_restore_fails_if_its_checkpoint_expires_before_its_first_write(plait_broker):
    async with tiered(plait_broker) as (client, site, topic, texts):
        await site.write()
        await (backup := await site.write(1)).share_tiers(site.cluster)
        await topic.publish("later")
        await settled_bytes(site)
        loader = Loader(site.cluster, backup, "single", {"test.log": "test.copy"})
        await loader.put_entry(backup.topics["test.log"])
        with pytest.raises(Damaged, match="has expired"):
            await loader.put_messages(loader.sections)
        await client.delete("copy")
        target = await site.cluster.run(DescribeTarget(with_entries=True))
        restore = Restore(site.cluster, target, "", allow_anonymous=False, pause_expiry=False)
        await restore.only(await site.write(), {"test.log": "test.copy"})
        assert await read(await client.topic("copy")) == [*texts, "later"]


@in_virtual_time
async def test_a_lost_object_does_not_prevent_a_restore_of_the_rest(plait_broker):
    async with tiered(plait_broker) as (client, site, topic, _):
        await site.write()
        await topic.publish("recent")
        backup = await site.write(1)
        lost = site.objects.pop(name := max(site.objects, key=lambda each: len(site.objects[each])))
        with pytest.raises(Damaged, match="the same --archive"):
            await backup.verify()
        target = await site.cluster.run(DescribeTarget(with_entries=True))
        restore = Restore(site.cluster, target, "", allow_anonymous=False, pause_expiry=False)
        await restore.only(backup, {"test.log": "test.copy"})
        assert "is missing (test.log/0, before offset 100)" in restore.warnings[0]
        assert await read(await client.topic("copy"), 100) == ["recent"]
        for _ in range(2):
            await site.write(1)
        error = (await client.cluster_status())["archives"][0]["error"]
        assert "only copy of records of test.log/0 before offset 100, test.copy/0 before offset 100" in error
        site.objects[name] = lost
        for _ in range(2):
            await site.write(1)
        assert not (await client.cluster_status())["archives"][0]["error"]


@in_virtual_time
async def test_a_subscription_in_more_partitions_than_the_cache_holds_downloads_each_once(
    plait_broker, monkeypatch
):
    monkeypatch.setattr("node.records.archive_cache.CACHE_BYTES", 300_000)
    async with plait_broker.connect() as client:
        site, topic = (
            Site(client, plait_broker.objects),
            await client.topic("log", partitions=8, local_retention_ms=1),
        )
        for number, text in enumerate(texts := site.texts(160, 5_000)):
            await topic.publish(text, partition=number % 8)
        await site.write(1)
        async with topic.subscribe("late", shared=True, from_="beginning", prefetch=8) as consumer:
            for _ in texts:
                await (await anext(aiter(consumer))).ack()
        cache = plait_broker.node.replicas.archive
        assert 800_000 < cache.downloaded_bytes < 1_000_000
        await trio.sleep(60)
        assert cache._size_bytes <= 300_000


@pytest.mark.parametrize("is_damaged", [False, True])
@in_virtual_time
async def test_neighbouring_extents_share_a_request_but_not_their_damage(plait_broker, is_damaged):
    async with plait_broker.connect() as client:
        site, topic = Site(client, plait_broker.objects), await client.topic("log", local_retention_ms=1)
        for text in (texts := site.texts(6, 300_000)):
            await topic.publish(text)
        await site.write(1)
        sizes, get, found = [], site.objects.read, []
        site.objects.read = lambda name, start, size: sizes.append(size) or get(name, start, size)
        if is_damaged:
            name = max(site.objects, key=lambda each: len(site.objects[each]))
            site.objects[name] = site.objects[name][:-100_000] + bytes(100) + site.objects[name][-99_900:]
        with trio.move_on_after(10):
            async with topic.read(from_="beginning") as reader:
                async for each in reader:
                    found += [each.value.decode()]
        assert found == texts[: 6 - is_damaged]
        assert is_damaged or sum(each > 100_000 for each in sizes) == 2


@pytest.mark.verify
@pytest.mark.parametrize("restarts", [False, True])
@in_virtual_time
async def test_an_object_that_stays_unreadable_counts_as_damaged(plait_broker, restarts):
    async def status_after_a_while():
        for _ in range(20):
            await site.write(0.1)
        return (await client.cluster_status())["archives"][0]

    def read_unless_tiered(name, *arguments):
        if name in frozen:
            raise OSError("it is in an archival storage class")
        return read_any(name, *arguments)

    async with tiered(plait_broker) as (client, site, _, _):
        await site.write()
        await site.write(1)
        frozen = {name for name in site.objects if "-g" in name}
        read_any = site.objects.read
        site.objects.read = read_unless_tiered
        if restarts:
            site.archiver = site.new_archiver()
        status = await status_after_a_while()
        assert status["damaged_objects"]
        assert "cannot be read (it is in an archival storage class); put it back" in status["error"]
        frozen.clear()
        assert not (await status_after_a_while())["damaged_objects"]
