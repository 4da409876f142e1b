"""RPC server for requests and publishes forwarded to the partitions this node leads.

A request header is [kind, group, *fields]. Publishes pass through a reorder buffer per sender and group. Each
publish names the leader term that its sender expects and is rejected in any other term, so a long-delayed retry
cannot be stored. NotLeader errors carry the current leader and term.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from cluster.placement.leader_lookup import Leader
from node.partition.actor import Partition
from node.partition.mailbox import ClientGone, ClientsGone
from node.partition.publish import Publish, Published
from node.replicas import Replicas
from node.rpc.base import Question, not_here
from node.rpc.registry import QUESTIONS
from node.structures.reorder_buffer import Stream, StreamNumber
from plait.wire.batch import read_header
from plait.wire.errors import BadRequest, NotFound, NotLeader, OutcomeUnknown, PlaitError, Unavailable
from replication.peers.channels import Answer
from replication.peers.peers import Peers
from replication.runtime.actor import Promise, rejected

CHANNEL = "partition"
"""Peer channel for forwarded requests."""
PUBLISH = 0
"""Request kind of a forwarded publish. The RPC kinds are in node/rpc/registry.py."""
CLIENT_GONE = 100
"""Request kind that reports a client's disconnect from the calling node."""
END_STREAM = 101
"""Request kind that aborts a publish stream after one of its publishes failed."""


def client_of(node: int, incarnation: int, client: str) -> str:
    """Build the cluster-wide id of a client connected to `node`."""
    return f"node {node}.{incarnation}/{client}"


@dataclass(frozen=True, slots=True)
class _Piece:
    """A forwarded publish with its stream and the leader term that its sender expects."""

    stream: StreamNumber
    term: int
    publish: Publish


class Door:
    """Passes requests from other nodes to the local replicas."""

    def __init__(self, peers: Peers, replicas: Replicas, is_deleted: Callable[[int], bool]) -> None:
        self._replicas = replicas
        self._is_deleted = is_deleted
        self._streams: dict[int, dict[int, Stream[_Piece]]] = {}  # by node, by group
        peers.serve(CHANNEL, self._serve)
        peers.on_node.append(self._node_changed)

    def forget(self, group: int) -> None:
        """Drop a deleted partition's streams and reject their buffered publishes."""
        for streams in self._streams.values():
            stream = streams.pop(group, None)
            for left in stream.end() if stream is not None else ():
                left.publish.promise.reject(_deleted())

    @property
    def streams(self) -> int:
        """The number of publish streams tracked for all peers."""
        return sum(len(streams) for streams in self._streams.values())

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Answer]:
        match head:
            case [0, *fields]:
                return self._publish(node, fields, payload)
            case [100, group, client]:
                partition = self._replicas.partition_of(group)
                if partition is not None:
                    partition.post(ClientGone(client), always=True)
                done: Promise[Answer] = Promise()
                done.resolve(([], ()))
                return done
            case [101, int(group), int(incarnation), int(number)]:
                return self._end_stream(node, group, (incarnation, number))
            case [int(kind), int(group), *words] if kind in QUESTIONS:
                return self._answer(group, QUESTIONS[kind].read(words, payload))
        raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")

    def _end_stream(self, node: int, group: int, number: StreamNumber) -> Promise[Answer]:
        stream = self._streams.get(node, {}).get(group)
        for left in stream.begin(number) if stream is not None else ():
            left.publish.promise.reject(_out_of_order())
        done: Promise[Answer] = Promise()
        done.resolve(([], ()))
        return done

    def _answer(self, group: int, question: Question[Any]) -> Promise[Answer]:
        answer: Promise[Answer] = Promise()
        promise: Promise[Any] = Promise()

        def heard(done: Promise[Any]) -> None:
            if done.error is not None:
                answer.reject(self._pointing(group, done.error))
            else:
                answer.resolve(question.answer(done.result()))

        promise.then(heard)
        answer.when_abandoned(promise.abandon)
        question.here(self._replicas, group, promise)
        return answer

    # Publishes

    def _publish(self, node: int, fields: list[Any], payload: memoryview) -> Promise[Answer]:
        group, term, incarnation, request, number, place, client, wait_ms = fields
        owner = client_of(node, incarnation & 0xFFFFFFFF, client)
        if self._is_deleted(group):
            return rejected(_deleted())
        publish = Publish(
            payload, read_header(payload), owner, (incarnation, request), through=node, wait_ms=wait_ms
        )
        piece = _Piece((incarnation, number), term, publish)
        stream = self._streams.setdefault(node, {}).setdefault(group, Stream())
        for left in stream.begin(piece.stream):
            left.publish.promise.reject(_out_of_order())
        if not stream.accepts(piece.stream, place):
            return rejected(self._pointing(group, _out_of_order()))
        answer: Promise[Answer] = Promise()
        publish.promise.then(partial(self._published, group, stream, piece, answer))
        for ready in stream.take(place, piece):
            self._post(group, stream, ready)
        return answer

    def _post(self, group: int, stream: Stream[_Piece], piece: _Piece) -> None:
        publish, partition = piece.publish, self._replicas.partition_of(group)
        if stream.broken:  # an earlier publish in the stream was just rejected
            publish.promise.reject(_out_of_order())
        elif partition is None:
            publish.promise.reject(not_here(group))
        elif partition.failure is not None:  # reject now; the actor might handle it in a later term
            publish.promise.reject(partition.refusal())
        elif piece.term != partition.group.term:
            publish.promise.reject(
                NotLeader("the publish was sent in an older term and was not stored; resend it")
            )
        else:
            self._replicas.store(group, publish)

    def _published(
        self, group: int, stream: Stream[_Piece], piece: _Piece, answer: Promise[Answer], done: Promise[Published]
    ) -> None:
        error = done.error
        if error is None:
            result = done.result()
            words = [result.partition, result.base_offset, result.timestamp_ms, result.throttle_ms]
            answer.resolve(([*words, result.duplicate], ()))
            return
        if isinstance(error, NotLeader | Unavailable | OutcomeUnknown) and piece.stream == stream.number:
            for left in stream.end():  # the sender will retry, and later publishes must not overtake
                left.publish.promise.reject(_out_of_order())
        answer.reject(self._pointing(group, error))

    def _pointing(self, group: int, error: Exception) -> Exception:
        """Add the known leader and term to a NotLeader error."""
        if not isinstance(error, NotLeader):
            return error
        own = self._replicas.group(group)
        if own is None:
            return NotLeader(error.message, leader=0, term=0)
        known = Leader(own.leader_node, own.term)
        return NotLeader(error.message, leader=known.node_id, term=known.term)

    def _node_changed(self, node: int, up: bool) -> None:
        """Drop the waiting publishes of a peer that went down. If the peer is still alive, it resends them."""
        if up:
            return
        for group in self._streams.pop(node, {}):
            partition = self._replicas.partition_of(group)
            if partition is not None and partition.admission.waiting:
                _release(partition, node)


def _release(partition: Partition, node: int) -> None:
    partition.post(ClientsGone(f"node {node}."), always=True)


def _deleted() -> PlaitError:
    return NotFound("the topic or queue was deleted; nothing was stored")


def _out_of_order() -> PlaitError:
    """Build the error for a publish that was rejected to preserve ordering."""
    return Unavailable("an earlier publish is being retried, so this one was not stored; resend both in order")
