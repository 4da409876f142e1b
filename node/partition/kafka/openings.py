"""Opens a Kafka producer's transaction in the same Raft round as its first batch.

The rule stays that a transaction opens only after its coordinator has recorded the partition, so that a marker
will end it. The leader keeps that permission in memory until the batch arrives. If it is lost, the batch is
refused, and the producer's retry gets a new one.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from msgspec import Struct

from cluster.transactions.serials import epoch_of
from node.dispatch.command_chunks import QueuedCommand
from node.state.commands import transactions
from node.state.machine import PartitionState

OPENINGS_KEPT = 1_000
"""Per partition. The oldest is dropped first: most likely its batch was refused."""


class _Opening(Struct, frozen=True):
    serial: int
    until_ms: int


class Openings:
    """The transactions that may open in one partition, and are not open yet."""

    __slots__ = ("_allowed", "_state", "commands")

    def __init__(self, state: PartitionState) -> None:
        self._state = state
        self._allowed: dict[int, _Opening] = {}  # by producer id
        self.commands: list[QueuedCommand] = []
        """To be proposed before the admitted batches."""

    def allow(self, log_time_ms: int, producer_id: int, serial: int, until_ms: int) -> bool:
        """Record the coordinator's permission. Return False if the partition would refuse the transaction."""
        if self._state.transactions.check_begin(log_time_ms, producer_id, serial, until_ms) is not None:
            return False
        self._allowed.pop(producer_id, None)
        self._allowed[producer_id] = _Opening(serial, until_ms)
        if len(self._allowed) > OPENINGS_KEPT:
            del self._allowed[next(iter(self._allowed))]
        return True

    def is_allowed(self, log_time_ms: int, producer_id: int, epoch: int) -> bool:
        found = self._allowed.get(producer_id)
        if found is None or epoch_of(found.serial) != epoch:
            return False
        return self._state.transactions.check_begin(log_time_ms, producer_id, found.serial, found.until_ms) is None

    def open(self, log_time_ms: int, producer_id: int, epoch: int) -> bool:
        """Queue the command that opens a batch's transaction, if that is allowed. It is idempotent."""
        if not self.is_allowed(log_time_ms, producer_id, epoch):
            return False
        opening = self._allowed[producer_id]
        command = transactions.begin_checked(producer_id, opening.serial, opening.until_ms)
        self.commands.append((command, partial(self._forget, producer_id, opening)))
        return True

    def _forget(self, producer_id: int, opening: _Opening, _: Any) -> None:
        if self._allowed.get(producer_id) == opening:
            del self._allowed[producer_id]
