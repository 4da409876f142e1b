"""Forward catalogue commands and linearizable reads to the catalogue's leader.

`submit` returns [version, result type, *fields]. `read` returns [version], which the caller must apply before
reading its local catalogue. `quorum` returns the fields of a `Quorum`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec import convert, to_builtins

from cluster.catalogue.machine import ProducerBlock, Result, Value
from cluster.catalogue.topics import Topic
from cluster.model.nodes import Node
from cluster.model.topic_settings import settings_from, settings_to_store
from node.metadata.quorum import Quorum
from plait.wire.errors import BadRequest, PlaitError, from_wire
from replication.group.witness import Witness
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.promise import Promise

CHANNEL = "catalogue"
"""Peer channel for catalogue requests."""
SUBMIT_TIMEOUT_MS = 10_000
"""How long a forwarded command may take before its outcome counts as unknown."""
READ_TIMEOUT_MS = 5_000
"""Timeout of a forwarded read."""

Outcome = tuple[int, Value, PlaitError | None]
"""The catalogue version after a command, with the command's value or error."""


class CatalogueRpc:
    """Forwards cluster metadata reads and writes to the leader, and serves those forwarded to this node."""

    def __init__(
        self,
        peers: Peers,
        submit: Callable[[bytes], Promise[Result]],
        read: Callable[[Witness | None], Promise[int]],
        quorum: Callable[[], Promise[Quorum]],
    ) -> None:
        """`submit`, `read` and `quorum` handle incoming requests on the local replica."""
        self._peers = peers
        self._submit_local = submit
        self._read_local = read
        self._quorum_local = quorum
        peers.serve(CHANNEL, self._serve)

    async def submit(self, node: int, command: bytes) -> Outcome:
        """Submit a command to `node`. Raises PlaitError, such as NotLeader, Unavailable or OutcomeUnknown."""
        head, _ = await self._peers.call(node, CHANNEL, ["submit"], [command], SUBMIT_TIMEOUT_MS).wait()
        return _decode(head)

    async def read(self, node: int, witness: Witness | None) -> int:
        """Ask `node` for the catalogue version that a linearizable read must see. Raises PlaitError."""
        head, _ = await self._peers.call(
            node, CHANNEL, ["read", *(witness or ())], timeout_ms=READ_TIMEOUT_MS
        ).wait()
        return int(head[0])

    async def quorum(self, node: int) -> Quorum:
        head, _ = await self._peers.call(node, CHANNEL, ["quorum"], timeout_ms=READ_TIMEOUT_MS).wait()
        return convert(head, Quorum)

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        match head:
            case ["submit"]:
                return self._submit_local(bytes(payload)).map(lambda result: (_encode(result), []))
            case ["read"]:
                return self._read_local(None).map(lambda version: ([version], []))
            case ["read", int(replica), int(term)]:
                return self._read_local(Witness(replica, term)).map(lambda version: ([version], []))
            case ["quorum"]:
                return self._quorum_local().map(lambda quorum: (list(to_builtins(quorum)), []))
        raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")


def _encode(result: Result) -> list[Any]:
    if result.error is not None:
        error = result.error
        return [result.version, "error", error.code, error.message, error.details]
    match result.value:
        case Node() as node:
            return [result.version, "node", *node.to_row()]
        case Topic(topic_id, kind, name, _, groups, created_ms) as topic:
            values = settings_to_store(topic.declared)
            return [result.version, "topic", topic_id, kind, name, values, list(groups), created_ms]
        case ProducerBlock(first, last):
            return [result.version, "producers", first, last]
        case value:
            return [result.version, "text", value]


def _decode(head: list[Any]) -> Outcome:
    version, kind, *fields = head
    match kind:
        case "error":
            return version, None, from_wire(*fields)
        case "node":
            return version, Node(*fields), None
        case "topic":
            topic_id, topic_kind, name, values, groups, created_ms = fields
            topic = Topic(topic_id, topic_kind, name, settings_from(topic_kind, values), tuple(groups), created_ms)
            return version, topic, None
        case "producers":
            return version, ProducerBlock(*fields), None
    return version, fields[0], None
