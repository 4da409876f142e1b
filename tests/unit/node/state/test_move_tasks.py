"""Move tasks and counted lease timeouts, in the replicated state and across snapshots."""

import random

import pytest

from node.delivery.lease_owners import COUNTED_REQUEST, anonymous_owner
from node.delivery.record_state import CRASHED, EXCUSED
from node.state.redrive import TASKS_MAX, RedriveSpec
from tests.partition_commands import Command
from tests.unit.node.state.lease_loss_helpers import RECORDS, Replicas


@pytest.mark.parametrize("loss", [CRASHED, EXCUSED])
def test_every_timeout_of_a_counted_request_counts(loss):
    replicas = Replicas(max_deliveries=2)
    for attempt in range(2):
        assert replicas.state.backlog_records() == RECORDS
        owner = anonymous_owner(f"{COUNTED_REQUEST}{attempt}")
        replicas.apply(Command.LEASE, "", owner, 1, [[0, RECORDS - 1]])
        replicas.apply(Command.DUE_STEP, list(loss), 100)
        assert replicas.state.shared[""].window.suspects == 0
    assert replicas.state.backlog_records() == 0


@pytest.mark.parametrize("seed", range(10))
def test_partition_remembers_its_latest_move_tasks(seed):
    rng, replicas, expected, offset = random.Random(seed), Replicas(), [], 0
    for number in range(1, 30):
        is_task, backlog = rng.random() < 0.7, RECORDS - offset
        spec = RedriveSpec(f"t{number}", id_header="id" * is_task, rate_per_s=number * is_task)
        replicas.apply(Command.REDRIVE, "", spec.to_list())
        started_ms, moved = replicas.index, int(backlog > 1 and rng.random() < 0.2)
        if moved:
            at = replicas.state.redrive.scan_offset
            replicas.apply(Command.REDRIVE_STEP, "", number, at, offset + 1, [["a/0/7", [[offset, offset]]]], [])
        replicas.apply(Command.REDRIVE_STOP, "")
        if moved:
            assert not is_task or replicas.state.redrive.tasks()[0].state == "stopping"
            replicas.apply(Command.REDRIVEN, "", number, "a/0/7", offset, offset)
            offset += 1
        if is_task:
            expected.insert(0, (spec.token, "stopped", "", number, started_ms, backlog, moved, []))
        assert replicas.restored.redrive.tasks() == expected[:TASKS_MAX]
