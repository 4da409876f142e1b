"""`plait serve --archive`: runs the archiver process while no reachable node with a lower id would."""

from __future__ import annotations

import socket
import sys
from contextlib import suppress
from typing import Any

import structlog
import trio
from msgspec import msgpack

from cluster.model.features import LEVEL_8
from node.node import Node
from plait.archive.archiver import ArchiveSettings, report
from plait.archive.errors import BackupInvalid
from plait.archive.location import check_url, read_key
from plait.archive.pipe import Pipe
from plait.backup_protocol.operations import Cluster, ReportArchive, decode_operation
from plait.config.settings import Settings, SettingsError
from plait.wire import Buffer
from plait.wire.errors import PlaitError
from replication.peers.channels import Response
from replication.runtime.promise import Promise, resolved

CHANNEL = "archiver"
"""Peer channel that returns the node's archive URL. A node without one does not serve it."""
POLL_S = 1
ASK_MS = 5_000
RESTART_S_MAX = 30
SEND_BUFFER_BYTES = 2 << 20

_logger = structlog.get_logger("plait.archive")


def archive_settings(settings: Settings) -> ArchiveSettings:
    try:
        url, key = check_url(settings.archive), read_key(settings.archive_key_file)
    except BackupInvalid as error:
        raise SettingsError(f"setting archive: {error.message}") from None
    return ArchiveSettings(url, key, settings.archive_interval * 1_000, settings.archive_keep * 1_000)


class ArchiverSupervisor:
    """Two archivers can overlap for a moment. The archive then fences one."""

    def __init__(self, node: Node, settings: ArchiveSettings) -> None:
        self._node = node
        self._settings = settings
        node.peers.serve(CHANNEL, self._serve)

    async def run(self) -> None:
        settings = self._settings
        while True:
            await self._wait_until(is_responsible=True)
            if failure := await self._run_while_responsible():
                status = ReportArchive(settings.url, "archive", settings.interval_ms)
                await report(Cluster(self._execute), status, failure, None)
                await trio.sleep(min(settings.interval_ms / 1_000, RESTART_S_MAX))

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        return resolved(([self._settings.url if self._is_able() else ""], []))

    def _is_able(self) -> bool:
        metadata = self._node.metadata
        is_blocked = metadata.lacks_quorum() or metadata.catalogue.is_restoring
        return metadata.catalogue.features >= LEVEL_8 and not is_blocked

    async def _is_responsible(self) -> bool:
        peers = self._node.peers
        for other in sorted(each for each in peers.nodes_up() if each < self._node.node_id):
            with suppress(PlaitError):
                if (await peers.call(other, CHANNEL, [], timeout_ms=ASK_MS).wait())[0] == [self._settings.url]:
                    return False
        return self._is_able()

    async def _wait_until(self, *, is_responsible: bool) -> None:
        """Wait for the same answer twice in a row, because nodes do not start at exactly the same time."""
        was = False
        while not ((now := await self._is_responsible() == is_responsible) and was):
            was = now
            await trio.sleep(POLL_S)

    async def _run_while_responsible(self) -> str:
        """Return why the process ended, unless another node has taken over."""
        failure = ""

        async def run_process() -> None:
            nonlocal failure
            try:
                failure = await self._run_process()
            except OSError as error:
                failure = f"the archiver process cannot start: {error}"
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_process)
            await self._wait_until(is_responsible=False)
            nursery.cancel_scope.cancel()
        return failure

    async def _run_process(self) -> str:
        ours, theirs = socket.socketpair()
        with theirs, trio.socket.from_stdlib_socket(ours) as own:
            own.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
            command = [sys.executable, "-P", "-m", "plait.archive.child"]
            process = await trio.lowlevel.open_process(command, stdin=theirs, start_new_session=True)
            try:
                theirs.close()
                _logger.info("archiver started", archive=self._settings.url, pid=process.pid)
                return await self._answer_all(Pipe(trio.SocketStream(own)))
            finally:
                process.kill()
                with trio.move_on_after(POLL_S, shield=True):
                    await process.wait()

    async def _answer_all(self, pipe: Pipe) -> str:
        failure = "the archiver process ended unexpectedly"
        async with trio.open_nursery() as nursery:
            with suppress(trio.BrokenResourceError):
                await pipe.send(0, False, msgpack.encode(self._settings))
                while not (frame := await pipe.receive())[1]:
                    nursery.start_soon(self._answer, pipe, frame[0], frame[2])
                failure = frame[2].decode()
            nursery.cancel_scope.cancel()
        return failure

    async def _answer(self, pipe: Pipe, number: int, operation: Buffer) -> None:
        with suppress(trio.BrokenResourceError):
            try:
                await pipe.send(number, False, await self._execute(operation))
            except PlaitError as error:
                await pipe.send(number, True, msgpack.encode([error.code, error.message]))

    async def _execute(self, operation: Buffer) -> Buffer:
        return await self._node.broker.archive.run(decode_operation(operation)).wait()
