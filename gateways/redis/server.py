"""The Redis listener."""

from __future__ import annotations

from typing import NamedTuple

from gateways.common.connection import Connection
from gateways.common.counters import ListenerCounters
from gateways.common.limits import ListenerLimits
from gateways.common.listener import Listener
from gateways.redis import metrics
from gateways.redis.clients import Names
from gateways.redis.handlers import HANDLERS
from gateways.redis.pipeline import Pipeline
from gateways.redis.sentinel import Sentinel
from gateways.redis.session import Context, Session
from gateways.redis.shards import serve_shards
from gateways.redis.table import CommandTable
from node.broker import Broker
from node.monitoring.prometheus import MetricsPage
from plait.wire.errors import PlaitError, Unavailable
from replication.runtime.environment import Environment


class RedisOptions(NamedTuple):
    advertised_host: str = ""
    """This and the port default to the bound ones."""
    advertised_port: int = 0
    sentinel_names: tuple[str, ...] = ()


class RedisGateway(Listener):
    protocol = "redis"
    logger_name = "plait.gateways.redis"
    tls_scheme = "rediss://"
    handshake = "login"
    allows_slow_readers = True

    def __init__(
        self, env: Environment, broker: Broker, host: str, port: int, limits: ListenerLimits, options: RedisOptions
    ) -> None:
        super().__init__(env, host, port, limits, ListenerCounters())
        self.heartbeat_interval_s = 0  # turns the listener's heartbeat checks off
        self._options = options
        table = CommandTable(HANDLERS)
        self._context = Context(
            env, broker, limits, table, Pipeline, env.clock.monotonic_ns(), options.sentinel_names
        )
        self._sentinel = self._context.shared(Sentinel)
        serve_shards(self._context)

    async def start(self) -> tuple[str, int]:
        host, port = await super().start()
        self._context.port = port
        self._context.advertised = self._options.advertised_host or host, self._options.advertised_port or port
        self._context.node.topology.advertise(self.protocol, self._context.advertised)
        self._sentinel.start()
        return host, port

    def suggest_other_host(self, session: Session) -> None:
        """Close a former master's connection, as Sentinel does. redis-py notices a new master only by that."""
        if self._sentinel.is_left_behind(session):
            session.finish(Unavailable("this host is slow, and no longer the master"))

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

    def put_metrics(self, page: MetricsPage) -> None:
        metrics.put(page, self._context.counters)

    def identify(self, session: Session) -> tuple[str, str, str]:
        names = session.state(Names)
        return session.login.principal.user, session.login.principal.namespace, names.client or names.library

    def encode_refusal(self, error: PlaitError) -> bytes:
        return b"-ERR max number of clients reached\r\n"
