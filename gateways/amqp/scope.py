"""The virtual host in which a channel, or a request to the management API, declares and deletes."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from gateways.amqp.errors import AmqpError, Code
from node.broker import BrokerSession
from replication.runtime.promise import Promise

T = TypeVar("T")


class Scope:
    __slots__ = ("broker", "client", "virtual_host")

    def __init__(self, broker: BrokerSession, client: str, virtual_host: str) -> None:
        self.broker = broker
        self.client = client
        self.virtual_host = virtual_host

    async def call(self, request: Callable[[], Promise[T]]) -> T:
        """Make an idempotent request, and retry it during an election: an error would close the connection."""
        return await self.broker.topology.through_election(lambda: request().wait())

    def not_found(self, kind: str, name: str) -> AmqpError:
        """Build the error for a missing "queue" or "exchange"."""
        return AmqpError(Code.NOT_FOUND, f"no {self.describe(kind, name)}")

    def describe(self, kind: str, name: str) -> str:
        return f"{kind} '{name}' in vhost '{self.virtual_host}'"
