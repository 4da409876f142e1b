"""Blocking access to Plait. The other brokers' clients block, so a mirror works in threads."""

from __future__ import annotations

import os
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

import trio
from msgspec import json

from plait.client.client import Client
from plait.client.network.address import TLS_SCHEME, parse_target
from plait.client.network.login import Login
from plait.config.paths import expand_home
from plait.tools.mirror.endpoint import Endpoint, ProtocolName
from plait.wire import Buffer
from plait.wire.backup.operations import Cluster, Operation
from plait.wire.errors import BadRequest
from plait.wire.mirror.operations import DescribeSite, ListMirrors
from plait.wire.mirror.registry import NAMES_MAX, Mirrored
from plait.wire.native.requests.definitions import ImportDefinitions
from plait.wire.native.requests.mirrors import Mirror
from plait.wire.native.responses import Described, Ok

T = TypeVar("T")

RESPONSE_S = 120.0
_TLS_VARIABLES = {"tls_ca": "PLAIT_TLS_CA", "tls_cert": "PLAIT_TLS_CLIENT_CERT", "tls_key": "PLAIT_TLS_CLIENT_KEY"}


class PlaitCluster:
    """A blocking wrapper of the async client. Create it in the event loop, and call it from other threads."""

    def __init__(self, client: Client, address: str, login_and_tls: dict[str, Any]) -> None:
        self._connection = client._connection
        self.namespace = self._connection.namespace
        self.on_interrupt: Callable[[PlaitCluster], None] | None = None
        """Runs in a thread before a signal or a timeout ends the process."""
        self._token = trio.lowlevel.current_trio_token()
        self._operations = Cluster(self._send)
        has_tls_option = any(login_and_tls.get(name) for name in _TLS_VARIABLES)
        self._has_tls = parse_target(address).scheme == TLS_SCHEME or has_tls_option
        self._tls_files: dict[str, Any] = {}
        for name, variable in _TLS_VARIABLES.items():
            path = login_and_tls.get(name) or os.environ.get(variable)
            if path:
                self._tls_files[name] = expand_home(path)

    async def _send(self, operation: bytes) -> Buffer:
        response = await self._connection.request(lambda: Mirror(), Ok, payload=[operation], response_s=RESPONSE_S)
        return response.payload

    def run(self, operation: Operation[T]) -> T:
        return trio.from_thread.run(self._operations.run, operation, trio_token=self._token)

    def mirrored(self) -> dict[str, Mirrored]:
        """Return the cluster's record of each mirrored queue and topic, by its full name."""
        return {record.name: record for record in self.run(ListMirrors()).names or ()}

    def import_rabbitmq(
        self, definitions: dict[str, Any], dry_run: bool, keep_existing: bool
    ) -> list[dict[str, Any]]:
        """Import RabbitMQ's definitions. Return the ones that Plait could not map."""
        request = partial(
            self._connection.request,
            lambda: ImportDefinitions(dry_run, keep_existing),
            Described,
            payload=[zlib.compress(json.encode(definitions))],
            response_s=RESPONSE_S,
        )
        return list(trio.from_thread.run(request, trio_token=self._token).description["unmapped"])

    def gateway(self, protocol: ProtocolName, given: Endpoint | None) -> Endpoint:
        """Return the endpoint at which Plait serves a protocol. `given` is the value of --gateway.

        By default, this is the connected node's listener, with this connection's login and TLS files.
        """
        if given is None:
            site = self.run(DescribeSite(user=""))  # the ports do not depend on a user
            port = site.ports.get(protocol)
            if port is None:
                raise BadRequest(f"Plait does not serve {protocol}; start it with --{protocol} or --all-protocols")
            given = Endpoint(protocol, [(self._connection.host, port)], self._has_tls)
        login = self._connection.login
        # SQS takes an access key, so the password is of no use there.
        if isinstance(login, Login) and not given.user and protocol != "sqs":
            given = replace(given, user=login.user, password=login.password)
        return replace(given, **self._tls_files) if given.has_tls else given


def in_parts(items: Sequence[T], size: int = NAMES_MAX) -> Iterator[list[T]]:
    for start in range(0, len(items), size):
        yield list(items[start : start + size])
