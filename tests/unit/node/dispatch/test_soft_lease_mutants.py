"""Deliberate bugs in soft leases: the histories of test_soft.py must catch each of them."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings

from node.delivery.inflight_window import InflightWindow
from node.dispatch.soft_leases import SoftLeases
from node.partition.delivery_policy import DeliveryPolicy
from node.partition.leader import PartitionLeader
from tests.sim.raft.mutants.mutant import Mutant, edit
from tests.sim.raft.mutants.validity import caught
from tests.unit.node.dispatch.test_soft_leases import HISTORIES, live_through

MUTANTS = (
    Mutant(
        "other commands are not told of soft leases",
        (),
        "What is leased softly is free for a purge, a claim, an expiry.",
        (edit(SoftLeases.order_commands, ("            last = self._last_id\n", "")),),
    ),
    Mutant(
        "whoever names a soft lease may acknowledge anything",
        (),
        "The leader does not look whether the lease holds what is acknowledged.",
        (edit(SoftLeases._covers, ("first <= last <= lease.grant.ranges[at][1]", "True")),),
    ),
    Mutant(
        "soft leases are given while others' commands are under way",
        (),
        "A purge takes what was leased softly behind its back.",
        (edit(SoftLeases.is_open.fget, ("not self._others and has_room", "has_room")),),  # type: ignore[attr-defined]
    ),
    Mutant(
        "what is not committed is delivered softly",
        (),
        "The leader hands out messages that it may lose.",
        (edit(DeliveryPolicy.grant, ("state.next_offset if softly else", "")),),
    ),
    Mutant(
        "a leader that may be none any more delivers softly",
        (),
        "What its successor's consumers have acknowledged is delivered again.",
        (
            edit(
                PartitionLeader._grant,
                (
                    "self._replica.read_index().then(",
                    "(lambda deliver: deliver(Promise()))(",
                ),
            ),
        ),
    ),
    Mutant(
        "what a full turn has promised is ready as soon as it is stored",
        (),
        "Two consumers have a message that expires.",
        (edit(InflightWindow._exclude_reserved, ("if self.reserved:", "if False:")),),
    ),
)


@pytest.mark.verify
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_the_histories_catch(mutant: Mutant) -> None:
    @settings(
        max_examples=2_000,
        phases=[Phase.generate],
        database=None,
        derandomize=True,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    @given(HISTORIES)
    def search(history: list[tuple[Any, int, int]]) -> None:
        live_through(history)

    with caught(mutant):
        search()
