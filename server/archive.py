"""`plait serve --archive`: runs the archiver, and restores from the archive, each in a child process.

One node per archive is *responsible* for archiving: of the reachable nodes that are able to, the one with the
lowest id. The children read and write the cluster's data through a pipe to this node.
"""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from types import ModuleType
from typing import Any

import structlog
import trio
from msgspec import convert, msgpack, to_builtins

from node.broker.backup.restores import DescribeArchive, ListNames, RestoreResult, StartRestore
from node.monitoring.collector import MetricsCollector
from node.monitoring.health import STOPPING
from node.monitoring.metrics import ARCHIVER_BUSY
from node.monitoring.prometheus import MetricsPage
from node.node import Node
from plait.config.settings import Settings, SettingsError
from plait.tools.backup.archive import child as archiver_child
from plait.tools.backup.archive.archiver import report
from plait.tools.backup.archive.errors import BackupInvalid
from plait.tools.backup.archive.location import check_url, read_key
from plait.tools.backup.archive.pipe import NO_REQUEST, Pipe
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.tools.backup.archive.store import Store
from plait.tools.backup.restore import child as restore_child
from plait.wire import Buffer
from plait.wire.backup.operations import Cluster, ReportArchive, decode_operation
from plait.wire.backup.restores import ArchivedNames, NamesQuery, RestoreJob, RestoreRequest, RestoreSource
from plait.wire.errors import InUse, PlaitError, Unavailable
from replication.peers.channels import Response
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, resolved, spawn

CHANNEL = "archiver"
"""The peer channel on which nodes ask each other for their archive's URL. Only nodes with --archive serve it."""
POLL_S = 1
ASK_MS = 5_000
RESTART_S_MAX = 30
SEND_BUFFER_BYTES = 2 << 20
RESTORES_KEPT = 20
LISTING_S = 30
"""Minimum time between two searches for the oldest checkpoint."""

_logger = structlog.get_logger("plait.archive")


class AskArchiver(Message):
    """Asks a node whether it can run the archiver. The response is ArchiverOffer."""


class ArchiverOffer(Message):
    url: str
    """The archive that the node can write to, or "" if it cannot at present."""


def archive_settings(settings: Settings) -> ArchiveSettings:
    try:
        url = check_url(settings.archive)
        key = read_key(settings.archive_key_file)
    except BackupInvalid as error:
        raise SettingsError(f"setting archive: {error.message}") from None
    return ArchiveSettings(
        url, key, settings.archive_interval * 1_000, settings.archive_keep * 1_000, is_node=True
    )


async def serve_archive(settings: ArchiveSettings, node: Node, metrics: MetricsCollector) -> None:
    supervisor = ArchiverSupervisor(node, settings)
    metrics.sources.append(supervisor.put_metrics)
    async with trio.open_nursery() as nursery:
        node.broker.archive.restores.serve(_Restores(node, settings, nursery).serve)
        await supervisor.run()


class BusyTime:
    """The archiver's working time. It includes work in progress, so a long checkpoint shows before it ends."""

    def __init__(self) -> None:
        self._finished_s = 0.0
        self._busy_since_s: float | None = None

    def set_busy(self, is_busy: bool) -> None:
        self._finished_s = self.total_s()
        self._busy_since_s = trio.current_time() if is_busy else None

    def total_s(self) -> float:
        if self._busy_since_s is None:
            return self._finished_s
        return self._finished_s + (trio.current_time() - self._busy_since_s)


