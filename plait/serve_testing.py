"""Sets up `plait serve --testing`, and gives its controls what server code may not do by itself."""

from __future__ import annotations

import os
import sys
import tomllib
from dataclasses import replace
from pathlib import Path

import msgspec
import trio

from gateways.common.listener import Listener
from gateways.http.api.testing import TestingApi
from gateways.http.routes import HttpRoutes
from node.monitoring.health import STOPPING, Health
from node.testing.contents import Definitions
from node.testing.controls import Controls, Kept
from node.testing.isolation import IsolatingNetwork
from plait.config.ready import Ready, remove_ready_file
from plait.config.settings import Settings, SettingsError
from plait.config.testing import MARKER
from replication.runtime.environment import Environment

RESPONSE_S = 0.02
"""Time for the response to a restart request to be sent."""


class Testing:
    def __init__(self, settings: Settings, environment: Environment, health: Health) -> None:
        """Raises SettingsError."""
        self._settings = settings
        self._tasks = environment.tasks
        self._health = health
        self._marker = Path(settings.data, MARKER)
        kept = self._marker.read_bytes()
        self._marker.write_bytes(b"")
        self.is_restart = bool(kept)
        state = msgspec.msgpack.decode(kept, type=Kept) if kept else Kept()
        self.controls = Controls(
            environment, _read_definitions(settings.testing_definitions), state, self._restart
        )

    def for_peers(self, environment: Environment) -> Environment:
        network = self.controls.peer_network = IsolatingNetwork(environment.network)
        return replace(environment, network=network)

    def serve(self, routes: HttpRoutes, listeners: list[Listener], ready: Ready) -> None:
        routes.testing = TestingApi(self.controls, listeners).routes()
        self._routes, self._addresses = routes, ready.addresses

    def _restart(self, kept: Kept) -> None:
        self._health.stage, self._routes.broker = STOPPING, None
        remove_ready_file(self._settings)
        self._tasks.spawn("restart", self._replace_process, kept)

    async def _replace_process(self, kept: Kept) -> None:
        """Start again on the same ports, without a shutdown, as after a crash."""
        await trio.sleep(RESPONSE_S)
        flags = [f"--{name.replace('_', '-')}={address}" for name, address in self._addresses.items() if address]
        if self._settings.native.endswith(":0") and not self._settings.peer:  # it would be the next port
            flags.append(f"--peer={self._settings.native}")
        self._marker.write_bytes(msgspec.msgpack.encode(kept))
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:], *flags])


def _read_definitions(file: str) -> Definitions:
    try:
        return msgspec.convert(tomllib.loads(Path(file).read_text("utf-8-sig")) if file else {}, Definitions)
    except (OSError, ValueError, msgspec.ValidationError) as error:
        raise SettingsError(f"--testing-definitions {file}: {getattr(error, 'strerror', error)}") from None
