"""Plans with a cloud's delays and slow hosts, and the bandwidth of simulated disks."""

from __future__ import annotations

from random import Random

import pytest

from tests.chaos.cloud.profiles import PROFILES
from tests.sim.cluster.cloud import FIRST_SEED, plan_for
from tests.sim.cluster.plan import SLOW_HOST_KINDS, Plan, draw
from tests.sim.cluster.runner import run_batch
from tests.sim.disk import SimDisk

SECOND_NS = 10**9


def test_writes_queue_for_the_bandwidth() -> None:
    disk = SimDisk(Random(1))
    disk.bytes_per_s = 1_000
    file = disk.create("file")
    waits_ns = []
    for now_ns in (0, SECOND_NS, 10 * SECOND_NS):
        file.pwrite([bytes(2_000)], 0)
        waits_ns.append(disk.take_transfer_ns(now_ns))
    assert waits_ns == [2 * SECOND_NS, 3 * SECOND_NS, 2 * SECOND_NS]


def test_low_seeds_keep_their_plans() -> None:
    for seed in range(0, FIRST_SEED, 20):
        assert plan_for(seed, "brokers") == draw(seed, "brokers")


def test_high_seeds_have_each_kind_of_slow_host_for_20_seconds() -> None:
    lasting = set()
    for seed in range(FIRST_SEED, FIRST_SEED + 250):
        plan = plan_for(seed, "brokers")
        assert Plan.from_json(plan.to_json()) == plan
        for fault in plan.faults:
            if min(fault.for_ms, plan.shape.safety_ms - fault.at_ms) >= 20_000:
                lasting.add(fault.kind)
    assert lasting == set(SLOW_HOST_KINDS)


@pytest.mark.verify
@pytest.mark.parametrize(("seed", "profile"), list(enumerate(PROFILES)))
def test_invariants_hold_and_runs_are_deterministic(seed: int, profile: str) -> None:
    batch = run_batch("queues", [seed], 1, twice=True, progress=lambda _: None, profile=profile)
    assert batch.broken == {}
    assert batch.differing == []
    assert set(batch.tallies["queues"].faults) & set(SLOW_HOST_KINDS)
