"""Ends leases that timed out, or whose consumer or node is gone, so that their records are requeued."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any

from cluster.model.features import LEVEL_11
from node.delivery.lease_owners import connection_of, is_connection, is_kept_owner, is_share_owner
from node.delivery.record_state import CRASHED, EXCUSED, Blame, Loss
from node.dispatch.command_chunks import FIRST_STEP_RUNS
from node.dispatch.dispatcher import Dispatcher
from node.partition.context import PartitionContext
from node.partition.proposal_queue import ProposalQueue
from node.state.commands import lease_expiry
from node.state.machine import PartitionState
from plait.wire.errors import PlaitError

EVICTION_WAIT_MS = 1_000
"""How long deadlines wait for an eviction. The bound keeps a steady overflow from postponing them for ever."""


class LeaseExpiry:
    """Proposes the commands that end leases, during one term."""

    __slots__ = (
        "_awaits_eviction",
        "_context",
        "_dispatcher",
        "_due_in_flight",
        "_needs_retry",
        "_partition_count",
        "_proposals",
        "_schedule_retry",
        "_state",
    )

    def __init__(
        self,
        context: PartitionContext,
        state: PartitionState,
        dispatcher: Dispatcher,
        proposals: ProposalQueue,
        partition_count: Callable[[], int],
        schedule_retry: Callable[[], None],
        awaits_eviction: Callable[[], bool],
    ) -> None:
        """`schedule_retry` asks the leader to call `retry` later."""
        self._awaits_eviction = awaits_eviction
        self._context = context
        self._state = state
        self._dispatcher = dispatcher
        self._proposals = proposals
        self._partition_count = partition_count
        self._schedule_retry = schedule_retry
        self._due_in_flight = False
        self._needs_retry = False

    def deadlines_ms(self) -> list[int | None]:
        """Return the time of each subscription's next lease timeout, delayed delivery or TTL expiry."""
        if self._due_in_flight:
            return []
        deadlines = [shared.next_deadline_ms() for shared in self._state.shared.values()]
        return [each and each + EVICTION_WAIT_MS for each in deadlines] if self._awaits_eviction() else deadlines

    def expire(self, log_time_ms: int) -> None:
        """Propose the command that processes elapsed lease timeouts, delivery delays and TTLs, if any."""
        if any(deadline is not None and deadline <= log_time_ms for deadline in self.deadlines_ms()):
            self._due_in_flight = True
            self._proposals.add(self.due_command(log_time_ms), self._on_due_result)
            for shared in self._state.shared.values():
                shared.anticipate_due(log_time_ms, FIRST_STEP_RUNS)

    def due_command(self, log_time_ms: int) -> list[Any]:
        """Build the DUE command, which processes elapsed deadlines. A lease timeout does not count towards the
        delivery limit if its consumer is not attached to this leader, and so could not extend the lease.
        An anonymous owner can extend its lease without being attached.
        """
        timeouts = (shared.first_timeout(log_time_ms) for shared in self._state.shared.values())
        detached = any(each is not None and self._is_detached(each.consumer) for each in timeouts)
        return self._with_loss(lease_expiry.due(), EXCUSED if detached else CRASHED)

    def _is_detached(self, owner: str) -> bool:
        return is_kept_owner(owner) or (is_connection(owner) and self._dispatcher.find(owner) is None)

    def release_commands(self, consumers: list[str], loss: Loss, held_elsewhere: int | None) -> list[list[Any]]:
        """Build the commands that requeue the records leased to `consumers`. Call this before detaching them."""
        if not (self._proposals or self._dispatcher.soft):  # otherwise any of them may have an unapplied lease
            known = {*self._dispatcher.ids(), *self._state.usage.consumers}
            for shared in self._state.shared.values():
                known.update(filter(shared.leased_by, consumers))
            consumers = [consumer for consumer in consumers if consumer in known]
        return [self._with_loss(lease_expiry.consumer_gone(each), loss, held_elsewhere) for each in consumers]

    def release_dead_nodes(self) -> None:
        """Requeue the records of consumers that were connected to a node that restarted or died.

        A node with a consumer that is still attached may have been declared dead wrongly, and is checked again.
        """
        incarnation_of = self._context.leader_hints.min_live_incarnation

        def stale_nodes(consumers: Iterable[str]) -> set[int]:
            owners = {owner[:2] for owner in map(connection_of, consumers) if owner}
            return {node for node, incarnation in owners if incarnation < incarnation_of(node)}

        stale = stale_nodes(chain(self._state.usage.consumers, self._dispatcher.soft.holders()))
        stale.update(*(stale_nodes(shared.window.leases.connected()) for shared in self._state.shared.values()))
        attached = stale & stale_nodes(self._dispatcher.ids())
        self._needs_retry = bool(attached)
        if attached:
            self._schedule_retry()
        for node in sorted(stale - attached):
            command = self._with_loss(lease_expiry.node_restarted(node, incarnation_of(node)), EXCUSED)
            self._proposals.add(command, self._on_node_released)

    def share_owners(self) -> list[str]:
        holders = chain.from_iterable(shared.window.leases.holders() for shared in self._state.shared.values())
        return sorted(filter(is_share_owner, holders))

    def release_share_owners(self) -> None:
        """Requeue the records that Kafka share consumers got from a leader that did not hand over."""
        for owner in self.share_owners():  # if this fails, the leases time out
            self._proposals.add(self._with_loss(lease_expiry.consumer_gone(owner), EXCUSED))

    def retry(self) -> None:
        """Repeat `release_dead_nodes` if the last call skipped a node or its proposal failed."""
        if self._needs_retry:
            self.release_dead_nodes()

    def _with_loss(self, command: list[Any], loss: Loss, held_elsewhere: int | None = None) -> list[Any]:
        """Append `loss`, saying whether requeuing counts towards the delivery limit."""
        if loss.blame == Blame.SOLE:
            loss = loss._replace(blame=self._blame_for_crash(held_elsewhere))
        if loss.blame == Blame.KEEP:
            loss = loss._replace(blame=Blame.CANCELLED)
        return [*command, list(loss)]

    def _blame_for_crash(self, held_elsewhere: int | None) -> Blame:
        if held_elsewhere is None:
            return Blame.SOLE if self._partition_count() == 1 else Blame.SOLE_SUSPECT
        if held_elsewhere == 0:
            return Blame.SOLE
        return Blame.SEVERAL if self._context.features() >= LEVEL_11 else Blame.SOLE_SUSPECT

    def _on_due_result(self, _: Any) -> None:
        self._due_in_flight = False

    def _on_node_released(self, result: Any) -> None:
        if isinstance(result, PlaitError):  # for example, too many proposals were in flight
            self._needs_retry = True
            self._schedule_retry()
