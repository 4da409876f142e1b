"""A standby stays small, and can be promoted whatever has happened to its archive."""

from contextlib import suppress
from random import Random

import pytest
import trio

from node.state.machine import PartitionState
from plait.tools.backup.archive.errors import BackupInvalid, Damaged
from plait.tools.backup.restore import standby
from plait.wire.backup.operations import AdvanceRestore, DropTopic, PrepareImport, PutPage, TrimImport
from plait.wire.errors import BadRequest, InUse, StorageFull
from replication.machine.interface import run_steps
from tests.integration.backup.two_sites import of_kind, two_sites
from tests.integration.virtual_time import in_virtual_time
from tests.sampling import sampled
from tests.sim.object_store import Objects


async def first_checkpoint(sites):
    for name in ("jobs", "idle", "deleted"):
        await (await sites.old.queue(name)).publish("first")
    await sites.write()


async def second_checkpoint(sites, replicates=True):
    """Make each kind of change that a standby cannot undo."""
    jobs = await sites.old.queue("jobs")
    await jobs.purge()
    await sites.old.delete("deleted")
    await sites.old.resize("jobs", partitions=2)
    await jobs.publish(sites.text(), partition=0)
    await (await sites.old.queue("added")).publish("second")
    return await sites.write(replicates)


async def check_is_first(sites):
    assert {queue.name for queue in await sites.new.list()} == {"jobs", "idle", "deleted"}
    for name in ("jobs", "idle", "deleted"):
        await (await sites.new.queue(name, partitions=1)).publish("new")
        assert await sites.texts(name) == ["first", "new"]


def dropped(sites):
    return {operation.name for operation in sites.link.sent if isinstance(operation, DropTopic)}


def held_offsets(sites, name):
    (group,) = sites.node.metadata.catalogue.topic(name).groups
    state = run_steps(PartitionState.restored(sites.node.replicas.partition_of(group).state.snapshot()))
    return [offset for first, last in state.live_entries() for offset in range(first, last + 1)]


@in_virtual_time
async def test_incomplete_checkpoint_changes_nothing_and_is_skipped(plait_broker):
    async with two_sites(plait_broker) as sites:
        await first_checkpoint(sites)
        follower = await sites.follow()
        added = await second_checkpoint(sites)
        for name in added:
            sites.replicate(added)
            sites.replica[name] = sites.objects[name][:10]
            with pytest.raises(Damaged, match=name):
                await follower.poll()
            with pytest.raises(Damaged, match=name):
                await sites.promote(2)
        assert await sites.promote() == 1
        assert "in place of checkpoint 2" in sites.warnings[0]
        assert not dropped(sites)
        assert not await follower.poll()
        await check_is_first(sites)


@pytest.mark.parametrize("is_older", sampled([False, True], [False]))
@in_virtual_time
async def test_half_loaded_checkpoint_is_undone(plait_broker, is_older):
    async with two_sites(plait_broker) as sites:
        sites.link.omits_origins = is_older
        await first_checkpoint(sites)
        follower = await sites.follow()
        added = await second_checkpoint(sites)
        await sites.link.interrupt(follower.poll(), of_kind(PutPage, name="jobs"))
        del sites.replica[added[-1]]
        sites.link.omits_origins = False
        assert await sites.promote() == 1
        assert ("idle" in dropped(sites)) == is_older
        await check_is_first(sites)


@pytest.mark.parametrize("coordinators", [3, 20])
@in_virtual_time
async def test_standby_with_another_number_of_coordinators_keeps_offsets(plait_broker, coordinators):
    async def next_text(client, subscription):
        events = await client.topic("events")
        async with events.subscribe(subscription, from_="beginning") as consumer:
            message = await anext(consumer)
            await consumer.commit()
        return message.text

    subscriptions = [f"reader-{number}" for number in range(10)]
    async with two_sites(plait_broker, new_coordinators=coordinators) as sites:
        await (await sites.old.topic("events")).publish_many(["first", "second", "third"])
        for text in ("first", "second"):
            for subscription in subscriptions:
                assert await next_text(sites.old, subscription) == text
            await sites.write()
            await sites.follow()
        await sites.promote()
        assert (await sites.new.cluster_status())["coordinators"] == coordinators
        for subscription in subscriptions:
            assert await next_text(sites.new, subscription) == "third"


