"""A soft lease that acks have split into many ranges is requeued in small log entries."""

import pytest

from node.delivery.record_state import DELAYED
from node.dispatch import soft_leases
from node.state.commands.declaration import ENTRY_RANGES_MAX
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.headers.delivery import Delivery
from tests.partition_commands import Command
from tests.unit.node import soft_queue

RECORDS = 2_200


@pytest.mark.parametrize("are_acks_applied", [True, False])
def test_each_entry_changes_few_ranges(monkeypatch, are_acks_applied):
    monkeypatch.setattr(soft_queue, "PREFETCH", RECORDS)
    monkeypatch.setattr(soft_leases, "PIECE_RECORDS", 2 * ENTRY_RANGES_MAX)
    queue = soft_queue.Queue()
    queue.publish(*[Delivery()] * RECORDS)
    queue.commit()
    queue.add_consumer()
    lease_id = queue.holds[0].lease_id
    assert queue.soft.holds(lease_id)
    queue.ask([Command.ACK, QUEUE_SUBSCRIPTION, [[lease_id, at, at] for at in range(0, RECORDS, 2)]])
    if are_acks_applied:
        queue.commit()

    returned = queue.ask([Command.RETURN, QUEUE_SUBSCRIPTION, [[lease_id, 0, RECORDS - 1]], 5_000])
    window = queue.shared.window
    while queue.group.proposed:
        before = window.leased_count
        queue.commit(1)
        assert abs(window.leased_count - before) <= ENTRY_RANGES_MAX
    assert returned.result().records == window.counts[DELAYED] == RECORDS // 2
    assert queue.soft.acking == 0
