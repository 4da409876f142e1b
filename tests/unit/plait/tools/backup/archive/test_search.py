"""Finding checkpoints by number and by time."""

import pytest

from plait.tools.backup.archive.errors import BackupInvalid
from plait.tools.backup.archive.format import numbered
from plait.tools.backup.archive.reader import Archive
from tests.sim.object_store import Objects, SimStore
from tests.unit.plait.tools.backup.archive.test_deletion import MINUTE_MS, checkpoint


@pytest.mark.parametrize("count", [0, 1, 999, 1_000, 1_001, 2_000, 17_000, 18_000, 30_123])
async def test_last_checkpoint_is_found_with_few_requests(count):
    numbers = range(500_000, 500_000 + count)
    objects = Objects({f"c/checkpoints/{numbered(number)}": b"" for number in numbers})
    assert await Archive(SimStore(objects), "c", b"").last_number() == max(numbers, default=0)
    assert objects.requests.total() <= 12


def archive_with(minutes):
    objects = Objects()
    archive = Archive(SimStore(objects), "c", b"")
    rewinds = []
    for number, minute in enumerate(minutes, 1):
        if number > 1 and minute < minutes[number - 2]:
            rewinds.append(number)
        written = checkpoint(number, time_ms=minute * MINUTE_MS, rewinds=rewinds)
        objects[archive.path_of(numbered(number))] = archive.codec.encode_checkpoint(written)
    return archive


@pytest.mark.parametrize("wrong", [[9_003, 9_004, 9_005], [3, 4, 5]])
async def test_times_around_a_wrong_clock_choose_their_own_checkpoints(wrong):
    minutes = [101, 102, *wrong, 106, 107]
    archive = archive_with(minutes)
    for number, minute in enumerate(minutes, 1):
        assert (await archive.choose(minute * MINUTE_MS + 1)).number == number


async def test_time_that_the_clock_showed_twice_is_refused():
    with pytest.raises(BackupInvalid, match="checkpoints 2 and 5 are both"):
        await archive_with([1, 2, 3, 1, 2, 3]).choose(2 * MINUTE_MS + 1)