@in_virtual_time
async def test_standby_without_origins_continues_without_loading_again(plait_broker):
    async with two_sites(plait_broker) as sites:
        sites.link.omits_origins = True
        await first_checkpoint(sites)
        await sites.follow()
        sites.link.omits_origins = False
        await second_checkpoint(sites)
        await sites.follow()
        assert await sites.promote() == 2
        assert dropped(sites) == {"deleted"}


@pytest.mark.parametrize("is_older", sampled([False, True], [False]))
@pytest.mark.parametrize("fails", [of_kind(PutPage, name="jobs"), of_kind(AdvanceRestore, step="unmarked")])
@in_virtual_time
async def test_interrupted_promotion_outlives_its_checkpoint(plait_broker, fails, is_older):
    async with two_sites(plait_broker) as sites:
        sites.link.omits_origins = is_older
        await first_checkpoint(sites)
        await sites.follow()
        await sites.old.exchange("later", "fanout")
        added = await second_checkpoint(sites)
        await sites.link.interrupt(sites.promote(), fails)
        del sites.replica[added[-1]]
        sites.link.omits_origins = False
        assert await sites.promote() == 1
        assert "check exchange 'later'" in sites.warnings[-1]
        await check_is_first(sites)


@in_virtual_time
async def test_another_checkpoint_never_deletes_what_an_early_client_published(plait_broker):
    async with two_sites(plait_broker) as sites:
        await first_checkpoint(sites)
        await sites.follow()
        await sites.link.interrupt(sites.promote(), of_kind(AdvanceRestore))
        await (await sites.new.queue("idle")).publish("early")
        await second_checkpoint(sites)
        sites.remove_checkpoint(1)
        with pytest.raises(InUse, match="would replace idle"):
            await sites.promote()
        assert await sites.texts("idle") == ["first", "early"]
        await sites.new.delete("idle")
        assert await sites.promote() == 2


@in_virtual_time
async def test_old_copy_of_the_archive_takes_a_standby_back_only_on_request(plait_broker):
    async with two_sites(plait_broker) as sites:
        await first_checkpoint(sites)
        await second_checkpoint(sites)
        await sites.follow()
        sites.remove_checkpoint(2)
        for command in (sites.follow, sites.promote):
            with pytest.raises(InUse, match="--checkpoint 1 to go back"):
                await command()
        assert await sites.promote(1) == 1
        await check_is_first(sites)


@in_virtual_time
async def test_standby_knows_its_archive_by_content(plait_broker):
    async with two_sites(plait_broker) as sites:
        await first_checkpoint(sites)
        await sites.follow()
        sites.url = "s3://moved"
        sites.replica = Objects(
            {name.replace(sites.old.cluster_id, "copy"): data for name, data in sites.replica.items()}
        )
        follower = await sites.follow()
        assert [archive["url"] for archive in (await sites.new.cluster_status())["archives"]] == [
            "s3://moved/copy"
        ]

        sites.start_archive(Objects(), "s3://other")
        await sites.write()
        await sites.write()
        sites.replica.clear()
        sites.replica.update(
            {name.replace(sites.old.cluster_id, "copy"): data for name, data in sites.objects.items()}
        )
        for command in (follower.poll, sites.follow, sites.promote):
            with pytest.raises(BackupInvalid, match="another archive"):
                await command()
        assert not dropped(sites)
        await sites.follow(2)
        assert await sites.promote() == 2
        await check_is_first(sites)


@in_virtual_time
async def test_follower_keeps_up_if_the_newest_checkpoint_is_always_incomplete(plait_broker):
    async with two_sites(plait_broker) as sites:
        await first_checkpoint(sites)
        follower = await sites.follow()
        late = []
        for number in range(1, 4):
            await (await sites.old.queue("jobs")).publish(sites.text())
            added = await sites.write(replicates=False)
            sites.replicate(late + added[:-1])
            late = added[-1:]
            with pytest.raises(Damaged):
                await follower.poll()
            assert len(held_offsets(sites, "jobs")) == number


