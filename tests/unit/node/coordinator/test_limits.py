"""A command's limits depend on the feature level at which it was proposed, so an old log replays unchanged."""

import pytest

from cluster.consumer_groups.commands import JoinGroup, encode_group_command
from cluster.transactions.commands import BeginTransaction, JoinTransaction, encode_transaction_command
from node.coordinator.group_coordinator import LEVEL_7_PREFIX, CoordinatorState
from plait.wire.errors import LimitReached
from replication.machine.interface import run_steps


def joins(groups, members):
    for group in range(groups):
        for member in range(members):
            yield encode_group_command(JoinGroup(f"g{group}", f"m{member}", "", ((1, 1),), 1_000, 1))


def wide_transaction():
    yield encode_transaction_command(BeginTransaction("t", 7, 1_000, 1))
    yield encode_transaction_command(JoinTransaction("t", 7, 0, tuple(range(1_001)), 1))


@pytest.mark.parametrize(
    ("commands", "reason"),
    [
        (lambda: joins(1, 251), "group_members"),
        (lambda: joins(5_001, 1), "groups"),
        (wide_transaction, "transaction_partitions"),
    ],
)
def test_only_a_level_7_command_passes_the_old_limit(commands, reason):
    state, restored = CoordinatorState(lambda _: None), CoordinatorState(lambda _: None)
    *fitting, last = commands()
    for command in fitting:
        state.apply_command(1, command)
    with pytest.raises(LimitReached) as refused:
        state.apply_command(2, last)
    assert refused.value.details["reason"] == reason
    before = run_steps(state.snapshot())
    state.apply_command(3, LEVEL_7_PREFIX + last)
    run_steps(restored.restore(run_steps(state.snapshot())))()
    assert run_steps(restored.snapshot()) == run_steps(state.snapshot()) != before
