"""A shard's side of its link to the supervisor, and the messages on it.

A shard's *siblings* are the other shards of its host. The supervisor starts all shards.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

import msgspec
import trio
from msgspec import Struct

from node.metadata.host import Shard
from node.metadata.service import Metadata
from plait.wire.errors import OutcomeUnknown
from replication.runtime.real import Reserved
from server.startup.ready import Ready

MESSAGE_BYTES_MAX = 1 << 16
HEARTBEAT_S = 1.0
SIBLINGS_S = 10.0
"""How long a stopping shard keeps serving the requests that the others forward."""


class Started(Struct, tag=True):
    ready: Ready


class Removed(Struct, tag=True):
    """From the first shard: the cluster has removed these nodes of the host."""

    node_ids: list[int]


class Stopping(Struct, tag=True):
    """The shard has no clients left. The supervisor answers when it may close."""

    is_removed: bool
    """Whether it stops because the cluster has removed it."""


class Heartbeat(Struct, tag=True):
    pass


Message = Started | Removed | Stopping | Heartbeat


@dataclass(frozen=True, slots=True)
class SupervisorLink:
    shard: Shard
    reserved: Reserved
    """The sockets that the supervisor has bound for the shards."""
    connection: socket.socket

    def send(self, message: Message) -> None:
        with suppress(OSError):  # the supervisor is dead, so the kernel is about to kill this process too
            self.connection.send(msgspec.json.encode(message))

    async def send_heartbeats(self) -> None:
        while True:
            # If the supervisor is suspended, the socket fills up, and `send` would block the event loop.
            await trio.lowlevel.wait_writable(self.connection)
            self.send(Heartbeat())
            await trio.sleep(HEARTBEAT_S)

    async def wait_for_siblings(self, *, is_removed: bool) -> None:
        """Report that this shard has no clients left, and wait until the supervisor lets it close."""
        self.send(Stopping(is_removed))
        with trio.move_on_after(SIBLINGS_S):
            await trio.lowlevel.wait_readable(self.connection)  # the supervisor answers by closing its side

    def report_removed(self, metadata: Metadata, members: Iterable[int]) -> None:
        """Name the shards that have left the cluster, so that the supervisor deletes their directories."""
        removed = sorted(node_id for node_id in members if metadata.catalogue.node_was_removed(node_id))
        if removed:
            self.send(Removed(removed))

    async def watch_removals(self, metadata: Metadata) -> None:
        """After each change of the cluster's metadata, report those of the host's shards that it has removed."""
        catalogue = metadata.catalogue
        members = self.shard.siblings
        while True:
            self.report_removed(metadata, members)
            # A removed shard vanishes from `shards_of`. So list the shards before waiting for the next change.
            members = tuple(node.node_id for node in catalogue.shards_of(metadata.node_id))
            with suppress(OutcomeUnknown):  # the wait has timed out
                await metadata.wait_for_version(catalogue.version + 1)
