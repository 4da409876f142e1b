"""Mutation tests: the histories in test_soft_leases.py must detect each injected bug."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings

from node.delivery.inflight_window import InflightWindow
from node.dispatch.soft_leases import SoftLeases
from node.partition.consuming.delivery_policy import DeliveryPolicy
from node.partition.leader import PartitionLeader
from tests.sim.raft.mutants.mutant import Mutant, edit
from tests.sim.raft.mutants.validity import caught
from tests.unit.node.dispatch.soft_leases_helpers import HISTORIES, run_history

MUTANTS = (
    Mutant(
        "soft leases are not persisted before other commands",
        (),
        "A purge, claim or expiry treats soft-leased records as free.",
        (edit(SoftLeases.order_commands, ("            last = self._last_id\n", "")),),
    ),
    Mutant(
        "a soft lease can acknowledge any record",
        (),
        "The leader does not check that the lease holds the acknowledged records.",
        (edit(SoftLeases._covers, ("first <= last <= range_last", "True")),),
    ),
    Mutant(
        "soft leases are granted while other commands are in flight",
        (),
        "A purge removes records that were soft-leased after it was proposed.",
        (edit(SoftLeases.is_open.fget, ("not self._others and has_room", "has_room")),),  # type: ignore[attr-defined]
    ),
    Mutant(
        "uncommitted records are soft-leased",
        (),
        "The leader hands out messages that it may lose.",
        (edit(DeliveryPolicy._lease, ("state.next_offset if softly else", "")),),
    ),
    Mutant(
        "soft leases skip ReadIndex",
        (),
        "A deposed leader redelivers records acknowledged at its successor.",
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
        "reserved records become ready when stored",
        (),
        "Two consumers have a message that expires.",
        (edit(InflightWindow._exclude_reserved, ("if self.reserved:", "if False:")),),
    ),
)


@pytest.mark.verify
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_random_histories_detect_the_mutant(mutant: Mutant) -> None:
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
        run_history(history)

    with caught(mutant):
        search()
