"""The Redis listener."""

from __future__ import annotations

from gateways.common.connection import Connection
from gateways.common.counters import ListenerCounters
from gateways.common.limits import ListenerLimits
from gateways.common.listener import Listener
from gateways.redis import metrics
from gateways.redis.clients import Names
from gateways.redis.handlers import HANDLERS
from gateways.redis.session import Context, Session
from gateways.redis.shards import serve_shards
from gateways.redis.table import CommandTable
from node.broker import Broker
from node.monitoring.prometheus import Page
from plait.wire.errors import PlaitError
from replication.runtime.environment import Environment


class RedisGateway(Listener):
    protocol = "redis"
    logger_name = "plait.gateways.redis"
    tls_scheme = "rediss://"
    handshake = "login"
    allows_slow_readers = True

    def __init__(self, env: Environment, broker: Broker, host: str, port: int, limits: ListenerLimits) -> None:
        super().__init__(env, host, port, limits, ListenerCounters())
        self.heartbeat_interval_s = 0  # turns the listener's heartbeat checks off
        self._context = Context(env, broker, limits, CommandTable(HANDLERS), env.clock.monotonic_ns())
        serve_shards(self._context)

    async def start(self) -> tuple[str, int]:
        host, self._context.port = await super().start()
        return host, self._context.port

    def new_session(self, connection: Connection) -> Session:
        siblings = self._context.node.siblings
        # A host may run several processes (shards). Interleaving their numbers makes the id unique on the host.
        client_id = connection.number * siblings.count + siblings.number
        return Session(self._context, client_id, connection)

    def needs_handshake(self) -> bool:
        """Close a silent client only if it must log in. Pools open connections long before their first command."""
        return self._context.node.auth.required

    def answers_after_eof(self, session: Session) -> bool:
        session.end_input()
        return True

    def put_metrics(self, page: Page) -> None:
        metrics.put(page, self._context.counters)

    def identify(self, session: Session) -> tuple[str, str, str]:
        names = session.state(Names)
        return session.login.principal.user, session.login.principal.namespace, names.client or names.library

    def encode_refusal(self, error: PlaitError) -> bytes:
        return b"-ERR max number of clients reached\r\n"
