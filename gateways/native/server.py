"""The listener of the native protocol."""

from __future__ import annotations

import trio

from gateways.common.connection import Connection
from gateways.common.listener import Listener
from gateways.native.counters import Counters
from gateways.native.handlers.table import HANDLERS
from gateways.native.limits import GatewayLimits
from gateways.native.session import Session, connection_error
from node.broker import Broker
from node.broker.overview.results import ConsumerInfo
from plait.wire.errors import PlaitError
from replication.runtime.environment import Environment

LEAVE_S = 2.0
"""How long a stopping node waits for consumers to move."""
ANNOUNCE_S = 1.0
"""How long a stopping node waits for KEEP_LEASES. After that, it also keeps the leases of prefetched messages."""
LEAVE_POLL_MS = 20


class NativeGateway(Listener):
    protocol = "native"
    logger_name = "plait.gateways.native"
    tls_scheme = "plaits://"
    handshake = "HELLO"
    limits: GatewayLimits
    counters: Counters

    def __init__(
        self, env: Environment, broker: Broker, host: str, port: int, limits: GatewayLimits | None = None
    ) -> None:
        super().__init__(env, host, port, limits or GatewayLimits(), Counters())
        self._broker = broker

    def new_session(self, connection: Connection) -> Session:
        return Session(
            self._broker, self.limits, self.counters, f"native/{connection.number}", connection, HANDLERS
        )

    def identify(self, session: Session) -> tuple[str, str, str]:
        return session.login.principal.user, session.broker.names.name, session.client_name

    def consumers_of(self, session: Session) -> list[ConsumerInfo]:
        return session.broker.lease_holders.describe()

    def suggest_other_host(self, session: Session) -> None:
        session.suggest_other_host()

    async def send_consumers_away(self) -> None:
        """Let consumers settle and move before this node stops, so that no message is delivered again."""
        sessions = [
            session for session in self.established_sessions() if self.consumers_of(session) and session.may_move()
        ]
        for session in sessions:
            session.suggest_other_host()
        with trio.move_on_after(LEAVE_S):
            for session in sessions:
                while not session.closed:
                    await self.clock.sleep_ms(LEAVE_POLL_MS)

    async def stop(self) -> None:
        """Let consumers keep the leases of the messages that they work on, and then stop as any listener does."""
        sessions = [session for session in self.established_sessions() if session.consumers.has_leases_to_keep]
        for session in sessions:
            session.announce_stop()
        with trio.move_on_after(ANNOUNCE_S):
            for session in sessions:
                while session.consumers.has_leases_to_keep:
                    await self.clock.sleep_ms(LEAVE_POLL_MS)
        for session in self.established_sessions():
            session.is_node_stopping = True
        await super().stop()

    def encode_refusal(self, error: PlaitError) -> bytes:
        return b"".join(connection_error(error))
