"""What an archiver uploads, keeps and deletes over time. The node and the store are simulated."""

import pytest
import trio

from plait.cli.common.backups import cluster_of
from plait.tools.backup.archive.copier import SMALL_EXTENTS_MAX
from plait.tools.backup.archive.cut import open_cut
from plait.tools.backup.archive.errors import BackupInvalid, Fenced, StoreFailed
from plait.wire.backup.operations import CUT_IDLE_MS, ReadBatches, ReadState, TakeCut
from plait.wire.errors import NotFound
from tests.integration.backup.simulated_archive import KEEP_S, Site
from tests.integration.virtual_time import in_virtual_time
from tests.sim.cluster.gateways.archives import restored_values


@pytest.mark.verify
@in_virtual_time
async def test_only_new_messages_are_uploaded_and_consumed_ones_expire(plait_broker):
    async with plait_broker.connect() as client:
        site, queue, topic = Site(client), await client.queue("jobs"), await client.topic("log")
        await queue.publish_many(site.texts(100))
        await topic.publish_many(kept := site.texts(1))
        assert 1_000_000 < (await site.write()).checkpoint.uploaded_bytes < 1_200_000
        site.archiver = site.new_archiver()
        assert (await site.write()).checkpoint.uploaded_bytes == 0
        await queue.publish_many(site.texts(1))
        assert 10_000 < (await site.write()).checkpoint.uploaded_bytes < 15_000
        await queue.purge()
        for _ in range(4):
            backup = await site.write(KEEP_S + 1)
        assert await restored_values(backup, "test.log") == kept
        assert sum(map(len, site.objects.values())) < 20_000


@pytest.mark.verify
@in_virtual_time
async def test_messages_between_acknowledged_ones_are_kept(plait_broker):
    async with plait_broker.connect() as client:
        site, queue, waiting = Site(client), await client.queue("jobs", lease_ms=3_600_000), []
        for _ in range(30):
            await queue.publish_many(site.texts(10, 100))
            waiting += await queue.receive(10)
            for message in site.random.sample(waiting, site.random.randrange(len(waiting))):
                await message.ack()
                waiting.remove(message)
            assert await restored_values(await site.write(2), "test.jobs") == [e.value.decode() for e in waiting]


@pytest.mark.verify
@in_virtual_time
async def test_index_of_a_slow_topic_stays_small(plait_broker):
    async with plait_broker.connect() as client:
        site, topic = Site(client), await client.topic("log")
        for text in (texts := site.texts(SMALL_EXTENTS_MAX + 2, 500)):
            await topic.publish(text)
            backup = await site.write()
        assert len(backup.partitions["test.log", 0].extents) == 2
        assert await restored_values(backup, "test.log") == texts


@pytest.mark.verify
@in_virtual_time
async def test_full_store_keeps_the_last_checkpoint(plait_broker):
    def refuse(name, data):
        raise OSError("No space left on device")

    async with plait_broker.connect() as client:
        site, queue = Site(client), await client.queue("jobs")
        await site.write()
        before, site.objects.create = dict(site.objects), refuse
        await queue.publish("new")
        with pytest.raises(StoreFailed, match="No space"):
            await site.write(100 * KEEP_S)
        assert site.objects == before
        assert (await client.cluster_status())["archives"][0]["late"]
        del site.objects.create
        assert await restored_values(await site.write(), "test.jobs") == ["new"]


@in_virtual_time
async def test_writer_is_fenced_even_if_its_next_number_has_expired(plait_broker):
    async with plait_broker.connect() as client:
        site = Site(client)
        await site.write()
        stale, site.archiver = site.archiver, site.new_archiver()
        for _ in range(3):
            await site.write(KEEP_S + 1)
        before = dict(site.objects)
        with pytest.raises(Fenced):
            await stale.write()
        assert site.objects == before
        await stale.write_single()
        assert (await client.cluster_status())["archives"][0]["checkpoint"] == 5
        site.objects.create = site.objects.__setitem__
        with pytest.raises(BackupInvalid, match="If-None-Match"):
            await site.new_archiver().write()


@in_virtual_time
async def test_cut_lasts_while_its_owner_does(plait_broker):
    async with plait_broker.connect() as client:
        cluster = cluster_of(client)
        abandoned = await cluster.run(TakeCut())
        async with open_cut(cluster, False) as kept:
            await trio.sleep(2 * CUT_IDLE_MS / 1_000)
            assert (await cluster.run(ReadState(kept.id, kept.parts[1], 0))).data
        for cut in (abandoned, kept):
            with pytest.raises(NotFound, match="interrupted"):
                await cluster.run(ReadState(cut.id, cut.parts[1], 0))


@pytest.mark.parametrize("action", ["purge", "delete"])
@in_virtual_time
async def test_messages_stay_on_disk_until_the_cut_is_released(plait_broker, action):
    async with plait_broker.connect() as client:
        cluster, queue, store = cluster_of(client), await client.queue("jobs"), plait_broker.node.store
        await queue.publish_many(["x"] * 5)
        async with open_cut(cluster, False) as cut:
            await getattr(queue, action)()
            await trio.sleep(10)
            await (log := store.log((part := cut.parts[-1]).group)).snapshot_now()
            assert list(log.live) == [(0, 4)]
            assert (await cluster.run(ReadBatches(cut.id, part, 0, 5))).records == 5
        await trio.sleep(10)
        assert not (log.live if action == "purge" else store.has(part.group))
