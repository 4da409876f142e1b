"""Regression tests for seeds that exposed a bug in the broker or the simulator.

tests/sim/regressions stores their plans, because the plan generated from a seed can change. To trace one:
`scripts/simulate --plan tests/sim/regressions/NAME.json --trace`
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.sampling import sampled
from tests.sim.cluster.layers import run_any
from tests.sim.cluster.plan import Plan

FOLDER = Path(__file__).with_name("regressions")
REGRESSIONS = {
    "fleets-46": "existing consumers got no messages from partitions that were added later",
    "fleets-128": "a node that was down when a new node became catalogue leader never accepted that node",
    "fleets-94": "the remaining topics were not rebalanced after a topic was deleted",
    "fleets-105": "a leader that got the catalogue as a snapshot did not reassign its groups",
    "fleets-103": "a broker with a slightly fast clock reassigned a partition that a member was still reading",
    "fleets-405": "a node that was reactivated while leaving never got the catalogue again",
    "fleets-16": "a node kept more replicas than its rack peers, because another in the group could give up none",
    "fleets-30": "the second node to join a rack got almost no replicas",
    "fleets-27": "a node that was partitioned until it counted as dead was mistaken for one with a stale disk",
    "fleets-51": "a new queue was put on a node that had never started, and on one that was about to be replaced",
    "brokers-455": "the harness expected quiescence while a node with a damaged catalogue kept restarting",
    "brokers-3233": "a publish was stored although the broker, whose disk failed during it, had refused it",
    "brokers-133": "no transaction reached a partition whose leader's clock had been an hour ahead",
    "fleets-5661": "dead letters waited forever when their batch was open but otherwise no longer in memory",
    "fleets-7661": "a consumer got messages that it held again, because its node was declared dead while leading",
    "fleets-7916": "a node that had missed its cluster's bootstrap waited for a permanently lost node",
    "fleets-9049": "clients got damaged-storage errors while a node with a failed disk was about to restart",
    "fleets-150": "a node whose removal was cancelled never got its replica of the catalogue back",
    "groups-136": "a replica yielded while catching up, and applied entries that were uncommitted when read",
    "groups-219": "the harness compared replicas while one of them was still being repaired",
    "groups-2598": "the harness did not mark incarnations, so a restored disk was not recognised",
    "queues-634": "a pause was reported as done although it had not reached the partition's leader",
    "queues-2358": "the harness mistook a delivery buffered in a client for one made after dead-lettering",
    "brokers-1744": "the checker mistook a dead letter that had arrived for one that its queue must not show",
    "tiering-95": "a new coordinator that had not yet followed a jump of all clocks timed a transaction out",
    "fairness-843": "a node that had lost its stored time preferred its own wrong clock to a peer's",
    "gateways-79": "a new leader whose clock was an hour ahead stored a forwarded retry a second time",
    "gateways-93": "a clock correction made a topic store stream IDs, and it then refused its mirror for ever",
    "gateways-262": "in a retried Redis pipeline, a read overtook one that had to choose its entries again",
    "gateways-572": "the checker expected expired strings to be removed during the grace period",
    "gateways-871": "a node that hung up on a silent peer was taken for exited, and its replies were dropped",
}
"""By plan name, the bug that the plan exposed."""


@pytest.mark.slow
@pytest.mark.parametrize("name", sampled(REGRESSIONS, ["groups-2598"]))
def test_regression_plan_passes(name: str) -> None:
    plan = Plan.from_json((FOLDER / f"{name}.json").read_text(encoding="utf-8"))
    assert run_any(plan).broken == [], REGRESSIONS[name]


def test_every_regression_plan_has_a_reason() -> None:
    assert sorted(path.stem for path in FOLDER.glob("*.json")) == sorted(REGRESSIONS)
