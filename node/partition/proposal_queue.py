"""Collects a leader's batches and commands, proposes them to Raft, and passes each result to its callback.

A "soft" lease exists only in the leader's memory. `flush` lets `SoftLeases` insert commands that write such leases
to the log, ahead of any command that may affect their records.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Any

import structlog

from node.dispatch.command_chunks import QueuedCommand, Waiter, enqueue, enqueue_all, ignore_result, pack_entries
from node.dispatch.soft_leases import SOFT_RANGES_MAX, SoftLeases, worst_cost
from node.partition.context import PartitionContext
from node.partition.entry_levels import entry_level
from node.partition.publish import Publish, PublishHandler
from node.raft_groups.log_gate import LogGate
from node.records.entries import KIND_COMMANDS, encode_commands
from node.state.commands.declaration import Costs
from node.state.commands.table import command_level
from node.state.machine import PartitionState
from plait.wire.errors import OutcomeUnknown, PlaitError
from replication.group.driver import Group
from replication.machine.interface import Entry, Proposal
from replication.runtime.promise import Promise

_logger = structlog.get_logger("plait.partition")


def _level(proposed: Proposal | list[Any]) -> int:
    return entry_level(proposed) if isinstance(proposed, Proposal) else command_level(proposed)


class ProposalQueue:
    """The proposals of one term that have not been applied yet."""

    __slots__ = (
        "_context",
        "_gate",
        "_import_end",
        "_name",
        "_publishes",
        "_soft",
        "_state",
        "_term",
        "commands",
        "in_flight",
    )

    def __init__(
        self,
        name: str,
        term: int,
        context: PartitionContext,
        state: PartitionState,
        publishes: PublishHandler,
        soft: SoftLeases,
    ) -> None:
        self._name = name
        self._term = term
        self._context = context
        self._state = state
        self._publishes = publishes
        self._soft = soft
        self._gate = LogGate(context.features, _level)
        # Every log entry has a base offset, which must never decrease from one entry to the next. While a backup
        # is imported, entries with commands therefore use this one: the offset after the imported batches.
        self._import_end = state.imported.end
        self.commands: list[QueuedCommand] = []
        """Commands for the next `flush`."""
        self.in_flight: list[tuple[int, list[Waiter]]] = []
        """The log index of each proposed entry, in order, with one waiter per batch or command in the entry."""

    def __len__(self) -> int:
        return len(self.commands) + len(self.in_flight)

    def add(self, command: list[Any], waiter: Waiter = ignore_result) -> None:
        """Queue a command. `waiter` is called once, with the result or a PlaitError."""
        enqueue(self.commands, command, waiter)

    def add_all(self, commands: list[list[Any]], waiter: Waiter = ignore_result) -> None:
        """Queue several commands. `waiter` is called after the last one, with None or a PlaitError."""
        enqueue_all(self.commands, commands, waiter)

    def flush(self, group: Group) -> bool:
        """Propose the admitted batches, then the queued commands. Return whether anything was appended.

        This order lets the leases of new records commit in the same Raft round as the records. Only the commands
        that open the batches' transactions come first.
        """
        publishes = self._publishes
        proposals: list[Proposal] = []
        waiters: list[list[Waiter]] = []
        if self._gate.is_needed and self.commands:
            self._refuse_commands()
        # First, one entry with the commands that open transactions.
        if publishes.openings is not None and publishes.openings.commands:
            opening_commands = publishes.openings.commands
            base_offset = publishes.proposed_next
            if publishes.proposals:
                # This entry goes ahead of the batches, and base offsets must never decrease.
                first_batch, _ = publishes.proposals[0]
                base_offset = first_batch.base_offset
            payload = encode_commands(publishes.log_time_ms, [command for command, _ in opening_commands])
            proposals.append(Proposal(KIND_COMMANDS, base_offset, record_count=0, payload=payload))
            waiters.append([waiter for _, waiter in opening_commands])
            opening_commands.clear()
        # Then one entry for each batch.
        for proposal, publish in publishes.proposals:
            proposals.append(proposal)
            waiters.append([partial(self._on_published, publish)])
        # Last, the queued commands. They are packed into entries by their cost, so that each is quick to apply.
        ordered = self._soft.order_commands(self.commands, publishes.log_time_ms)
        costs: Costs = self._state.cost
        # A command's cost is the number of stored offset ranges that it touches. Each ack in flight (`acking`) may
        # split such a range before the command is applied. If there are many, assume the worst cost.
        if self._soft.acking > SOFT_RANGES_MAX:
            costs = partial(worst_cost, costs)
        chunks = pack_entries(ordered, costs, self._split_item) if ordered else ()
        for chunk in chunks:
            commands = [command for command, _ in chunk]
            payload = encode_commands(publishes.log_time_ms, commands)
            base_offset = publishes.proposed_next or self._import_end  # `proposed_next` stays 0 during an import
            proposals.append(Proposal(KIND_COMMANDS, base_offset, record_count=0, payload=payload))
            waiters.append([waiter for _, waiter in chunk])
        self.commands.clear()
        if not proposals:
            return False
        try:
            if self._gate.is_needed:
                self._check_levels(proposals)
            first_index = group.propose(proposals, self._term)
        except PlaitError as error:  # an entry was refused, or leadership or quorum was lost; nothing was appended
            publishes.withdraw()
            self.notify((waiter, error) for waiter in chain.from_iterable(waiters))
            return False
        self.in_flight.extend(enumerate(waiters, first_index))
        publishes.proposals.clear()
        return True

    def _refuse_commands(self) -> None:
        """Fail the queued commands that the gate refuses, so that they do not take an entry's others with them."""
        allowed = []
        refused = []
        for command, waiter in self.commands:
            refusal = self._gate.refusal(command)
            if refusal is None:
                allowed.append((command, waiter))
            else:
                refused.append((waiter, refusal))
        self.commands[:] = allowed  # in place, because commands with further steps keep the list
        self.notify(refused)

    def _check_levels(self, proposals: list[Proposal]) -> None:
        for proposal in proposals:
            if refusal := self._gate.refusal(proposal):
                raise refusal

    def _split_item(self, subscription: str, item: Sequence[int], budget: int) -> Iterable[Sequence[int]]:
        """Split a command's item, (lease id, first offset, last offset), into parts that are cheaper to apply.

        `_soft` splits it if the lease is soft, and otherwise returns nothing.
        """
        return self._soft.split_item(item) or self._state.split_item(subscription, item, budget)

    def propose_import(self, group: Group, proposals: list[Proposal]) -> Promise[Any]:
        """Like `propose_now`, and refuse publishes from here on."""
        applied = self.propose_now(group, proposals)
        self._publishes.is_importing = True
        self._import_end = proposals[-1].base_offset + proposals[-1].record_count
        return applied

    def propose_now(self, group: Group, proposals: list[Proposal]) -> Promise[Any]:
        """Propose entries at once, bypassing the queue. Raises PlaitError.

        The promise gets the result of the last entry, which must hold exactly one batch or command.
        """
        applied: Promise[Any] = Promise()
        first_index = self.append(group, proposals)
        self.in_flight.append((first_index + len(proposals) - 1, [applied.complete]))
        return applied

    def append(self, group: Group, proposals: list[Proposal]) -> int:
        """Propose entries whose results nothing waits for, and return the first index. Raises PlaitError."""
        if self._gate.is_needed:
            self._check_levels(proposals)
        return group.propose(proposals, self._term)

    def pop_applied(self, entry: Entry, results: Iterable[Any]) -> Iterable[tuple[Waiter, Any]]:
        """Return (callback, result) pairs for an applied entry, or nothing if this leader did not propose it."""
        if not self.in_flight:
            return ()
        index, waiters = self.in_flight[0]
        if index != entry.index or entry.term != self._term:
            return ()
        del self.in_flight[0]
        self._soft.entry = entry.index  # the ids of soft leases derive from it
        return zip(waiters, results, strict=True)

    def notify(self, results: Iterable[tuple[Waiter, Any]]) -> None:
        """Call each waiter with its result. A waiter that raises affects neither the replica nor other waiters."""
        for waiter, result in results:
            try:
                waiter(result)
            except Exception as error:  # one failing callback must not block the others
                _logger.error("answer failed", partition=self._name, exc_info=error)

    def fail(self, error: PlaitError) -> None:
        """Fail queued commands with `error`, and proposed entries, which may still commit, with OutcomeUnknown."""
        commands = self.commands
        self.commands = []
        self.notify((waiter, error) for _, waiter in commands)
        in_flight = self.in_flight
        self.in_flight = []
        unknown = OutcomeUnknown(
            f"{self._name} lost its leadership while the request was in flight, so the request may or may not "
            "have been applied; an idempotent producer can retry safely, and a consumer may get the message again"
        )
        self.notify((waiter, unknown) for _, waiters in in_flight for waiter in waiters)

    def _on_published(self, publish: Publish, result: Any) -> None:
        now_ns = self._context.clock.monotonic_ns()
        if isinstance(result, PlaitError):
            self._publishes.on_failed(publish, result, now_ns)
        else:
            base_offset, log_time_ms, *run_result = result
            if publish.appends is not None and run_result:
                (publish.appends.result,) = run_result
            self._publishes.on_committed(publish, base_offset, log_time_ms, now_ns)
