"""Opens a Kafka producer's transaction in the same Raft round as its first batch.

A transaction may open in a partition only after its coordinator has recorded that partition, so that a commit or
abort marker will end it. The leader keeps the coordinator's permission in memory until the batch arrives. If the
permission is lost, the batch is refused, and the producer's retry gets a new permission.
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
"""Maximum permissions per partition. The oldest is dropped first, since most likely its batch was refused."""


class _Opening(Struct, frozen=True):
    """A coordinator's permission to open a transaction."""

    serial: int
    """Identifies the transaction among those of its producer, and includes the producer's epoch."""
    until_ms: int
    """The log time at which the permission ends."""


class Openings:
    """The transactions that may open in one partition, and are not open yet."""

    __slots__ = ("_allowed", "_state", "commands")

    def __init__(self, state: PartitionState) -> None:
        self._state = state
        self._allowed: dict[int, _Opening] = {}  # by producer id
        self.commands: list[QueuedCommand] = []
        """Each (command that opens a transaction, callback for its result).

        The leader proposes these commands before the admitted batches.
        """

    def allow(self, log_time_ms: int, producer_id: int, serial: int, until_ms: int) -> bool:
        """Record the coordinator's permission. Return False if the partition would refuse the transaction."""
        if self._state.transactions.check_begin(log_time_ms, producer_id, serial, until_ms) is not None:
            return False
        self._allowed.pop(producer_id, None)  # so that the new permission goes to the end of the dict
        self._allowed[producer_id] = _Opening(serial, until_ms)
        if len(self._allowed) > OPENINGS_KEPT:
            del self._allowed[next(iter(self._allowed))]
        return True

    def is_allowed(self, log_time_ms: int, producer_id: int, epoch: int) -> bool:
        opening = self._allowed.get(producer_id)
        if opening is None or epoch_of(opening.serial) != epoch:
            return False
        refusal = self._state.transactions.check_begin(log_time_ms, producer_id, opening.serial, opening.until_ms)
        return refusal is None

    def open(self, log_time_ms: int, producer_id: int, epoch: int) -> bool:
        """Queue the command that opens a batch's transaction. Return False if that is not allowed.

        The permission is kept until the command has finished, so a further batch may queue the command again.
        That is harmless, because the command is idempotent.
        """
        if not self.is_allowed(log_time_ms, producer_id, epoch):
            return False
        opening = self._allowed[producer_id]
        command = transactions.begin_checked(producer_id, opening.serial, opening.until_ms)
        self.commands.append((command, partial(self._forget, producer_id, opening)))
        return True

    def _forget(self, producer_id: int, opening: _Opening, _: Any) -> None:
        if self._allowed.get(producer_id) == opening:
            del self._allowed[producer_id]
