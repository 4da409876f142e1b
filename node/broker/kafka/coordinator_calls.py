"""Gets a Kafka producer's requests to a coordinator, which may have moved to another node.

A client that is told to find its coordinator again pauses for up to a second, so this node forwards instead.
"""

from __future__ import annotations

from typing import TypeVar

import trio
from msgspec.structs import replace

from node.broker.service import BrokerService
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.kafka.tickets import NO_TICKET, Tickets, no_ticket_error
from node.coordinator.registry import coordinator_of
from node.rpc.base import Rpc
from node.rpc.kafka.producers import ProducerRpc, TicketRpc, TransactionOwnerRpc
from plait.wire.errors import NotLeader, Overloaded

T = TypeVar("T")

FIND_S = 1.0
"""If no leader answers by then, this node may be cut off, and the client should try another."""


class CoordinatorCalls(BrokerService):
    def local(self, name: str) -> Coordinator:
        """Return the coordinator of a transactional id or group. Raises NotLeader unless this node leads it."""
        coordinator = self._replicas.coordinator(coordinator_of(self._catalogue, name))
        if coordinator is None or not coordinator.replica.ready:
            raise _not_coordinator(name)
        return coordinator

    async def owner(self, name: str) -> str | None:
        try:
            return self.local(name).transactions.owner(name)
        except NotLeader:
            return await self._ask_leader(name, TransactionOwnerRpc(name))

    async def call(self, request: ProducerRpc[T], tickets: Tickets) -> T:
        """Run a request here, or forward it. `tickets` are those of the client's connection."""
        key = self._group(request.name), request.subject
        try:
            coordinator = self.local(request.name)
            ticket = coordinator.tickets.renew(request.subject, tickets.get(key), coordinator.replica.term)
            tickets.put(key, ticket)  # for the time after a handover
            return await request.submit(coordinator).wait()
        except NotLeader:
            return await self._forward(request, tickets)

    async def _forward(self, request: ProducerRpc[T], tickets: Tickets) -> T:
        """Without a valid ticket, get one for the client's next attempt, and raise Overloaded."""
        group = self._group(request.name)
        key = group, request.subject
        ticket = tickets.get(key)
        if ticket is not None:
            tickets.drop(key)  # until the outcome is known
            try:
                result = await self._rpc.call(group, replace(request, ticket=ticket)).wait()
            except Overloaded as error:
                if error.reason != NO_TICKET:  # the previous transaction is still ending
                    tickets.put(key, ticket)
                    raise
            else:
                tickets.put(key, ticket)
                return result
        tickets.put(key, await self._ask_leader(request.name, TicketRpc(request.subject)))
        raise no_ticket_error()

    async def _ask_leader(self, name: str, request: Rpc[T]) -> T:
        with trio.move_on_after(FIND_S):
            return await self._rpc.call(self._group(name), request).wait()
        raise _not_coordinator(name)

    def _group(self, name: str) -> int:
        return coordinator_of(self._catalogue, name)


def _not_coordinator(name: str) -> NotLeader:
    return NotLeader(f"this node is not the coordinator of {name}; nothing was done: find it again", leader=0)
