"""Builds the web console's routes and RabbitMQ's management API from the settings.

The server's core is deterministic, so it may not read files or the system's randomness. This module passes in the
console's static files and its secrets.

A `ConsolePolicy` decides who may use the console or the management API. The console takes passwords from other
machines only with TLS or --insecure.
"""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING

import structlog

import gateways.http
from gateways.common.http.policy import ConsolePolicy
from gateways.http.routes import HttpRoutes
from node.monitoring.collector import MetricsCollector
from plait.config.settings import Settings
from plait.wire.addresses import split_address
from replication.runtime.environment import Environment
from server.startup.listeners import is_loopback, resolve_host

if TYPE_CHECKING:
    from gateways.common.limits import ListenerLimits
    from gateways.common.listener import Listener
    from node.broker import Broker
    from node.monitoring.health import Health
    from server.startup.plan import Address
    from server.tls import BrokerTls

STATIC = os.path.join(os.path.dirname(gateways.http.__file__), "static")
TOKEN_BYTES = 32

_logger = structlog.get_logger("plait.serve")


def http_routes(
    environment: Environment, settings: Settings, host: str, tls: bool, metrics: MetricsCollector
) -> HttpRoutes:
    policy = _console_policy(settings, host, tls)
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

    host, port = address
    policy = _rabbitmq_api_policy(settings, host)
    around = Surroundings(broker, health, others, limits.connections_max, tls.client_expiry_s)
    return ManagementGateway(tls.for_clients("rabbitmq_api"), around, host, port, limits, policy)


def warn_if_open(settings: Settings, listening: dict[str, str], login_required: bool) -> None:
    """Warn of each HTTP listener that anyone may use. `listening` has the bound HOST:PORT of each listener."""
    for name, policy_of in (("http", _console_policy), ("rabbitmq_api", _rabbitmq_api_policy)):
        address = listening.get(name, "")
        if not address:
            continue
        host, _ = split_address(address)
        why = policy_of(settings, host).exposure(login_required)
        if why:
            fix = "give --admin-password-file" + ("" if settings.console == "view" else ", or --console view")
            _logger.warning("open to everyone", port=name, address=address, why=why, fix=fix)


def _console_policy(settings: Settings, host: str, tls: bool = False) -> ConsolePolicy:
    mode = "on" if settings.testing else settings.console
    return ConsolePolicy(
        mode,
        is_loopback(host, resolve_host),
        passwords_allowed=tls or settings.insecure,
        hosts=http_hosts(settings, host),
    )


def _rabbitmq_api_policy(settings: Settings, host: str) -> ConsolePolicy:
    """Return the management API's policy.

    It always accepts passwords, because startup refuses to expose its port without TLS or --insecure.
    """
    mode = "view" if settings.console == "view" else "on"
    return ConsolePolicy(
        mode, is_loopback(host, resolve_host), passwords_allowed=True, hosts=http_hosts(settings, host)
    )


def http_hosts(settings: Settings, listen_host: str) -> frozenset[str]:
    """Return the host names by which browsers may reach a listener."""
    return frozenset(name.strip().lower() for name in (listen_host, *settings.http_hosts.split(",")) if name)


def _read_static(name: str) -> bytes | None:
    try:
        with open(os.path.join(STATIC, name), "rb") as file:
            return file.read()
    except OSError:
        return None
