"""RPC server for requests and publishes forwarded to the partitions this node leads.

A request header is [kind, group, *fields]. Publishes pass through a reorder buffer per sender and group. Each
publish names the leader term that its sender expects and is rejected in any other term, so a long-delayed retry
cannot be stored. NotLeader errors carry the current leader and term.

A *stream* is a series of one sender's publishes that must be stored in the order of their sequence numbers. After
a failure the sender begins a new stream, and the rest of the old one is rejected. A stream's number is the pair
(incarnation, counter).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple

from node.partition.mailbox import ClientGone, ClientsGone, Published
from node.partition.publish import Publish
from node.replicas import Replicas
from node.routing.bundles import BUNDLE_TAG, serve_bundle
from node.routing.messages import (
    PUBLISH_HEAD_LENGTH_MAX,
    ClientDisconnected,
    EndStream,
    ForwardPublish,
    PublishStored,
)
from node.rpc.base import Rpc, no_replica_error, run_rpc
from node.rpc.registry import RPC_TYPES
from node.structures.reorder_buffer import ReorderBuffer, StreamNumber
from plait.wire.batch import read_header
from plait.wire.errors import BadRequest, NotFound, NotLeader, OutcomeUnknown, PlaitError, Unavailable
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.peer_messages import acknowledged, parse
from replication.runtime.promise import Promise, rejected

CHANNEL = "partition"
"""Peer channel for the RPCs in node/rpc/, and for the publishes in messages.py."""


def remote_client_id(node: int, start_count: int, client: str) -> str:
    """Build the cluster-wide id of a client connected to `node`."""
    return f"node {node}.{start_count}/{client}"


class _ForwardedPublish(Struct):
    """A publish from another node, with the ordered sequence it belongs to and the Raft term it expects."""

    stream: StreamNumber
    term: int
    publish: Publish


class RpcServer:
    """Passes requests from other nodes to the local replicas."""

    def __init__(self, peers: Peers, replicas: Replicas, is_deleted: Callable[[int], bool]) -> None:
        self._replicas = replicas
        self._is_deleted = is_deleted
        self._streams: dict[int, dict[int, ReorderBuffer[_ForwardedPublish]]] = {}  # by node, by group
        peers.serve(CHANNEL, self._serve)
        peers.on_node.append(self._node_changed)

    def forget(self, group: int) -> None:
        """Drop a deleted partition's reorder buffers and reject the publishes waiting in them."""
        for buffers in self._streams.values():
            buffer = buffers.pop(group, None)
            if buffer is not None:
                for dropped in buffer.abort():
                    dropped.publish.promise.reject(_deleted_error())

    @property
    def streams(self) -> int:
        """The number of reorder buffers for forwarded publishes: one per sending node and partition."""
        return sum(len(buffers) for buffers in self._streams.values())

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        match head:
            case [ForwardPublish.TAG, *_]:
                # For speed, decode it here and not with `from_head`. The slice ignores a newer node's fields.
                return self._publish(node, ForwardPublish(*head[1:PUBLISH_HEAD_LENGTH_MAX]), payload)
            case [int(kind), int(group), *rpc_fields] if kind in RPC_TYPES:
                if RPC_TYPES[kind].IS_TRAFFIC:  # count where a partition's clients are connected
                    self._replicas.traffic[group, node] += 1
                return self._handle_rpc(group, RPC_TYPES[kind].decode_request(rpc_fields, payload))
            case [ClientDisconnected.TAG, _, _]:
                return self._client_gone(ClientDisconnected.from_head(head))
        if head == [BUNDLE_TAG]:
            return serve_bundle(payload, partial(self._serve, node))
        if ending := parse(head, EndStream):
            return self._end_stream(node, ending.group, (ending.incarnation, ending.next_stream))
        raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")

    def _client_gone(self, request: ClientDisconnected) -> Promise[Response]:
        partition = self._replicas.partition_of(request.group)
        if partition is not None:
            partition.post(ClientGone(request.client), always=True)
        return acknowledged()

    def _end_stream(self, node: int, group: int, number: StreamNumber) -> Promise[Response]:
        buffer = self._streams.get(node, {}).get(group)
        if buffer is not None:
            for dropped in buffer.begin(number):  # beginning the next stream ends the current one
                dropped.publish.promise.reject(_out_of_order_error())
        return acknowledged()

    def _handle_rpc(self, group: int, request: Rpc[Any]) -> Promise[Response]:
        response: Promise[Response] = Promise()
        promise: Promise[Any] = Promise()

        def on_result(done: Promise[Any]) -> None:
            if done.error is not None:
                response.reject(self._with_leader_hint(group, done.error))
            else:
                response.resolve(request.encode_response(done.result()))

        promise.then(on_result)
        response.when_abandoned(promise.abandon)
        run_rpc(request, self._replicas, group, promise)
        return response

    # Publishes

    def _publish(self, node: int, request: ForwardPublish, payload: memoryview) -> Promise[Response]:
        group = request.group
        start_count = request.incarnation & 0xFFFFFFFF  # the high bits are the node's id
        client_id = remote_client_id(node, start_count, request.client)
        if self._is_deleted(group):
            return rejected(_deleted_error())
        forward_id = (request.incarnation, request.number)
        publish = Publish(
            payload, read_header(payload), client_id, forward_id, via_node=node, wait_ms=request.wait_ms
        )
        publish.after = request.after  # `ForwardPublish` documents these three fields
        publish.kind = request.kind
        publish.producers = request.producers
        forwarded = _ForwardedPublish((request.incarnation, request.stream), request.term, publish)
        buffers = self._streams.setdefault(node, {})
        buffer = buffers.get(group)
        if buffer is None:
            buffer = ReorderBuffer()
            buffers[group] = buffer
        for dropped in buffer.begin(forwarded.stream):
            dropped.publish.promise.reject(_out_of_order_error())
        if not buffer.accepts(forwarded.stream, request.sequence):
            return rejected(self._with_leader_hint(group, _out_of_order_error()))
        response: Promise[Response] = Promise()
        publish.promise.then(partial(self._on_published, group, buffer, forwarded, response))
        for ready in buffer.push(request.sequence, forwarded):
            self._post(group, buffer, ready)
        return response

    def _post(self, group: int, buffer: ReorderBuffer[_ForwardedPublish], forwarded: _ForwardedPublish) -> None:
        publish = forwarded.publish
        partition = self._replicas.partition_of(group)
        if buffer.broken:  # an earlier publish in the stream was just rejected
            publish.promise.reject(_out_of_order_error())
        elif partition is None:
            publish.promise.reject(no_replica_error())
        elif partition.failure is not None:
            # `failure` is set whenever this replica does not lead. Reject now, or it might store the publish after
            # winning a later term.
            publish.promise.reject(partition.refusal())
        elif forwarded.term != partition.group.term:
            publish.promise.reject(
                NotLeader("the publish was sent in an older term and was not stored; resend it")
            )
        else:
            self._replicas.store(group, publish)

    def _on_published(
        self,
        group: int,
        buffer: ReorderBuffer[_ForwardedPublish],
        forwarded: _ForwardedPublish,
        response: Promise[Response],
        done: Promise[Published],
    ) -> None:
        error = done.error
        if error is None:
            result = done.result()
            stored = PublishStored(
                result.partition, result.base_offset, result.timestamp_ms, result.throttle_ms, result.duplicate
            )
            response.resolve(([*astuple(stored)], ()))  # faster than `to_response`
            return
        if isinstance(error, NotLeader | Unavailable | OutcomeUnknown) and forwarded.stream == buffer.number:
            for dropped in buffer.abort():  # the sender will retry, and later publishes must not overtake
                dropped.publish.promise.reject(_out_of_order_error())
        response.reject(self._with_leader_hint(group, error))

    def _with_leader_hint(self, group: int, error: Exception) -> Exception:
        """Add the known leader and term to a NotLeader error. If no leader is known, speed up the election."""
        if not isinstance(error, NotLeader):
            return error
        replica = self._replicas.group(group)
        if replica is None:
            return NotLeader(error.message, leader=0, term=0)
        replica.expedite_election()
        return NotLeader(error.message, leader=replica.leader_node, term=replica.term)

    def _node_changed(self, node: int, up: bool) -> None:
        """Drop the waiting publishes of a peer that is unreachable. If it is still running, it resends them."""
        if up:
            return
        for group in self._streams.pop(node, {}):
            partition = self._replicas.partition_of(group)
            if partition is not None and partition.admission.waiting:  # publishes are waiting under backpressure
                partition.post(ClientsGone(f"node {node}."), always=True)  # the prefix of `remote_client_id`


def _deleted_error() -> PlaitError:
    return NotFound("the topic or queue was deleted; nothing was stored")


def _out_of_order_error() -> PlaitError:
    """Build the error for a publish that was rejected to preserve ordering."""
    return Unavailable("an earlier publish is being retried, so this one was not stored; resend both in order")
