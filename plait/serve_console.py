"""Builds the HTTP routes from the settings, and gives the console what server code may not get by itself."""

from __future__ import annotations

import os
from functools import partial

import gateways.http
from gateways.http.policy import ConsolePolicy
from gateways.http.routes import HttpRoutes
from node.monitoring.collector import MetricsCollector
from plait.config.listeners import is_loopback, resolve_host
from plait.config.settings import Settings
from replication.runtime.environment import Environment

STATIC = os.path.join(os.path.dirname(gateways.http.__file__), "static")
TOKEN_BYTES = 32


def http_routes(
    environment: Environment, settings: Settings, host: str, tls: bool, metrics: MetricsCollector
) -> HttpRoutes:
    policy = ConsolePolicy(
        settings.console, is_loopback(host, resolve_host), tls or settings.insecure, http_hosts(settings, host)
    )
    # Not Environment.random, whose output clients see in message ids and could predict.
    new_secret = partial(os.urandom, TOKEN_BYTES)
    return HttpRoutes(environment, metrics.health, metrics.scrape, policy, _read_static, new_secret)


def http_hosts(settings: Settings, listen_host: str) -> frozenset[str]:
    """Return the host names by which browsers may reach a listener."""
    return frozenset(name.strip().lower() for name in (listen_host, *settings.http_hosts.split(",")) if name)


def _read_static(name: str) -> bytes | None:
    try:
        with open(os.path.join(STATIC, name), "rb") as file:
            return file.read()
    except OSError:
        return None
