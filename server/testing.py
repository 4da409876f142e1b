"""Sets up `plait serve --testing`, whose HTTP controls move time, inject faults and restart the broker.

The controls (node/testing/) are part of the deterministic core, which does no I/O of its own. So this module
accesses files for them, and restarts the process.

The controls can delete data, so they exist only with --testing, in a data directory that has its marker file. The
*journal* is their record of the published messages, for tests to inspect.
"""

from __future__ import annotations

import os
import re
import sys
import tomllib
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import structlog
import trio

from gateways.common.listener import Listener
from gateways.http.api.testing import TestingApi
from gateways.http.routes import HttpRoutes
from node.clock import time_file
from node.monitoring.health import STOPPING, Health
from node.testing.contents import Definitions
from node.testing.controls import Controls
from node.testing.isolation import IsolatingNetwork
from node.testing.journal import Journal
from plait.common.text import decode_text
from plait.config.data_directory import TESTING_LOGS_VARIABLE
from plait.config.settings import Settings, SettingsError
from plait.wire.addresses import join_address, split_address
from plait.wire.errors import BadRequest, Unavailable
from replication.runtime.environment import Environment
from server.startup.plan import WILDCARD_HOSTS, Address
from server.startup.ready import Ready, remove_ready_file
from server.startup.testing import MARKER

RESPONSE_S = 0.02
"""Time for the response to a restart request to be sent."""
KAFKA = "kafka"
_HOST = re.compile(r"[A-Za-z0-9_.:-]+")

_logger = structlog.get_logger("plait.serve")


class FileLog:
    """A file of JSON events, which a test cluster's nodes may share. Implements `EventLog`.

    `read` and `append` return the events that this process has not seen yet. Appends are atomic, so there is no
    lock that a paused node could hold.
    """

    def __init__(self, path: Path, is_shared: bool) -> None:
        self.is_shared = is_shared
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)
        self._read_bytes = 0

    def read(self) -> list[list[Any]]:
        return self._read_until(os.lseek(self._file, 0, os.SEEK_END))

    def append(self, *event: object) -> list[list[Any]]:
        # The leading newline ends any partial line that a killed node has left.
        os.write(self._file, b"\n%b\n" % msgspec.json.encode(event))
        return self._read_until(os.lseek(self._file, 0, os.SEEK_CUR))  # up to and including this event

    def truncate(self) -> None:
        if not self.is_shared:
            os.ftruncate(self._file, 0)
            self._read_bytes = 0

    def _read_until(self, end: int) -> list[list[Any]]:
        events: list[list[Any]] = []
        if end > self._read_bytes:
            *lines, unfinished = os.pread(self._file, end - self._read_bytes, self._read_bytes).split(b"\n")
            self._read_bytes = end - len(unfinished)
            for line in filter(None, lines):
                with suppress(msgspec.DecodeError):  # its node was killed during the write
                    events.append(msgspec.json.decode(line))
        return events


class Testing:
    def __init__(self, settings: Settings, environment: Environment, health: Health) -> None:
        """Create the controls. Raises SettingsError."""
        assert settings.testing, "a real broker must never get the controls"
        self._settings = settings
        self._tasks = environment.tasks
        self._health = health
        self._advertised_kafka = ""
        """The address that a test has set, which a restart keeps."""
        self._marker = Path(settings.data, MARKER)
        # The marker file is empty, unless `_replace_process` has left the journal there for this process.
        saved_journal = self._marker.read_bytes()
        self._marker.write_bytes(b"")
        self.is_restart = bool(saved_journal)
        journal = msgspec.msgpack.decode(saved_journal, type=Journal) if saved_journal else Journal()
        definitions = _read_definitions(settings.testing_definitions)
        self.controls = Controls(environment, definitions, journal, self._open_log, self._restart)
        if self.controls.clock.offset_ms:
            # A test has moved the time. Delete the node's saved time, or it would see that as a clock error.
            Path(settings.data, time_file.NAME).unlink(missing_ok=True)

    def _open_log(self, name: str) -> FileLog:
        shared = os.environ.get(TESTING_LOGS_VARIABLE)
        log = FileLog(Path(shared or self._settings.data, f"testing-{name}"), is_shared=bool(shared))
        if not self.is_restart:
            log.truncate()
        return log

    def for_peers(self, environment: Environment) -> Environment:
        """Return an environment in which the controls can cut this node off from the others."""
        network = IsolatingNetwork(environment.network)
        self.controls.peer_network = network
        return replace(environment, network=network)

    def serve(self, routes: HttpRoutes, listeners: list[Listener], ready: Ready) -> None:
        routes.testing = TestingApi(self.controls, listeners, self._advertise_kafka).routes()
        # The methods below need these two, and are called only through the routes above.
        self._routes = routes
        self._addresses = ready.addresses

    def _advertise_kafka(self, text: str) -> None:
        """Replace --advertise-kafka, because Docker picks a container's ports as it starts. Raises BadRequest."""
        if KAFKA not in self._addresses:
            raise BadRequest("this broker has no Kafka listener; start it with --kafka or --all-protocols")
        host, port = _reachable_address(text)
        broker = self._routes.broker
        if broker is None:
            raise Unavailable("this broker is restarting; repeat the request")
        broker.topology.advertise(KAFKA, (host, port))
        self._advertised_kafka = join_address(host, port)
        _logger.info("advertising", listener=KAFKA, host=host, port=port)

    def _restart(self) -> None:
        self._health.stage = STOPPING
        self._routes.broker = None  # the HTTP API refuses requests from now until the restart
        remove_ready_file(self._settings)
        self._tasks.spawn("restart", self._replace_process)

    async def _replace_process(self) -> None:
        """Start again on the same ports, without a shutdown, as after a crash."""
        await trio.sleep(RESPONSE_S)
        flags = [f"--{name.replace('_', '-')}={address}" for name, address in self._addresses.items() if address]
        if self._settings.native.endswith(":0") and not self._settings.peer:
            # `flags` now fixes the native port, which was 0 (any free port). The peer port would then default to
            # that port + 1, which may be taken. So ask for any free peer port.
            host = self._settings.native.removesuffix(":0")
            flags.append(f"--peer={host}:0")
        if self._advertised_kafka:
            flags.append(f"--advertise-kafka={self._advertised_kafka}")
        self._marker.write_bytes(msgspec.msgpack.encode(self.controls.journal))
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:], *flags])


def _reachable_address(text: str) -> Address:
    advice = "give the HOST:PORT at which clients reach the Kafka listener, such as localhost:32768"
    try:
        host, port = split_address(text)
    except ValueError:
        raise BadRequest(f"cannot advertise {text!r}; {advice}") from None
    if not _HOST.fullmatch(host) or host in WILDCARD_HOSTS or port == 0:
        raise BadRequest(f"cannot advertise {text!r}; {advice}")
    return host, port


def _read_definitions(file: str) -> Definitions:
    try:
        document = tomllib.loads(decode_text(Path(file).read_bytes())) if file else {}
        return msgspec.convert(document, Definitions)
    except UnicodeDecodeError:
        raise SettingsError(f"--testing-definitions {file}: save the file as UTF-8") from None
    except (OSError, ValueError, msgspec.ValidationError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        raise SettingsError(f"--testing-definitions {file}: {cause}") from None
