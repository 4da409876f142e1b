"""Finds the nodes that have an archive, and has one of them restore a queue or topic."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from msgspec import UNSET, convert, to_builtins

from node.broker.service import BrokerContext, BrokerService
from plait.wire.backup.restores import RestoreJob, RestoreRequest, RestoreSource
from plait.wire.errors import AlreadyExists, BadRequest, NotFound, PlaitError
from replication.peers.peers import Handler
from replication.runtime.peer_messages import Message

CHANNEL = "restores"
"""Peer channel. Only a node with an archive serves it (server/archive.py)."""
ASK_MS = 2_000


class ListRestores(Message):
    """Asks for the node's `RestoreSource`: its archive and its recent restores."""

    TAG = "list"


class DescribeArchive(Message):
    """Like ListRestores, and makes the node look up the archive's oldest checkpoint."""

    TAG = "describe"


class StartRestore(Message):
    """Starts a restore. The result is its `RestoreJob`."""

    TAG = "start"
    IGNORES_EXTRA = True
    request: dict[str, Any]
    """The fields of a `RestoreRequest`."""


class RestoreResult(Message):
    """The response to all three requests."""

    IGNORES_EXTRA = True
    fields: dict[str, Any]


class ArchiveRestores(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._local: Handler | None = None  # this node's handler, if it has an archive

    def serve(self, handler: Handler) -> None:
        self._local = handler
        self._peers.serve(CHANNEL, handler)

    async def describe(self) -> RestoreSource | None:
        """Return the archive with the restores of all its nodes, newest first, or None if no node has one."""
        jobs = await self._jobs_by_node()
        if not jobs:
            return None
        lowest_node = min(jobs)  # these nodes have the same archive, so any of them can describe it
        source = convert(await self._ask(lowest_node, DescribeArchive()), RestoreSource)
        all_jobs = [job for node_jobs in jobs.values() for job in node_jobs]
        source.restores = sorted(all_jobs, key=lambda job: job.started_ms, reverse=True)
        return source

    async def start(self, request: RestoreRequest) -> RestoreJob:
        """Send a restore to the node that is running one, or else to the node with the lowest id.

        Every node thus chooses the same target, which runs one restore at a time.
        """
        if request.checkpoint is not UNSET and request.at_ms is not None:
            raise BadRequest("give either a time or a checkpoint's number; nothing was restored")
        jobs = await self._jobs_by_node()
        if not jobs:
            raise NotFound("no reachable node has an archive; start the nodes with --archive URL")
        busy = [node for node, node_jobs in jobs.items() if any(job.state == "running" for job in node_jobs)]
        await self._metadata.read_barrier()
        existing = self._catalogue.topic(request.new_name)
        # The restore would refuse this too, but only after the request has been answered.
        if existing and not existing.is_loading and not request.into_existing:
            raise AlreadyExists(
                f"{request.new_name!r} exists, and a restore never overwrites live data; choose another name"
            )
        target = min(busy) if busy else min(jobs)
        return convert(await self._ask(target, StartRestore(to_builtins(request))), RestoreJob)

    async def _jobs_by_node(self) -> dict[int, list[RestoreJob]]:
        """Return the recent restores of each node that uses the same archive as this one.

        If this node has no archive, the archive of the first peer that reports one is used instead.
        """
        own = self._metadata.node_id
        peers = self._peers
        calls = {
            node: peers.call(node, CHANNEL, ListRestores().to_head(), timeout_ms=ASK_MS)
            for node in peers.nodes_up()
        }
        sources = {own: convert(await self._ask(own, ListRestores()), RestoreSource)} if self._local else {}
        for node, call in calls.items():
            with suppress(PlaitError):  # a node without an archive refuses the request
                head, _ = await call.wait()
                sources[node] = convert(RestoreResult.from_head(head).fields, RestoreSource)
        url = next((source.url for source in sources.values()), "")  # this node's entry comes first, if it has one
        return {node: source.restores for node, source in sources.items() if source.url == url}

    async def _ask(self, node: int, request: Message) -> dict[str, Any]:
        if self._local and node == self._metadata.node_id:
            head, _ = await self._local(node, request.to_head(), memoryview(b"")).wait()
        else:
            head, _ = await self._peers.call(node, CHANNEL, request.to_head(), timeout_ms=ASK_MS).wait()
        return RestoreResult.from_head(head).fields