class ArchiverSupervisor:
    """Runs the archiver process while this node is responsible, and restarts it after a failure.

    The archivers of two nodes can overlap for a moment. The archive then refuses the writes of one.
    """

    def __init__(self, node: Node, settings: ArchiveSettings) -> None:
        self._node = node
        self._settings = settings
        self._busy_time = BusyTime()
        self._child = _Child(node, "archiver", archiver_child, settings.url, self._on_report)
        node.peers.serve(CHANNEL, self._serve)

    async def run(self) -> None:
        settings = self._settings
        while True:
            await self._wait_until(is_responsible=True)
            if failure := await self._run_while_responsible():
                status = ReportArchive(settings.url, "archive", settings.interval_ms)
                await report(Cluster(self._child.execute), status, failure, checkpoint=None)
                await trio.sleep(min(settings.interval_ms / 1_000, RESTART_S_MAX))

    def put_metrics(self, page: MetricsPage) -> None:
        page.put(ARCHIVER_BUSY, self._busy_time.total_s(), self._settings.url)

    def _on_report(self, payload: Buffer) -> None:
        """Handle the archiver's report, which is one boolean: whether it is working."""
        self._busy_time.set_busy(msgpack.decode(payload, type=bool))

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        url = self._settings.url if self._is_able() else ""
        return resolved(ArchiverOffer(url).to_response())

    def _is_able(self) -> bool:
        """Return whether this node can archive now: the cluster has a quorum, and is not in a restore."""
        metadata = self._node.metadata
        return not metadata.lacks_quorum() and not metadata.catalogue.is_restoring

    async def _is_responsible(self) -> bool:
        peers = self._node.peers
        lower_ids = [peer for peer in peers.nodes_up() if peer < self._node.node_id]
        # With --shards, a host runs several nodes. Ask this host's first node first: it is local, and nearly
        # always able to archive, which ends the loop. It is then in the list twice, which does no harm.
        if peers.hosts.first_shard in lower_ids:
            lower_ids.insert(0, peers.hosts.first_shard)
        for other in lower_ids:
            with suppress(PlaitError):
                head, _ = await peers.call(other, CHANNEL, AskArchiver().to_head(), timeout_ms=ASK_MS).wait()
                if parse(head, ArchiverOffer) == ArchiverOffer(self._settings.url):
                    return False
        return self._is_able()

    async def _wait_until(self, *, is_responsible: bool) -> None:
        """Wait until `_is_responsible` returns `is_responsible` twice in a row.

        One answer is not enough, because nodes do not start at exactly the same time.
        """
        matched_before = False
        while True:
            matches = await self._is_responsible() == is_responsible
            if matches and matched_before:
                return
            matched_before = matches
            await trio.sleep(POLL_S)

    async def _run_while_responsible(self) -> str:
        """Run the archiver. Return why its process ended, or "" if another node has taken over."""
        failure = ""

        async def run_process() -> None:
            nonlocal failure
            failure = await self._child.run(self._settings)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_process)
            await self._wait_until(is_responsible=False)
            nursery.cancel_scope.cancel()
        self._busy_time.set_busy(False)
        return failure


