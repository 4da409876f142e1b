"""An archive has one history: copied disks, empty mount points, and moves. The node is simulated."""

from copy import deepcopy

import pytest
import trio

from plait.tools.backup.archive.archiver import Archiver
from plait.tools.backup.archive.errors import BackupInvalid, WrongHistory
from plait.tools.backup.archive.holds import Hold, store_hold
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.relocation import check_destination, copy_archive
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.tools.backup.archive.writer import Writer
from plait.wire.backup.operations import ConfirmCheckpoint
from tests.integration.backup.simulated_archive import KEEP_S, Site
from tests.integration.backup.test_tier_upkeep import read, settled_bytes, tiered
from tests.integration.backup.two_sites import of_kind, one_site
from tests.integration.virtual_time import in_virtual_time
from tests.sim.cluster.gateways.archives import restored_values
from tests.sim.object_store import Objects, SimStore


def archiver(site, objects, **fields):
    settings = ArchiveSettings("s3://simulated", b"", 1_000, None, **fields)
    return Archiver(site.cluster, SimStore(objects), settings, site.random)


async def assert_refused(site, objects, reason, is_node=True):
    before = dict(objects)
    with pytest.raises(WrongHistory, match=reason):
        await archiver(site, objects, is_node=is_node).write()
    if "another history" in reason:
        before |= {name: data for name, data in objects.items() if "/holds/" in name}
    assert dict(objects) == before


@pytest.mark.verify
@in_virtual_time
async def test_older_catalogue_is_refused_until_it_takes_over(plait_broker):
    catalogue = plait_broker.node.metadata.catalogue
    async with tiered(plait_broker) as (_, site, _, texts):
        await site.write()
        copied = deepcopy(catalogue.archives)
        await site.write(1)
        original = catalogue.archives
        catalogue.archives = copied
        await assert_refused(site, site.objects, "checkpoint 2 .* is from another history")

        site.archiver = archiver(site, site.objects, takes_over=True)
        backup = await site.write()
        assert backup.checkpoint.series == 3
        assert await restored_values(backup, "test.log") == texts
        await archiver(site, site.objects, is_node=True).write()
        catalogue.archives = original
        await assert_refused(site, site.objects, "another history")


@in_virtual_time
async def test_empty_mount_point_gets_nothing(plait_broker):
    async with plait_broker.connect() as client:
        site = Site(client, plait_broker.objects)
        await site.write()
        mounted = dict(site.objects)
        site.objects.clear()
        with pytest.raises(WrongHistory, match="lacks checkpoint 1"):
            await site.write()
        await assert_refused(site, site.objects, "check the mount")
        site.objects.update(mounted)
        assert (await site.write()).checkpoint.series == 1


@pytest.mark.verify
@in_virtual_time
async def test_same_url_for_another_place_gets_all_tiered_records(plait_broker):
    async with tiered(plait_broker) as (client, site, _, texts):
        await site.write()
        elsewhere = Site(client)
        elsewhere.random.seed(1)
        assert await restored_values(await elsewhere.write(1), "test.log") == texts
        await assert_refused(site, Objects(site.objects), "do not see what is written there", is_node=False)
        assert (await site.write()).checkpoint.number == 2


@pytest.mark.verify
@in_virtual_time
async def test_moved_archive_continues_only_when_it_is_complete(plait_broker):
    async with tiered(plait_broker) as (client, site, topic, texts):
        moved = Objects()
        old, new = (Archive(SimStore(objects), client.cluster_id, b"") for objects in (site.objects, moved))
        await site.write()
        await copy_archive(old, new)
        await topic.publish("meanwhile")
        await site.write(1)
        await assert_refused(site, moved, "lacks checkpoint 2")

        await check_destination(old, new)
        await copy_archive(old, new)
        assert moved == site.objects
        await archiver(site, moved, is_node=True).write()
        await assert_refused(site, site.objects, "lacks checkpoint 3")
        assert (await copy_archive(old, new)).objects == 0
        assert await read(topic) == [*texts, "meanwhile"]


@in_virtual_time
async def test_archive_is_not_copied_into_another(plait_broker):
    async with plait_broker.connect() as client:
        site = Site(client)
        places = Objects(), Objects()
        for objects in places:
            await archiver(site, objects).write()
        with pytest.raises(BackupInvalid, match="another history"):
            await check_destination(*(Archive(SimStore(objects), client.cluster_id, b"") for objects in places))


@in_virtual_time
async def test_checkpoint_that_was_stored_but_not_confirmed_is_continued(plait_broker):
    async with one_site(plait_broker) as sites:
        site = Site(sites.old, plait_broker.objects)
        site.cluster = sites.link
        for _ in range(2):
            await sites.link.interrupt(site.new_archiver().write(), of_kind(ConfirmCheckpoint))
            await trio.sleep(1)
        catalogue = plait_broker.node.metadata.catalogue
        catalogue.archives = catalogue.archives.from_sections(catalogue.archives.to_sections())
        checkpoint = (await site.write()).checkpoint
        assert (checkpoint.number, checkpoint.series) == (3, 1)