@in_virtual_time
async def test_late_requests_of_a_follower_cannot_change_a_promotion(plait_broker):
    async with two_sites(plait_broker) as sites:
        await first_checkpoint(sites)
        follower = await sites.follow()
        await second_checkpoint(sites)
        sites.link.sent.clear()
        await follower.poll()
        late = [
            operation
            for operation in sites.link.sent
            if isinstance(operation, DropTopic | PrepareImport | PutPage)
        ]
        await sites.link.interrupt(sites.promote(1), of_kind(AdvanceRestore))
        for operation in late:
            if operation.name != "added" and getattr(operation, "partition", 0) == 0:
                with suppress(InUse, BadRequest):
                    await sites.link.run(operation)
        assert await sites.promote() == 1
        await check_is_first(sites)


@in_virtual_time
async def test_consumed_messages_are_freed_even_if_the_archive_keeps_them(plait_broker, monkeypatch):
    monkeypatch.setattr(standby, "PAGE_BYTES", 50)
    async with two_sites(plait_broker) as sites:
        jobs = await sites.old.queue("jobs")
        for _ in range(3):
            await jobs.publish("tomorrow", delay_s=86_400)
            await jobs.publish(sites.text())
        await sites.write()
        follower = await sites.follow()
        assert not any(map(of_kind(TrimImport), sites.link.sent))
        for message in await jobs.receive(3):
            await message.ack()
        await sites.write()
        await follower.poll()
        assert held_offsets(sites, "jobs") == [0, 2, 4]
        await sites.promote(1)
        assert len(await sites.texts("jobs")) == 3


@pytest.mark.verify
@in_virtual_time
async def test_compacted_records_are_freed(plait_broker):
    async with two_sites(plait_broker) as sites:
        prices = await sites.old.topic("prices", cleanup="compact")
        await sites.write()
        follower = await sites.follow()
        for number in range(3):
            await prices.publish("kept", key=f"new {number}")
            for _ in range(5):
                await prices.publish(sites.text(), key="busy")
            await sites.write()
            await follower.poll()
        await trio.sleep(120)
        kept = [record.offset async for record in prices.read(to_end=True)]
        assert len(kept) < 10
        await sites.write()
        await follower.poll()
        assert held_offsets(sites, "prices") == kept
        await sites.promote()
        assert [record.offset async for record in (await sites.new.topic("prices")).read(to_end=True)] == kept


@in_virtual_time
async def test_promotion_warns_of_tiered_records_that_the_nodes_can_no_longer_read(plait_broker):
    async with two_sites(plait_broker, shares_archive=True) as sites:
        log = await sites.old.topic("log", local_retention_ms=1)
        await log.publish(sites.text(400_000))
        for _ in range(3):
            await sites.write()
        await sites.follow()
        assert not held_offsets(sites, "log")
        sites.objects.clear()
        await sites.promote()
        assert "check the nodes' --archive" in sites.warnings[0]


@pytest.mark.verify
@pytest.mark.parametrize("seed", sampled(range(40), [0]))
@in_virtual_time
async def test_promotion_gives_one_checkpoint_after_any_order_of_objects_and_failures(plait_broker, seed):
    random = Random(seed)
    async with two_sites(plait_broker, shares_archive=seed % 2 == 1) as sites:
        jobs = await sites.old.queue("jobs", lease_ms=3_600_000)
        log = await sites.old.topic("log", local_retention_ms=1)
        await sites.write()
        follower = await sites.follow()
        waiting = []
        logged = []
        expected = {1: ([], [])}
        in_transit = []
        sites.link.fails = lambda operation: random.random() < 0.04
        for number in range(2, 10):
            for _ in range(random.randrange(4)):
                await jobs.publish(sites.text(100))
                logged.append(sites.text(100))
                await log.publish(logged[-1])
            waiting += await jobs.receive(10, wait_s=0)
            for message in random.sample(waiting, random.randint(0, len(waiting))):
                await message.ack()
                waiting.remove(message)
            expected[number] = ([message.text for message in waiting], list(logged))
            in_transit += await sites.write(replicates=False)
            random.shuffle(in_transit)
            late = random.randrange(3)
            sites.replicate(in_transit[late:])
            del in_transit[late:]
            with suppress(Damaged, StorageFull):
                if random.random() < 0.3:
                    follower = await sites.follower()
                await follower.poll()
        while (await sites.new.cluster_status())["restoring"]:
            with suppress(Damaged, StorageFull):
                number = await sites.promote(random.choice([None, random.randint(1, 9)]))
        records = [record.text async for record in (await sites.new.topic("log")).read(to_end=True)]
        assert (await sites.texts("jobs"), records) == expected[number]
