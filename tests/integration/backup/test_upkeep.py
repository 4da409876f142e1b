"""Merging small tiered objects, and finding damage before a reader does. The node is simulated."""

import pytest
import trio

from plait.tools.backup.archive.format import is_tier_pack
from plait.tools.backup.archive.packs import PackWriter, own_packs
from tests.integration.backup.simulated_archive import KEEP_S, Site
from tests.integration.backup.test_tier_upkeep import read, settled_bytes
from tests.integration.virtual_time import in_virtual_time
from tests.sim.cluster.gateways.archives import restored_values


async def status_after(client, site, checkpoints):
    for _ in range(checkpoints):
        await trio.sleep(0.25)
        await site.archiver.write()
    return (await client.cluster_status())["archives"][0]


@pytest.mark.verify
@in_virtual_time
async def test_archive_with_a_pack_for_each_extent_shrinks(plait_broker, monkeypatch):
    async def add_alone(packs, data, kind=None, add=PackWriter.add):
        if kind is None or not kind.name_suffix:
            return await add(packs, data)
        blob = await add(packs, data, own_packs(7))
        packs.close(own_packs(7))
        return blob

    async def merge_nothing(*_):
        return {}

    async with plait_broker.connect() as client:
        site = Site(client, plait_broker.objects)
        topic = await client.topic("log", local_retention_ms=1)
        texts = site.texts(40, 100)
        with monkeypatch.context() as like_version_3:
            like_version_3.setattr(PackWriter, "add", add_alone)
            like_version_3.setattr("plait.tools.backup.archive.tiers.merger.Merger.merge", merge_nothing)
            for text in texts:
                await topic.publish(text)
                await status_after(client, site, 1)
        assert sum(map(is_tier_pack, site.objects)) >= len(texts)
        site.archiver = site.new_archiver()
        await settled_bytes(site)
        assert sum(map(is_tier_pack, site.objects)) == 2
        assert await read(topic) == texts
        assert await restored_values(await site.write(), "test.log") == texts


@in_virtual_time
async def test_small_topic_does_not_keep_a_deleted_one_in_their_shared_pack(plait_broker):
    async with plait_broker.connect() as client:
        site = Site(client, plait_broker.objects)
        small, large = [await client.topic(name, local_retention_ms=1) for name in ("small", "large")]
        await small.publish("kept")
        await large.publish_many(site.texts(10))
        await site.write(1)
        assert sum(map(is_tier_pack, site.objects)) == 2
        await client.delete("large")
        assert await settled_bytes(site) < 20_000
        assert await read(small) == ["kept"]


@pytest.mark.parametrize("problem", ["is missing", "is truncated", "was changed"])
@pytest.mark.parametrize("needed_by", ["the nodes", "an earlier checkpoint"])
@in_virtual_time
async def test_damage_is_counted_until_the_object_is_back(plait_broker, needed_by, problem):
    async with plait_broker.connect() as client:
        site = Site(client, plait_broker.objects)
        await site.write()
        if needed_by == "the nodes":
            await (await client.topic("log", local_retention_ms=1)).publish_many(site.texts(1))
            await site.write(1)
            await site.write(KEEP_S)
        else:
            await (await client.queue("jobs")).publish_many(site.texts(1))
            await site.write()
            await client.delete("jobs")
            await site.write()
        name = max(site.objects, key=lambda name: len(site.objects[name]))
        data = site.objects.pop(name)
        if problem != "is missing":
            site.objects[name] = data[:9] if problem == "is truncated" else data[::-1]

        for checkpoints in 20, 1:
            site.archiver = site.new_archiver()
            status = await status_after(client, site, checkpoints)
            assert status["damaged_objects"] == 1
            assert f"{name} {problem}" in status["error"]
        site.objects[name] = data
        assert (await status_after(client, site, 3))["damaged_objects"] == 0


@in_virtual_time
async def test_store_that_refuses_deletions_still_gets_checkpoints_and_checks(plait_broker):
    def refuse(names):
        raise OSError("Access Denied")

    async with plait_broker.connect() as client:
        site = Site(client, plait_broker.objects)
        site.objects.delete_many = refuse
        await (await client.topic("log", local_retention_ms=1)).publish_many(site.texts(1))
        await settled_bytes(site)
        assert "Access Denied" in (await status_after(client, site, 1))["error"]
        del site.objects[max(site.objects, key=lambda name: len(site.objects[name]))]
        assert (await status_after(client, site, 8))["damaged_objects"] == 1


@pytest.mark.parametrize("number", [1, 2])
@in_virtual_time
async def test_lost_checkpoint_stays_counted(plait_broker, number):
    async with plait_broker.connect() as client:
        site = Site(client, plait_broker.objects)
        await status_after(client, site, 3)
        del site.objects[f"{client.cluster_id}/checkpoints/{number:010}"]
        assert (await status_after(client, site, 12))["damaged_objects"] == 1
