"""Builds and starts the client gateways that the settings enable. The others are not imported."""

from __future__ import annotations

import os
from functools import partial

import structlog
import trio

from gateways.common import metrics as client_metrics
from gateways.common.listener import Listener
from gateways.native import metrics as native_metrics
from gateways.native.limits import GatewayLimits
from gateways.native.server import NativeGateway
from node.broker import Broker
from node.monitoring.collector import MetricsCollector
from node.monitoring.health import Health
from plait.config.settings import Settings
from plait.wire.addresses import join_address
from replication.runtime.environment import Environment
from server.console import http_hosts, rabbitmq_api
from server.startup.descriptors import DescriptorBudget, descriptors_needed
from server.startup.plan import Address, StartupPlan
from server.tls import BrokerTls

SUGGEST_INTERVAL_S = 5

_logger = structlog.get_logger("plait.serve")


class Gateways:
    def __init__(
        self, settings: Settings, plan: StartupPlan, tls: BrokerTls, broker: Broker, metrics: MetricsCollector
    ) -> None:
        self._settings = settings
        self._plan = plan
        self._tls = tls
        self._broker = broker
        self._metric_sources = metrics.sources
        self._limits = GatewayLimits(
            connections_max=_connection_limit(settings, plan.descriptors),
            refusals_max=plan.descriptors.transient,
            heartbeat_timeout_s=settings.heartbeat_timeout_s,
            consumer_timeout_s=settings.amqp_consumer_timeout_s,
        )
        builders = {
            "native": self._native,
            "amqp": self._amqp,
            "kafka": self._kafka,
            "sqs": self._sqs,
            "redis": self._redis,
        }
        self.listeners: list[Listener] = []
        for protocol, build in builders.items():
            for name, address in plan.addresses.clients.items():
                if name.removesuffix("_internal") == protocol:  # Kafka may have a second listener
                    self.listeners.append(build(tls.for_clients(protocol), name, address))

    async def start(self, nursery: trio.Nursery, health: Health) -> dict[str, str]:
        """Bind and run the listeners, and return their addresses by name. Raises OSError."""
        settings = self._settings
        broker = self._broker
        listeners = self.listeners
        listening = {listener.protocol: await _listen(listener) for listener in listeners}
        address = self._plan.addresses.rabbitmq_api
        if address is not None:
            api = rabbitmq_api(self._tls, settings, address, broker, health, self._limits, listeners)
            listening[api.protocol] = await _listen_if_free(api, required=bool(settings.rabbitmq_api))
            if listening[api.protocol]:
                listeners.append(api)
        broker.topology.listeners_opened()
        for listener in listeners:
            listener.siblings = listeners
            listener.on_limit = broker.access.limits_reached.refused
            broker.overview.gateways[listener.protocol] = listener
            nursery.start_soon(listener.run, name=f"{listener.protocol} gateway")
        self._metric_sources.append(partial(client_metrics.put, listeners=listeners))
        nursery.start_soon(self._move_clients_while_slow, health)
        return listening

    async def send_consumers_away(self) -> None:
        """Before a shutdown, ask consumers to move to another host, and wait briefly until they have."""
        async with trio.open_nursery() as nursery:
            for listener in self.listeners:
                nursery.start_soon(listener.send_consumers_away)

    async def _move_clients_while_slow(self, health: Health) -> None:
        """While this node is slow enough to delay its clients, keep suggesting other hosts to them."""
        while True:
            await trio.sleep(SUGGEST_INTERVAL_S)
            if health.reasons_to_avoid():
                for listener in self.listeners:
                    listener.suggest_other_hosts()

    def _native(self, environment: Environment, _: str, address: Address) -> Listener:
        gateway = NativeGateway(environment, self._broker, *address, self._limits)
        self._metric_sources.append(partial(native_metrics.put, counters=gateway.counters))
        return gateway

    def _amqp(self, environment: Environment, _: str, address: Address) -> Listener:
        from gateways.amqp.server import AmqpGateway

        return AmqpGateway(environment, self._broker, *address, self._limits)

    def _kafka(self, environment: Environment, name: str, address: Address) -> Listener:
        from gateways.kafka.options import KafkaOptions
        from gateways.kafka.server import KafkaGateway

        settings = self._settings
        _, advertised = self._plan.addresses.kafka[name]
        auto_creates_topics = settings.kafka_auto_create_topics
        partitions = settings.kafka_default_partitions
        options = KafkaOptions(name, *advertised, auto_creates_topics, partitions, os.path.abspath(settings.data))
        gateway = KafkaGateway(environment, self._broker, *address, self._limits, options)
        self._metric_sources.append(gateway.put_metrics)
        return gateway

    def _sqs(self, environment: Environment, _: str, address: Address) -> Listener:
        from gateways.sqs.server import SqsGateway

        gateway = SqsGateway(
            environment,
            self._broker,
            *address,
            self._limits,
            tls=self._plan.client_certificate is not None,
            home_region=self._settings.sqs_region,
            cooldowns=self._settings.sqs_cooldowns,
        )
        gateway.hosts = http_hosts(self._settings, address[0])
        self._metric_sources.append(gateway.put_metrics)
        return gateway

    def _redis(self, environment: Environment, _: str, address: Address) -> Listener:
        from gateways.redis.server import RedisGateway, RedisOptions

        names = tuple(self._settings.redis_sentinel_names.replace(",", " ").split())
        options = RedisOptions(*self._plan.addresses.redis_advertised, names)
        gateway = RedisGateway(environment, self._broker, *address, self._limits, options)
        self._metric_sources.append(gateway.put_metrics)
        return gateway


async def _listen(gateway: Listener) -> str:
    """Bind a gateway and return its address. Raises OSError."""
    try:
        return join_address(*await gateway.start())
    except OSError as error:
        endpoint = join_address(*gateway.address)
        # `filename` carries the listener's name and `filename2` its address, for the error message.
        raise OSError(error.errno, error.strerror, gateway.protocol, None, endpoint) from error


async def _listen_if_free(gateway: Listener, required: bool) -> str:
    """Like `_listen`, but return "" for a default address that is in use, such as by the broker being replaced."""
    try:
        return await _listen(gateway)
    except OSError as error:
        if required:
            raise
        setting = "--" + gateway.protocol.replace("_", "-")
        _logger.warning("not listening", address=error.filename2, why=error.strerror, setting=setting)
        return ""


def _connection_limit(settings: Settings, descriptors: DescriptorBudget) -> int:
    """Return the client connection limit, lowered with a warning if there are too few file descriptors."""
    if descriptors.clients < settings.connections_max:
        _logger.warning(
            "connection limit lowered",
            connections_max=descriptors.clients,
            descriptor_limit=descriptors.limit,
            fix=f"raise `ulimit -n` to {descriptors_needed(settings.connections_max)} or lower --connections-max",
        )
    return min(descriptors.clients, settings.connections_max)
