"""Which lost leases count toward max_deliveries, in the replicated state and across snapshots."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.delivery.record_state import CRASHED, EXCUSED, SUSPICION_MAX, Blame, Loss
from node.dispatch.poison_isolation import ISOLATION_MS, Isolation
from tests.partition_commands import Command
from tests.unit.node.state.lease_loss_helpers import RECORDS, WHO, Replicas


def test_an_entry_from_before_feature_level_6_counts_every_lease() -> None:
    queue = Replicas()
    queue.lease(0, 3)
    queue.apply(Command.CONSUMER_GONE_STEP, WHO, 10)
    assert queue.state.backlog_records() == RECORDS - 4


def test_the_last_of_several_lost_leases_was_not_alone() -> None:
    queue = Replicas()
    queue.lease(0, 0)
    queue.lease(1, 1)
    queue.apply(Command.DUE_STEP, list(CRASHED), 1)
    assert queue.lose(CRASHED) == 0


@pytest.mark.parametrize(
    ("loss", "last", "discarded"),
    [
        (CRASHED, 0, [1]),
        (Loss(Blame.SOLE_SUSPECT), 0, [0, 1]),
        (CRASHED, 1, [0] * SUSPICION_MAX + [2]),
        (Loss(Blame.SEVERAL), 0, [0] * SUSPICION_MAX + [1]),
        (EXCUSED, 0, [0] * 10),
    ],
)
def test_repeated_losses(loss: Loss, last: int, discarded: list[int]) -> None:
    queue = Replicas()
    for expected in discarded:
        queue.lease(0, last)
        assert queue.lose(loss) == expected


@given(st.lists(st.tuples(st.integers(0, 8), st.integers(0, RECORDS - 1), st.sampled_from(Blame)), max_size=30))
def test_a_restored_replica_agrees(steps: list[tuple[int, int, Blame]]) -> None:
    queue, lease_id = Replicas(2), 0
    for what, offset, blame in steps:
        items = [[lease_id, offset, offset]]
        commands = [
            [Command.CONSUMER_GONE_STEP, WHO, [blame, lease_id, offset], 1],
            [Command.DUE_STEP, list(Loss(blame)), 1],
            [Command.RELEASE, "", items],
            [Command.RETURN, "", items, offset],
            [Command.CLAIM, "", "1.1.2", 1, [], 0, 2, True],
            [Command.PURGE, "", 0, offset, True],
        ]
        if what < len(commands):
            queue.apply(*commands[what])
        else:
            lease_id = queue.lease(offset // 2, offset)


def test_isolation_waits_for_an_idle_consumer_but_not_for_ever() -> None:
    isolation = Isolation()
    assert isolation.limit(0, 10, held=0, before=3, suspicion=1) == 3
    assert isolation.limit(0, 7, held=3, before=0, suspicion=1) == 0
    assert isolation.limit(ISOLATION_MS, 7, held=3, before=0, suspicion=1) == 7
    assert isolation.limit(ISOLATION_MS, 10, held=0, before=0, suspicion=2) == 1
    assert isolation.limit(4 * ISOLATION_MS, 9, held=1, before=9, suspicion=0) == 0
    assert isolation.limit(isolation.retry_ms, 9, held=1, before=9, suspicion=0) == 9