class _Restores:
    """Runs one restore at a time, in a child process, so that decoding it does not block the event loop."""

    def __init__(self, node: Node, settings: ArchiveSettings, nursery: trio.Nursery) -> None:
        self._node = node
        self._settings = settings
        self._nursery = nursery
        self._source = RestoreSource(settings.url, settings.keep_ms, [])
        self._is_listing = False
        self._one_listing = trio.CapacityLimiter(1)

    def serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        """Start a restore, or describe the archive and the recent restores.

        A description has the last known time of the oldest checkpoint, which is refreshed in the background.
        """
        if self._node.health.stage == STOPPING:
            raise Unavailable(f"node {self._node.node_id} is stopping; try again")
        tag = head[0]
        if tag == StartRestore.TAG:
            job = self._start(convert(StartRestore.from_head(head).request, RestoreRequest))
            return resolved(RestoreResult(to_builtins(job)).to_response())
        if tag == ListNames.TAG:
            query = convert(ListNames.from_head(head).query, NamesQuery)
            return spawn(self._node.tasks, "archived names", self._list_names(query))
        if tag == DescribeArchive.TAG and not self._is_listing:
            self._is_listing = True
            self._nursery.start_soon(self._find_oldest)
        # DescribeArchive and the only other request, ListRestores, get the same response.
        return resolved(RestoreResult(to_builtins(self._source)).to_response())

    async def _list_names(self, query: NamesQuery) -> Response:
        """Decodes in a thread with its own event loop, so that a large catalogue does not block this one."""

        def read() -> ArchivedNames:
            from plait.tools.backup.restore.listing import list_names  # most brokers never need it

            return trio.run(
                list_names, self._settings.url, self._node.broker.cluster_id, self._settings.key, query
            )

        names = await trio.to_thread.run_sync(read, abandon_on_cancel=True, limiter=self._one_listing)
        return RestoreResult(to_builtins(names)).to_response()

    def _start(self, request: RestoreRequest) -> RestoreJob:
        """Start a restore. While one is running, the same request gets that job, and any other raises InUse."""
        jobs = self._source.restores  # newest first
        if jobs and jobs[0].state == "running":
            running = jobs[0]
            if running.request != request:
                raise InUse(f"{running.request.new_name!r} is being restored; wait until that has ended")
            return running
        job = RestoreJob(request, time.time_ns() // 1_000_000)
        jobs.insert(0, job)
        del jobs[RESTORES_KEPT:]
        self._nursery.start_soon(self._restore, job)
        return job

    async def _restore(self, job: RestoreJob) -> None:
        def update(report: Buffer) -> None:
            nonlocal job
            job = msgpack.decode(report, type=RestoreJob)
            self._source.restores[0] = job

        child = _Child(self._node, "restore", restore_child, self._settings.url, update)
        failure = await child.run((self._settings, job))
        if job.state == "running":  # the child ended without reporting an outcome
            job.state = "failed"
            job.error = f"{failure}; repeat the restore to resume it"
        _logger.info("restore ended", name=job.request.new_name, state=job.state, error=job.error)

    async def _find_oldest(self) -> None:
        source = self._source
        try:
            store = await trio.to_thread.run_sync(Store, source.url, abandon_on_cancel=True)
            archive = Archive(store, self._node.broker.cluster_id, self._settings.key)
            first = await archive.first_number()  # 0 if there is no checkpoint
            source.oldest_ms = (await archive.checkpoint(first)).time_ms if first else None
            source.error = ""
        except PlaitError as error:
            source.oldest_ms = None
            source.error = error.message
        # `_is_listing` stays set during this pause, which limits the rate of searches.
        await trio.sleep(LISTING_S if source.oldest_ms else POLL_S)
        self._is_listing = False


class _Child:
    """A process that sends backup operations to this node."""

    def __init__(
        self,
        node: Node,
        name: str,
        module: ModuleType,
        url: str,
        on_report: Callable[[Buffer], None],
    ) -> None:
        self._node = node
        self._name = name
        self._module = module
        self._url = url
        self._on_report = on_report

    async def run(self, arguments: object) -> str:
        """Return why the process failed, or ""."""
        try:
            return await self._run_process(arguments)
        except OSError as error:
            return f"the {self._name} process cannot start: {error}"

    async def _run_process(self, arguments: object) -> str:
        parent_end, child_end = socket.socketpair()
        with child_end, trio.socket.from_stdlib_socket(parent_end) as parent_socket:
            parent_socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
            command = [sys.executable, "-P", "-m", self._module.__name__]
            process = await trio.lowlevel.open_process(command, stdin=child_end, start_new_session=True)
            try:
                child_end.close()
                _logger.info(f"{self._name} started", archive=self._url, pid=process.pid)
                return await self._answer_all(Pipe(trio.SocketStream(parent_socket)), arguments)
            finally:
                process.kill()
                with trio.move_on_after(POLL_S, shield=True):
                    await process.wait()

    async def _answer_all(self, pipe: Pipe, arguments: object) -> str:
        """Send the child its arguments, and serve its requests until it ends. Return why it failed, or ""."""
        failure = f"the {self._name} process ended unexpectedly"
        async with trio.open_nursery() as nursery:
            with suppress(trio.BrokenResourceError):
                await pipe.send(NO_REQUEST, is_error=False, payload=msgpack.encode(arguments))
                frame = await pipe.receive()
                # The child sets `is_error` on its last frame, even after a success. The error text is then empty.
                while not frame.is_error:
                    if frame.number == NO_REQUEST:  # a progress report, which gets no response
                        self._on_report(frame.payload)
                    else:
                        nursery.start_soon(self._answer, pipe, frame.number, frame.payload)
                    frame = await pipe.receive()
                failure = frame.payload.decode()
            nursery.cancel_scope.cancel()
        return failure

    async def _answer(self, pipe: Pipe, number: int, operation: Buffer) -> None:
        with suppress(trio.BrokenResourceError):
            try:
                await pipe.send(number, is_error=False, payload=await self.execute(operation))
            except PlaitError as error:
                await pipe.send(number, is_error=True, payload=msgpack.encode([error.code, error.message]))

    async def execute(self, operation: Buffer) -> Buffer:
        return await self._node.broker.archive.run(decode_operation(operation)).wait()
