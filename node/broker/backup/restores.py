"""Finds the nodes that have an archive, and has one of them restore a queue or topic."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from msgspec import UNSET, convert, to_builtins

from cluster.model.features import LEVEL_9, check_features
from node.broker.service import BrokerContext, BrokerService
from plait.backup_protocol.restores import RestoreJob, RestoreRequest, RestoreSource
from plait.wire.errors import AlreadyExists, BadRequest, NotFound, PlaitError
from replication.peers.messages import Message
from replication.peers.peers import Handler

CHANNEL = "restores"
"""Peer channel. Only a node with an archive serves it (plait/server/archive.py)."""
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
        self._local: Handler | None = None

    def serve(self, handler: Handler) -> None:
        self._local = handler
        self._peers.serve(CHANNEL, handler)

    async def describe(self) -> RestoreSource | None:
        if not (jobs := await self._jobs_by_node()):
            return None
        source = convert(await self._ask(min(jobs), DescribeArchive()), RestoreSource)
        source.restores = sorted((job for each in jobs.values() for job in each), key=lambda job: -job.started_ms)
        return source

    async def start(self, request: RestoreRequest) -> RestoreJob:
        """All nodes choose the same one, which runs one restore at a time."""
        if request.checkpoint is not UNSET or request.into_existing is not UNSET:
            check_features(LEVEL_9, self._catalogue.features)
        if request.checkpoint is not UNSET and request.at_ms is not None:
            raise BadRequest("give either a time or a checkpoint's number; nothing was restored")
        if not (jobs := await self._jobs_by_node()):
            raise NotFound("no reachable node has an archive; start the nodes with --archive URL")
        busy = [node for node, each in jobs.items() if any(job.state == "running" for job in each)]
        await self._metadata.read_barrier()
        found = self._catalogue.topic(request.new_name)
        if (
            found and not found.is_loading and not request.into_existing
        ):  # the restore would refuse it too, but later
            raise AlreadyExists(
                f"{request.new_name!r} exists, and a restore never overwrites live data; choose another name"
            )
        return convert(await self._ask(min(busy or jobs), StartRestore(to_builtins(request))), RestoreJob)

    async def _jobs_by_node(self) -> dict[int, list[RestoreJob]]:
        """Covers the nodes with this node's archive, or, if it has none, with that of the first that has one."""
        own, peers = self._metadata.node_id, self._peers
        calls = {
            node: peers.call(node, CHANNEL, ListRestores().to_head(), timeout_ms=ASK_MS)
            for node in peers.nodes_up()
        }
        found = {own: convert(await self._ask(own, ListRestores()), RestoreSource)} if self._local else {}
        for node, call in calls.items():
            with suppress(PlaitError):
                head, _ = await call.wait()
                found[node] = convert(RestoreResult.from_head(head).fields, RestoreSource)
        url = next((each.url for each in found.values()), "")
        return {node: each.restores for node, each in found.items() if each.url == url}

    async def _ask(self, node: int, request: Message) -> dict[str, Any]:
        if self._local and node == self._metadata.node_id:
            head, _ = await self._local(node, request.to_head(), memoryview(b"")).wait()
        else:
            head, _ = await self._peers.call(node, CHANNEL, request.to_head(), timeout_ms=ASK_MS).wait()
        return RestoreResult.from_head(head).fields
