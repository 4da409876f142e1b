"""Which delays make a host slow. A docstring names the report on another system that a test comes from."""

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.slow_hosts.delays import DelayMeter, RecentDelays
from node.slow_hosts.judgement import (
    RELAPSE_MS,
    WELL_MS,
    Recovery,
    Slowness,
    choose_set_aside,
    delays_for_peers,
    find_slowness,
    majority_round_trip_ms,
)
from replication.storage.settings import StorageSettings
from replication.storage.watchdog import DiskWatchdog

WELL = {"cpu": 0, "disk": 5, "network": 2, "loop": 1}
SICK = WELL | {"disk": 900}
SLOW = Slowness("disk", 900, 5)


def causes(own, *peers):
    """Judge a host in each second. Its peers' reports are two seconds old."""
    recent, others, found = RecentDelays(), [RecentDelays() for _ in peers], []
    for second, delays in enumerate(own):
        recent.add(delays)
        for other, history in zip(others, peers, strict=True):
            other.add(history[max(0, second - 2)])
        slowness = find_slowness(recent, list(map(delays_for_peers, others)), 100)
        found.append(slowness and slowness.cause)
    return found


def beside_well_peers(own):
    return causes(own, [WELL] * len(own), [WELL] * len(own))


@pytest.mark.parametrize("cause", ["cpu", "disk", "network"])
def test_a_host_is_slow_after_six_seconds(cause):
    """tikv/tikv#13357, palantir/atlasdb#4538"""
    assert beside_well_peers([WELL | {cause: 400}] * 7) == [None] * 5 + [cause] * 2


def test_a_disk_that_stalls_every_other_second_is_slow():
    assert beside_well_peers([WELL, SICK] * 6)[-1] == "disk"


def test_a_short_stall_moves_nothing():
    """etcd-io/etcd#7617, tikv/pd#9716"""
    assert not any(beside_well_peers(([WELL] * 10 + [SICK] * 4) * 3))


@given(st.lists(st.sampled_from([WELL, SICK, WELL | {"network": 500}, WELL | {"cpu": 700}]), max_size=60))
def test_hosts_that_slow_down_together_are_not_slow(history):
    """hashicorp/raft#503, tikv/pd#3922"""
    assert not any(causes(history, history, history))


@pytest.mark.parametrize("peers", [[{}, {}], [WELL], [WELL, SICK], []])
def test_it_takes_a_faster_majority(peers):
    assert not any(causes([SICK] * 12, *[[each] * 12 for each in peers]))


def test_two_of_five_hosts_can_be_slow():
    """tikv/pd#4882"""
    assert causes([SICK] * 12, *[[each] * 12 for each in (SICK, WELL, WELL, WELL)])[-1] == "disk"
    assert choose_set_aside({4: SLOW, 2: SLOW}, 5).keys() == {2, 4}


@pytest.mark.parametrize(("worked_ms", "cause"), [(290, None), (30, "cpu")])
def test_a_busy_host_is_not_taken_for_a_starved_one(worked_ms, cause):
    meter = DelayMeter(iter(range(0, 1 << 60, worked_ms * 1_000_000)).__next__)
    history = []
    for _ in range(12):
        for _ in range(3):
            meter.sample(200, 220)
        history.append(meter.take() | {"network": 400})
    assert beside_well_peers(history)[-1] == cause


@pytest.mark.parametrize(("trips_ms", "needed_ms"), [([400, 2], 2), ([2, 400, 3], 3), ([400, 2, 400, 400], 400)])
def test_a_slow_link_is_blamed_on_the_minority(trips_ms, needed_ms):
    assert majority_round_trip_ms(trips_ms) == needed_ms


@pytest.mark.parametrize("hosts", range(1, 8))
def test_at_most_a_minority_is_set_aside(hosts):
    assert 2 * len(choose_set_aside(dict.fromkeys(range(hosts), SLOW), hosts)) < hosts


def test_a_recovered_host_makes_room_for_a_slow_one():
    assert choose_set_aside({1: Slowness("cpu", 500, 0, is_over=True), 2: SLOW}, 3) == {2: SLOW}


def test_each_relapse_doubles_the_time_to_return():
    recovery, now_ms, minutes = Recovery(), 0, []
    for pause_ms in [0] * 6 + [RELAPSE_MS]:
        began_ms = now_ms = now_ms + pause_ms
        recovery.update(now_ms, SLOW)
        while recovery.slowness is not None:
            now_ms += WELL_MS
            recovery.update(now_ms, None)
        minutes.append((now_ms - began_ms) // WELL_MS)
    assert minutes == [1, 2, 4, 8, 16, 16, 1]


@pytest.mark.parametrize(
    ("own_ms", "peers_ms", "is_slow"),
    [(900, [5], True), (900, [300, 300], True), (900, [800, 800], False), (5, [5], False)],
)
def test_a_slow_host_recovers_only_by_being_about_as_fast_as_its_peers(own_ms, peers_ms, is_slow):
    recent = RecentDelays()
    for _ in range(12):
        recent.add(WELL | {"disk": own_ms})
    peers = [WELL | {"disk": each} for each in peers_ms]
    assert not find_slowness(recent, peers, 100)
    assert bool(find_slowness(recent, peers, 100, known=SLOW)) == is_slow


@pytest.mark.parametrize(
    ("writes_ms", "is_catching_up", "is_slow"),
    [([300, 600, 600], True, True), ([300, 600, 600], False, False), ([900], True, False)],
)
def test_a_disk_is_slow_although_its_leaders_have_begun_to_spare_it(writes_ms, is_catching_up, is_slow):
    wal = SimpleNamespace(has_work=False, blocks_written=0, sync_ns=0)
    watchdog, seconds = DiskWatchdog(wal, StorageSettings()), []
    for second, write_ms in enumerate([*writes_ms, *[20] * 9]):
        wal.blocks_written += 1
        wal.sync_ns += write_ms * 1_000_000
        watchdog.sample(second * 1_000_000_000, True, is_catching_up)
        seconds.append(WELL | {"disk": watchdog.write_ms})
    assert any(beside_well_peers(seconds)) == is_slow
