"""Builds the HTTP services from the settings, and gives the console what server code may not get by itself."""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING

import gateways.http
from gateways.common.http.policy import ConsolePolicy
from gateways.http.routes import HttpRoutes
from node.monitoring.collector import MetricsCollector
from plait.config.listeners import is_loopback, resolve_host
from plait.config.settings import Settings
from replication.runtime.environment import Environment

if TYPE_CHECKING:
    from gateways.common.limits import ListenerLimits
    from gateways.common.listener import Listener
    from node.broker import Broker
    from node.monitoring.health import Health
    from plait.config.startup import Address
    from plait.serve_tls import BrokerTls

STATIC = os.path.join(os.path.dirname(gateways.http.__file__), "static")
TOKEN_BYTES = 32


def http_routes(
    environment: Environment, settings: Settings, host: str, tls: bool, metrics: MetricsCollector
) -> HttpRoutes:
    policy = ConsolePolicy(
        "on" if settings.testing else settings.console,
        is_loopback(host, resolve_host),
        tls or settings.insecure,
        http_hosts(settings, host),
    )
    # Not Environment.random, whose output clients see in message ids and could predict.
    new_secret = partial(os.urandom, TOKEN_BYTES)
    return HttpRoutes(environment, metrics.health, metrics.scrape, policy, _read_static, new_secret)


def rabbitmq_api(
    tls: BrokerTls,
    settings: Settings,
    address: Address,
    broker: Broker,
    health: Health,
    limits: ListenerLimits,
    others: list[Listener],
) -> Listener:
    from gateways.amqp.management.call import Surroundings
    from gateways.amqp.management.server import ManagementGateway

    host = address[0]
    # Its address is checked at startup like that of a client protocol.
    policy = ConsolePolicy("on", is_loopback(host, resolve_host), True, http_hosts(settings, host))
    around = Surroundings(broker, health, others, limits.connections_max, tls.client_expiry_s)
    return ManagementGateway(tls.for_clients("rabbitmq_api"), around, *address, limits, policy)


def http_hosts(settings: Settings, listen_host: str) -> frozenset[str]:
    """Return the host names by which browsers may reach a listener."""
    return frozenset(name.strip().lower() for name in (listen_host, *settings.http_hosts.split(",")) if name)


def _read_static(name: str) -> bytes | None:
    try:
        with open(os.path.join(STATIC, name), "rb") as file:
            return file.read()
    except OSError:
        return None
