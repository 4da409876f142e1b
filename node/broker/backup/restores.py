"""Finds the nodes that have an archive, and has one of them restore a queue or topic."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from msgspec import UNSET, ValidationError, convert, to_builtins

from node.advice import Advice
from node.broker.service import BrokerContext, BrokerService, spawned
from plait.common.times import describe_age
from plait.wire.backup.restores import ArchivedNames, NamesQuery, RestoreJob, RestoreRequest, RestoreSource
from plait.wire.errors import AlreadyExists, BadRequest, NotFound, OutcomeUnknown, PlaitError, Unavailable
from replication.peers.peers import Handler
from replication.runtime.peer_messages import Message

CHANNEL = "restores"
"""Peer channel. Only a node with an archive serves it (server/archive.py)."""
ASK_MS = 2_000
READ_MS = 8_000
"""For a request that reads the archive."""
POLL_MS = 500
SILENT_POLLS_MAX = 20
"""A restore that no node has listed for this many polls has an unknown outcome."""
NO_ARCHIVE = "no reachable node has an archive"


class RestoreFailed(PlaitError):
    code = "failed"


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


class ListNames(Message):
    """Reads a checkpoint. The result is its `ArchivedNames`."""

    TAG = "names"
    IGNORES_EXTRA = True
    query: dict[str, Any]
    """The fields of a `NamesQuery`."""


class RestoreResult(Message):
    """The response to each of these requests."""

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
            raise NotFound(f"{NO_ARCHIVE}; start the nodes with --archive URL")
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

    @spawned("await restore")
    async def wait_for(self, started: RestoreJob) -> None:
        """Resolve when a restore is done. Reject with RestoreFailed or OutcomeUnknown."""
        silent_polls = 0
        while silent_polls < SILENT_POLLS_MAX:
            await self._clock.sleep_ms(POLL_MS)
            silent_polls += 1
            for jobs in (await self._jobs_by_node()).values():
                for job in jobs:
                    if (job.request, job.started_ms) != (started.request, started.started_ms):
                        continue
                    if job.state == "failed":
                        raise RestoreFailed(job.error)
                    if job.state == "done":
                        return
                    silent_polls = 0
        raise OutcomeUnknown("the node that ran the restore has stopped")

    async def names(self, query: NamesQuery) -> ArchivedNames:
        """Raises NotFound without an archive, or the error with which reading it fails."""
        nodes = await self._jobs_by_node()
        if not nodes:
            raise NotFound(NO_ARCHIVE)
        return await self._names_on(min(nodes), query)

    async def _names_on(self, node: int, query: NamesQuery) -> ArchivedNames:
        try:
            return convert(await self._ask(node, ListNames(to_builtins(query)), READ_MS), ArchivedNames)
        except ValidationError:
            raise Unavailable(f"node {node} must be upgraded to list an archive's names") from None

    async def undo_outlook(self, key: str) -> Advice:
        """Say whether a purge of a queue could be undone, after reading the checkpoint that an undo would use."""
        nodes = await self._jobs_by_node()
        if not nodes:
            text = "No reachable node has an archive, so only a backup of your own could bring the messages back."
            return Advice("warning", "No undo", text)
        try:
            found = await self._names_on(min(nodes), NamesQuery(q=key))
        except PlaitError as error:
            return Advice("warning", "No undo", f"The archive cannot be read: {error.message}.")
        if key not in found.names:
            return Advice("warning", "No undo", "The archive's last checkpoint is older than this queue.")
        now_ms = self._clock.wall_ms()
        age = describe_age(max(0, now_ms - found.checkpoint_ms) // 1_000)
        text = (
            f"It can bring back the messages of the archive's last checkpoint, from {age} ago. Messages "
            "published since then are lost for good."
        )
        if any(archive["late"] for archive in self._catalogue.archives.describe(now_ms, False)):
            text += f" Backups are late: if the undo is refused, restore checkpoint {found.checkpoint}."
            return Advice("warning", "Undo purge", text)
        return Advice("info", "Undo purge", text)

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

    async def _ask(self, node: int, request: Message, timeout_ms: int = ASK_MS) -> dict[str, Any]:
        if self._local and node == self._metadata.node_id:
            head, _ = await self._local(node, request.to_head(), memoryview(b"")).wait()
        else:
            head, _ = await self._peers.call(node, CHANNEL, request.to_head(), timeout_ms=timeout_ms).wait()
        return RestoreResult.from_head(head).fields
