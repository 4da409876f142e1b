"""What test_lease_loss.py shares with other tests."""

from __future__ import annotations

from typing import Any

from node.delivery.record_state import Loss
from node.state.machine import PartitionState
from tests.partition_commands import Command
from tests.unit.node.memory_log import command_entry
from tests.unit.node.state.machine_helpers import entry_of

WHO = "1.1.1"
RECORDS = 6


class Replicas:
    """Two replicas of a queue, one of which is restored from its snapshot before each command."""

    def __init__(self, max_deliveries: int = 1) -> None:
        self.state, self.restored, self.index = PartitionState(True), PartitionState(True), 1
        for state in (self.state, self.restored):
            state.apply(entry_of(state, 1, 0, RECORDS, 0))
        self.apply(Command.CONFIGURE, "", [max_deliveries, False, False])

    def apply(self, *command: Any) -> Any:
        self.index += 1
        entry = command_entry(self.index, self.index, list(command))
        self.restored.restore(self.restored.snapshot())
        results = self.state.apply(entry)
        assert self.restored.apply(entry) == results
        assert self.restored.snapshot() == self.state.snapshot()
        shared = self.state.shared[""]
        assert shared.window.suspects == sum(
            last - first + 1 for first, last, state in shared.window.runs() if state.suspicion
        )
        assert shared.window.lost_several.keys() <= set(shared.consumers())
        return results[0]

    def lease(self, first: int, last: int) -> int:
        return self.apply(Command.LEASE, "", WHO, 1, [[first, last]])[0]

    def lose(self, loss: Loss) -> int:
        """End the consumer one run at a time; returns how many records have been discarded."""
        while self.apply(Command.CONSUMER_GONE_STEP, WHO, list(loss), 1):
            pass
        return RECORDS - self.state.backlog_records()