@in_virtual_time
async def test_old_url_is_not_late_after_a_move(plait_broker):
    async with plait_broker.connect() as client:
        site = Site(client, plait_broker.objects)
        await site.write()
        await trio.sleep(100)
        plait_broker.stored.url = "s3://new"
        settings = ArchiveSettings("s3://new", b"", 1_000, None, is_node=True)
        await Archiver(site.cluster, SimStore(Objects(site.objects)), settings, site.random).write()
        old, new = (await client.cluster_status())["archives"]
        assert (old["late"], old["error"]) == (False, "it has moved to s3://new")
        assert new["checkpoint"] == 2


@pytest.mark.verify
@in_virtual_time
async def test_take_over_warns_of_tiered_records_that_are_gone(plait_broker):
    async with tiered(plait_broker) as (client, site, topic, _):
        await site.write()
        for name in [name for name in site.objects if "-g" in name]:
            del site.objects[name]
        warnings = []
        taking = archiver(site, site.objects, takes_over=True)
        taking.on_problem = warnings.append
        await taking.write()
        assert "lacks the tiered records of 'test.log'" in warnings[0]
        assert "--checkpoint 1 --only" in warnings[0]

        site.archiver = site.new_archiver()
        for _ in range(3):
            await site.write(1)
        assert "test.log/0 before offset 100" in (await client.cluster_status())["archives"][0]["error"]
        await plait_broker.node.broker.logs.delete_records("test.log", 0, 100).wait()
        await topic.publish("after the gap")
        assert await read(topic) == ["after the gap"]


@pytest.mark.verify
@pytest.mark.parametrize("copied", ["checkpoints", "nothing"])
@in_virtual_time
async def test_new_url_without_the_tiered_records_is_refused(plait_broker, copied):
    async with tiered(plait_broker) as (_, site, _, _):
        await site.write()
        plait_broker.stored.url = "s3://new"
        unfinished = Objects({name: data for name, data in site.objects.items() if copied in name})
        await assert_refused(site, unfinished, "lacks the tiered records of 'test.log'")


@pytest.mark.verify
@in_virtual_time
async def test_hold_keeps_tiered_records_only_while_it_is_renewed(plait_broker):
    async with tiered(plait_broker) as (client, site, _, _):
        await site.write()
        packs = {name for name in site.objects if "-g" in name}
        await client.delete("log")
        archive = Archive(SimStore(site.objects), client.cluster_id, b"")
        for number in range(1, 10):
            await store_hold(archive, Hold(number, packs_up_to=1))
            await site.write(KEEP_S + 1)
        assert packs <= site.objects.keys()
        assert sum("/holds/" in name for name in site.objects) == 1
        assert "another cluster with the same id" in (await client.cluster_status())["archives"][0]["error"]

        assert await settled_bytes(site) < 20_000
        assert not any("/holds/" in name for name in site.objects)
        assert not (await client.cluster_status())["archives"][0]["error"]


@in_virtual_time
async def test_move_continues_after_both_places_stored_the_same_number(plait_broker):
    async with one_site(plait_broker) as sites:
        site = Site(sites.old, plait_broker.objects)
        await site.write()
        moved = Objects(site.objects)
        site.cluster = sites.link
        await sites.link.interrupt(archiver(site, moved, is_node=True).write(), of_kind(ConfirmCheckpoint))
        await site.write(1)

        old, new = (Archive(SimStore(objects), sites.old.cluster_id, b"") for objects in (site.objects, moved))
        with pytest.raises(BackupInvalid, match=r"otherwise delete .*/0000000002,"):
            await check_destination(old, new)
        del moved[new.path_of("0000000002")]
        await check_destination(old, new)
        await copy_archive(old, new)
        await archiver(site, moved, is_node=True).write()
        assert (await new.choose()).number == 3


@pytest.mark.verify
@in_virtual_time
async def test_busy_other_history_is_not_taken_for_a_second_archiver(plait_broker):
    catalogue = plait_broker.node.metadata.catalogue
    async with tiered(plait_broker) as (client, site, _, _):
        await site.write()
        copied = deepcopy(catalogue.archives)
        await site.write(1)
        settings = ArchiveSettings("s3://simulated", b"", 1_000, None, is_node=True)
        archive = Archive(SimStore(site.objects), client.cluster_id, b"")
        late = await Writer.open(site.cluster, archive, settings, site.random)
        await site.write(1)
        catalogue.archives = copied
        with pytest.raises(WrongHistory, match="another history"):
            await late.write(merges_tiers=False)
        assert Hold(2, packs_up_to=1).path_in(archive) in site.objects
