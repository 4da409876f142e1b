"""Forwards commands and linearizable reads to the leader of the catalogue.

A peer message has a *head*, which is a list of its tag (if any) and fields, and may have a binary payload. The
payload of the responses to a command and to a read is the leader's applied index.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Literal

from msgspec import convert, to_builtins

from cluster.catalogue.machine import ProducerBlock, Result, Value
from cluster.catalogue.topics import Topic
from cluster.model.nodes import Node
from cluster.model.topic_settings import settings_from, settings_to_store
from node.metadata.quorum import Quorum
from node.metadata.waiters import Progress
from plait.wire.errors import BadRequest, PlaitError, from_wire
from replication.group.witness import Witness
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise

CHANNEL = "catalogue"
"""Peer channel for catalogue requests."""
SUBMIT_TIMEOUT_MS = 10_000
"""How long a forwarded command may take before its outcome counts as unknown."""
READ_TIMEOUT_MS = 5_000
"""Timeout of a forwarded read."""
INDEX_BYTES = 8

Outcome = tuple[Progress, Value, PlaitError | None]
"""The leader's progress after a command, with the command's value or error."""


class SubmitCommand(Message):
    """The payload is an encoded command.

    The response's head is the catalogue version after the command, followed by one of the results below.
    """

    TAG = "submit"


class ErrorResult(Message):
    TAG = "error"
    code: str
    message: str
    details: dict[str, Any]


class NodeResult(Message):
    """The node's fields follow the tag directly."""

    TAG = "node"
    node: Node

    def to_head(self) -> list[Any]:
        return [self.TAG, *self.node.to_row()]

    @classmethod
    def from_head(cls, head: list[Any]) -> NodeResult:
        _tag, *row = head
        return cls(Node(*row))


class TopicResult(Message):
    TAG = "topic"
    topic_id: int
    kind: Literal["topic", "queue"]
    name: str
    settings: dict[str, Any]
    groups: list[int]
    created_ms: int


class ProducersResult(Message):
    """A newly allocated range of producer ids."""

    TAG = "producers"
    first: int
    last: int


class PlainResult(Message):
    """Any other result, such as a string or None."""

    TAG = "text"
    IGNORES_EXTRA = True
    value: Value


class ReadVersion(Message):
    """The response is CurrentVersion."""

    TAG = "read"


class ReadVersionAsWitness(Message):
    """Like ReadVersion, with the sender's Raft term.

    If the sender and the leader form a majority in that term, the leader needs no round of heartbeats to confirm
    that it still leads. The two requests share a tag, and differ in their number of fields.
    """

    TAG = "read"
    replica: int
    term: int


class CurrentVersion(Message):
    IGNORES_EXTRA = True
    version: int
    """The caller must have applied this version before it reads its own copy."""


class DescribeQuorum(Message):
    """The response's head is a `Quorum`."""

    TAG = "quorum"


class CatalogueRpc:
    """Forwards cluster metadata reads and writes to the leader, and serves those forwarded to this node."""

    def __init__(
        self,
        peers: Peers,
        submit: Callable[[bytes], Promise[Result]],
        read: Callable[[Witness | None], Promise[int]],
        quorum: Callable[[], Promise[Quorum]],
        applied_index: Callable[[], int],
    ) -> None:
        """`submit`, `read` and `quorum` handle incoming requests on the local replica."""
        self._peers = peers
        self._submit_local = submit
        self._read_local = read
        self._quorum_local = quorum
        self._applied_index = applied_index
        peers.serve(CHANNEL, self._serve)

    async def submit(self, node: int, command: bytes) -> Outcome:
        """Submit a command to `node`. Raises PlaitError, such as NotLeader, Unavailable or OutcomeUnknown."""
        head, payload = await self._peers.call(
            node, CHANNEL, SubmitCommand().to_head(), [command], SUBMIT_TIMEOUT_MS
        ).wait()
        version, value, error = _decode(head)
        return _progress(version, payload), value, error

    async def read(self, node: int, witness: Witness | None) -> Progress:
        """Ask `node` for the progress that a linearizable read must see. Raises PlaitError."""
        request = ReadVersion() if witness is None else ReadVersionAsWitness(witness.replica, witness.term)
        head, payload = await self._peers.call(node, CHANNEL, request.to_head(), timeout_ms=READ_TIMEOUT_MS).wait()
        return _progress(int(CurrentVersion.from_head(head).version), payload)

    async def quorum(self, node: int) -> Quorum:
        head, _ = await self._peers.call(
            node, CHANNEL, DescribeQuorum().to_head(), timeout_ms=READ_TIMEOUT_MS
        ).wait()
        return convert(head, Quorum)

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        match parse(head, SubmitCommand, ReadVersion, ReadVersionAsWitness, DescribeQuorum):
            case SubmitCommand():
                return self._submit_local(bytes(payload)).map(self._result_response)
            case ReadVersion():
                return self._read_local(None).map(self._version_response)
            case ReadVersionAsWitness(replica, term):
                return self._read_local(Witness(replica, term)).map(self._version_response)
            case DescribeQuorum():
                return self._quorum_local().map(lambda quorum: (list(to_builtins(quorum)), []))
        raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")

    def _result_response(self, result: Result) -> Response:
        return _encode(result), [self._index_payload()]

    def _version_response(self, version: int) -> Response:
        return CurrentVersion(version).to_response(self._index_payload())

    def _index_payload(self) -> bytes:
        return self._applied_index().to_bytes(INDEX_BYTES, "big")


def _progress(version: int, payload: memoryview) -> Progress:
    return Progress(version, int.from_bytes(payload, "big") if payload else None)


def _encode(result: Result) -> list[Any]:
    return [result.version, *_result_message(result).to_head()]


def _result_message(result: Result) -> Message:
    if result.error is not None:
        return ErrorResult(result.error.code, result.error.message, result.error.details)
    match result.value:
        case Node() as node:
            return NodeResult(node)
        case Topic(topic_id, kind, name, _, groups, created_ms) as topic:
            return TopicResult(topic_id, kind, name, settings_to_store(topic.declared), list(groups), created_ms)
        case ProducerBlock(first, last):
            return ProducersResult(first, last)
        case value:
            return PlainResult(value)


def _decode(head: list[Any]) -> tuple[int, Value, PlaitError | None]:
    version, *result = head
    tag = result[0]
    match tag:
        case ErrorResult.TAG:
            error = ErrorResult.from_head(result)
            return version, None, from_wire(error.code, error.message, error.details)
        case NodeResult.TAG:
            return version, NodeResult.from_head(result).node, None
        case TopicResult.TAG:
            sent = TopicResult.from_head(result)
            settings = settings_from(sent.kind, sent.settings)
            topic = Topic(sent.topic_id, sent.kind, sent.name, settings, tuple(sent.groups), sent.created_ms)
            return version, topic, None
        case ProducersResult.TAG:
            block = ProducersResult.from_head(result)
            return version, ProducerBlock(block.first, block.last), None
    return version, PlainResult.from_head(result).value, None
