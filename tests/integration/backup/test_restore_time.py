"""A restore loads the checkpoint that the operator means, or says why it cannot tell."""

import time

import pytest
import trio
from msgspec.structs import replace

from plait.cli.commands.restore import Choices
from plait.tools.backup.archive.errors import BackupInvalid
from plait.tools.backup.restore.choice import When, choose_checkpoint, newest_first
from plait.wire.backup.operations import AdvanceRestore, PutPage
from plait.wire.errors import InUse
from tests.integration.backup.two_sites import of_kind, one_site, two_sites
from tests.integration.virtual_time import in_virtual_time
from tests.sampling import sampled

HOUR_MS = 3_600_000


async def write_history(sites, count=3, pause_s=10):
    """Checkpoint N has N messages. Return the times of the checkpoints."""
    for number in range(1, count + 1):
        await (await sites.old.queue("jobs")).publish(str(number))
        await sites.write()
        await trio.sleep(pause_s)
    return [checkpoint.time_ms for checkpoint in sites.checkpoints.values()]


@pytest.mark.verify
@in_virtual_time
async def test_doubtful_times_are_refused_and_leave_the_cluster_usable(plait_broker):
    async with two_sites(plait_broker) as sites:
        first, second = await write_history(sites, 2, pause_s=100)
        for when, cause in [
            ({"time_ms": second + HOUR_MS}, "in the future"),
            ({"time_ms": first - 1}, "the oldest is of"),
            ({"time_ms": second - 1}, "archiving had stopped.*--checkpoint 1"),
            ({"age_ms": 1_000}, "archiving had stopped.*--checkpoint 2"),
            ({"time_ms": second, "local_time_ms": first}, "no zone"),
            ({"time_ms": second, "local_time_ms": first - HOUR_MS}, "no zone"),
        ]:
            with pytest.raises(BackupInvalid, match=cause):
                await sites.restore(**when)
        assert await sites.restore(time_ms=first, local_time_ms=first) == 1
        assert "read as UTC" in sites.warnings[0]


@in_virtual_time
async def test_ages_count_from_the_clusters_clock(plait_broker, monkeypatch):
    async with one_site(plait_broker) as sites:
        times = await write_history(sites)
        monkeypatch.setattr("plait.tools.backup.restore.run.local_time_ms", lambda: times[-1] + HOUR_MS)
        assert await sites.restore("jobs", "copy", age_ms=15_000) == 2
        assert "this machine's clock" in sites.warnings[0]

        archive = await sites.archive()
        slow_ms = times[0] - HOUR_MS
        with pytest.raises(BackupInvalid, match="a clock is wrong"):
            await choose_checkpoint(archive, When(age_ms=0), slow_ms, [])
        assert (await choose_checkpoint(archive, When(time_ms=times[1]), slow_ms, [])).number == 2

        await trio.sleep(60)
        await sites.restore("jobs", "latest")
        assert "archiving has stopped" in sites.warnings[0]


@pytest.mark.parametrize("only", [None, "jobs"])
@in_virtual_time
async def test_only_the_same_age_resumes(plait_broker, only):
    async with two_sites(plait_broker) as sites:
        await write_history(sites)
        await sites.link.interrupt(sites.restore(only, age_ms=15_000), of_kind(PutPage))
        for other in ({}, {"age_ms": 25_000}, {"age_ms": 0}):
            with pytest.raises(InUse, match="continue with --checkpoint 2"):
                await sites.restore(only, **other)
        await trio.sleep(30)
        assert await sites.restore(only, age_ms=15_000) == 2
        assert await sites.texts("jobs") == ["1", "2"]


@pytest.mark.parametrize("number", sampled([1, 3], [3]))
@in_virtual_time
async def test_interrupted_restore_of_a_cluster_can_change_its_checkpoint(plait_broker, number):
    async with two_sites(plait_broker) as sites:
        await write_history(sites)
        await sites.link.interrupt(sites.restore(age_ms=15_000), of_kind(AdvanceRestore))
        sites.remove_checkpoint(2)
        with pytest.raises(BackupInvalid, match="has expired; choose another with --checkpoint"):
            await sites.restore(age_ms=15_000)
        await sites.link.interrupt(sites.restore(number=number), of_kind(PutPage))
        assert await sites.restore(number=number) == number
        assert len(await sites.texts("jobs")) == number
        assert not (await sites.new.cluster_status())["restoring"]


@in_virtual_time
async def test_search_for_an_earlier_checkpoint_crosses_gaps(plait_broker):
    async with one_site(plait_broker) as sites:
        numbers = [9_000, 8_999, 700, 12, 10, 3]
        sites.replica.update({f"cluster/checkpoints/{number:010}": b"" for number in numbers})
        archive = await sites.archive()
        assert [number async for number in newest_first(archive)] == numbers
        assert [number async for number in newest_first(archive, 10)] == numbers[:4]


@pytest.mark.verify
@in_virtual_time
async def test_requests_do_not_follow_the_history(plait_broker):
    async with two_sites(plait_broker) as sites:
        (time_ms,) = await write_history(sites, 1)
        archive = await sites.archive()
        follower = await sites.follow()
        costs = []
        for last in (3_000, 30_000):
            for number in range(2, last):
                checkpoint = replace(sites.checkpoints[1], number=number)
                sites.replica[f"{archive.checkpoints}/{number:010}"] = archive.codec.encode_checkpoint(checkpoint)
                sites.replica[f"{archive.packs}/{number:010}-0"] = b""
            await follower.poll()
            sites.replica.requests.clear()
            await follower.poll()
            assert sites.replica.requests.total() == 1
            async with one_site(plait_broker) as source:
                source.replica = sites.replica
                await source.restore("jobs", f"copy-{last}", time_ms=time_ms)
            costs.append(sites.replica.requests.total())
        assert costs[1] <= 2 * costs[0] < 100, costs


def test_time_without_a_zone_has_two_readings(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1")
        time.tzset()
        ambiguous = Choices(at="2026-01-31 12:00").when()
        exact = Choices(at="2026-01-31T12:00Z").when()
    time.tzset()
    assert ambiguous == When(time_ms=exact.time_ms, local_time_ms=exact.time_ms - HOUR_MS)
    assert exact.local_time_ms is None
