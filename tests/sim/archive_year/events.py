"""The events of an archive's simulated year. After each, the real cluster's archiver can continue."""

from plait.tools.backup.archive.format import is_tier_pack, numbered
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.relocation import check_destination, copy_archive
from tests.sim.archive_year.model import CLUSTER_ID, DAY_MS, HOUR_MS, Partition, true_ms
from tests.sim.archive_year.world import INTERVAL_MS, KEPT, World
from tests.sim.object_store import Objects, SimStore

MONTH_MS = 30 * DAY_MS
ROUND_CHECKPOINTS = 5
"""Enough to finish the upkeep's round, run the next and report it, even after a failed request."""


async def restart(world):
    world.restart()


async def restore_deleted_topic(world):
    """The restored topic shares the tier packs. Its checkpoint may expire while it is loading."""
    cluster = world.cluster
    group = cluster.create(Partition("deleted", HOUR_MS))
    await world.advance(world.random.randint(5, 20))
    cluster.delete(group)
    await world.advance(world.random.randint(5, KEPT - 1))

    cluster.loading["deleted"] = "backup"
    cuts = [kept.confirmed.partitions for kept in world.checker.kept.values()]
    restored = next(cut[group] for cut in cuts if group in cut and cut[group].tier.spans).fork()
    await world.advance(world.random.randrange(6))
    group = cluster.create(restored)
    cluster.loading.clear()
    await world.advance(world.random.randint(1, 10))
    cluster.delete(group)


async def copy_writes_second(world):
    other = world.cluster.fork()
    world.publish(world.cluster, at_least=1)
    await world.advance(world.random.randint(1, 2))
    world.publish(other, at_least=10)  # so that its applied indexes do not reveal it
    assert await world.write(world.new_archiver(other)), "the copy was admitted"


async def copy_writes_first(world):
    other = world.cluster.fork()
    archiver = world.new_archiver(other)
    for _ in range(world.random.randint(1, 4)):
        world.publish(other, at_least=1)
        await world.write(archiver)
    world.publish(world.cluster, at_least=20)
    assert await world.write(world.archiver), "the running archiver continued the copy's history"
    world.restart()
    assert await world.write(world.archiver), "a new archiver continued the copy's history"

    refusal = await world.write(world.new_archiver(world.cluster, takes_over=True))
    assert not refusal, f"the takeover was refused: {refusal}"
    assert await world.write(archiver), "the copy continued after the takeover"
    assert await world.write(world.new_archiver(other)), "the copy restarted after the takeover"
    world.restart()


async def copy_outlives_the_kept_checkpoints(world):
    """The copy owns the archive and deletes its topics, while the real cluster is refused."""
    other = world.cluster.fork()
    archiver = world.new_archiver(other)
    for group in list(other.partitions):
        other.delete(group)
    for _ in range(KEPT + 2 * ROUND_CHECKPOINTS):
        await world.write(archiver)
        assert await world.write(world.new_archiver(world.cluster)), "both histories were continued"
    assert not await world.write(world.new_archiver(world.cluster, takes_over=True))
    world.restart()


async def move(world, restarts_early=False):
    cluster = world.cluster
    old = cluster.objects
    new = Objects()
    await _copy(old, new)
    await world.advance(world.random.randint(1, 4))
    cluster.objects = new
    cluster.url = world.random.choice([cluster.url, f"s3://moved-{true_ms()}"])
    world.restart()
    if restarts_early:
        await _expect_refusal(world, old)
    await _copy(old, new)


async def move_and_restart_early(world):
    await move(world, restarts_early=True)


async def empty_mount_point(world):
    objects = world.cluster.objects
    unmounted = dict(objects)
    objects.clear()
    await _expect_refusal(world, unmounted)
    world.restart()
    await _expect_refusal(world, unmounted)
    objects.update(unmounted)


async def clock_ahead(world, error_ms=MONTH_MS):
    for each_ms in (error_ms, 0):
        world.cluster.set_clock(each_ms)
        if world.random.random() < 0.5:
            world.restart()
        await world.advance(world.random.randint(2, 15))


async def clock_behind(world):
    await clock_ahead(world, -MONTH_MS)


async def lose_object(world):
    """Lose any object that the checkpoint before the last needs."""
    kept = world.checker.kept
    last = max(kept)
    path = world.random.choice(sorted(kept[last - 1].objects))
    if world.random.random() < 0.2:
        path = _archive_in(world.cluster.objects).path_of(numbered(last - 1))
    world.originals[path] = world.cluster.objects.pop(path)
    await _expect_report(world, path, ROUND_CHECKPOINTS)


async def change_object(world):
    """Flip a bit in the only copy of some tiered records."""
    objects = world.cluster.objects
    archive = _archive_in(objects)
    extents = await archive.extents(world.untrimmed.tier.spans[0], 0)
    blob = world.random.choice(extents).blob
    path = archive.path_of(blob.pack)
    world.originals[path] = objects[path]
    changed = bytearray(objects[path])
    changed[(blob.start + blob.end) // 2] ^= 1
    objects[path] = bytes(changed)
    await _expect_report(world, path, MONTH_MS // INTERVAL_MS + ROUND_CHECKPOINTS)


EVENTS = (
    restart,
    restore_deleted_topic,
    copy_writes_second,
    copy_writes_first,
    copy_outlives_the_kept_checkpoints,
    move,
    move_and_restart_early,
    empty_mount_point,
    clock_ahead,
    clock_behind,
    lose_object,
    change_object,
)


async def simulate(seed, days, events=EVENTS):
    """Run all events in random orders for at least `days`. Return how often each thing happened."""
    world = World(seed)
    end_ms = true_ms() + days * DAY_MS
    await world.advance(10)
    while true_ms() < end_ms:
        for event in world.random.sample(events, len(events)):
            await event(world)
            await world.advance(world.random.randint(2, 12))
            assert not world.cluster.damaged_objects(), f"damage is reported after {event.__name__}"
            world.counts[event.__name__] += 1

    for group in list(world.cluster.partitions):
        world.cluster.delete(group)
    await world.advance(KEPT + ROUND_CHECKPOINTS)
    left = [path for path in world.cluster.objects if is_tier_pack(path)]
    assert not left, f"tier packs outlast all topics: {left}"
    return world.counts


def _archive_in(objects):
    return Archive(SimStore(objects), CLUSTER_ID, b"")


async def _copy(source, destination):
    await check_destination(_archive_in(source), _archive_in(destination))
    await copy_archive(_archive_in(source), _archive_in(destination))


async def _expect_refusal(world, whole_archive):
    before = dict(world.cluster.objects)
    world.originals = dict(whole_archive)
    assert await world.write(world.archiver), "a place without the last checkpoint was accepted"
    assert world.cluster.objects == before, "a refused archiver changed the store"
    world.originals = {}


async def _expect_report(world, path, checkpoints_max):
    """Wait until the damage is reported, put the object back, and wait for the report to end."""
    for _ in range(checkpoints_max):
        await world.advance()
        if world.cluster.damaged_objects():
            break
    assert world.cluster.damaged_objects(), f"the damage of {path} was not reported"
    world.cluster.objects[path] = world.originals.pop(path)
    await world.advance(ROUND_CHECKPOINTS)
