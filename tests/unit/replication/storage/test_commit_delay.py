"""When a write waits for other appends."""

from replication.storage.commit_delay import CommitDelay

MS = 1_000_000


def with_syncs_of(sync_ms):
    delay = CommitDelay()
    for _ in range(200):
        delay.on_synced(sync_ms * MS)
    return delay


def waits_ms(burst_sizes):
    """Return how long each burst's write waits for a disk of 10 ms. A burst's appends are 1 ms apart."""
    delay = with_syncs_of(10)
    waits = []
    for number, size in enumerate(burst_sizes):
        began_ns = number * 100 * MS
        starts_ns = []
        for group in range(size):
            delay.on_append(1 + group, began_ns + group * MS, is_disk_idle=group == 0)
            starts_ns.append(delay.until_ns or began_ns + group * MS)
        waits.append(round((min(starts_ns) - began_ns) / MS))
        delay.on_synced(10 * MS)
    return waits


def test_lone_appends_never_wait():
    assert waits_ms([1, 1, 3, 1, 1, 1, 1]) == [0] * 7


def test_a_usual_burst_is_awaited_until_it_is_complete_or_half_a_sync_has_passed():
    assert waits_ms([3, 3, 3, 3, 3, 1, 1, 1]) == [0, 0, 0, 0, 2, 5, 5, 0]


def test_bursts_may_alternate_with_lone_appends():
    assert waits_ms([3, 1] * 4) == [0, 0, 0, 0, 2, 0, 2, 0]


def test_a_stall_of_a_quick_disk_turns_nothing_on():
    delay = with_syncs_of(2)
    delay.on_synced(5_000 * MS)
    assert not delay.is_on
    assert with_syncs_of(10).is_on
