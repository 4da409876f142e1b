"""Time shifts of a stream group's pending entries."""

from unittest.mock import patch

from cluster.model.time_shift import TimeShift
from node.state.redis.pending_entries import PendingEntries, PendingEntry
from replication.machine.interface import run_steps


def test_a_pending_entry_gets_the_shifts_since_its_delivery_when_it_is_read():
    pending = PendingEntries()
    for entry_id, delivered_ms in enumerate((50, 900, 700)):
        pending.put(entry_id, PendingEntry(entry_id, b"c", delivered_ms, 1))
        assert entry_id in pending.longest_idle()
        with patch.object(TimeShift, "of", side_effect=AssertionError):
            pending.shift_times(TimeShift(100, -300))
    pending.put(3, PendingEntry(3, b"c", 350, 1))
    assert [pending[each].delivered_ms for each in pending.longest_idle()] == [50, 300, 350, 400]
    pending.remove(1)
    assert list(pending.longest_idle()) == [0, 3, 2]
    assert run_steps(pending.snapshot()) == [[0, 0, b"c", 50, 1], [2, 2, b"c", 400, 1], [3, 3, b"c", 350, 1]]
