"""Serve consumers that are connected to other nodes from the partitions this node leads.

A peer opens a session and attaches its consumers to it (messages.py). OpenSession gets its response only when the
session ends, which tells the peer to reattach its consumers. Delivery frames carry a sequence number, and each
response returns flow-control credit. Leases are partition state and outlive the session.

A *run* is a range of consecutive records. An empty list of runs signals that one of the consumer's leases has
timed out. `Poll` makes a partition look for records to deliver.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple

from node.delivery.lease_owners import consumer_number
from node.dispatch.consumer import Consumer, DispatchOptions, LeasedRun
from node.dispatch.credit_shares import Share, ShareChange, ShareReport
from node.partition.consuming.orphaned_leases import has_owner_without_deadline
from node.partition.mailbox import Attach, Detach, PeerDown, Poll
from node.replicas import Replicas
from node.routing.messages import (
    AttachConsumer,
    ChangeShares,
    ConsumerAttached,
    ConsumerDetached,
    DeliveryFrame,
    LeaseTimedOut,
    OpenSession,
    PauseConsumer,
    SetPrefetch,
    ShareReported,
    ThrottleConsumer,
)
from node.rpc.base import post
from plait.wire.errors import BadRequest, NotLeader, PlaitError, Unavailable
from replication.peers.channels import ReceivedResponse, Response
from replication.peers.peers import Peers
from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.environment import Buffer
from replication.runtime.peer_messages import acknowledged, parse
from replication.runtime.promise import Promise, rejected

CHANNEL = "consumers"
"""Peer channel for requests from the consumer's node to the leader."""
DELIVERIES = "deliveries"
"""Peer channel for deliveries from the leader to the consumer's node."""
DELIVERY_RUNS = 500
"""Maximum ranges of consecutive records per delivery frame, so that their metadata fits in the header."""
DELIVERY_BYTES = 1 << 20
"""Target size of a delivery frame. The last records added may take it over this size."""
DELIVERY_BYTES_IN_FLIGHT = 8 << 20
"""Unacknowledged delivery bytes per peer at which sending pauses."""
DELIVERY_BYTES_WAITING = 8 << 20
"""Queued delivery bytes per peer above which all of the peer's consumers are paused."""
DELIVERY_TIMEOUT_MS = 30_000
"""Time for a peer to acknowledge a delivery frame before its session is closed."""
MESSAGE_CHARACTERS = 1_000
"""Maximum length of the error message sent when a consumer is detached."""
PRUNE_THRESHOLD = 1_024
"""Minimum number of consumers in a session before detached ones are pruned."""
FOREVER_MS = 1 << 40
"""An effectively infinite timeout for OpenSession, which is answered only when the session ends."""

Item = tuple[int, list[LeasedRun] | ShareReport | PlaitError]
"""A consumer number with the records to deliver to it, a report on its share, or the error that detached it."""


class _RemoteConsumer(Struct, frozen=True):
    group: int
    consumer: Consumer


class Session(Actor):
    """Delivers records from this node's partitions to the consumers on one peer, until the link breaks."""

    def __init__(
        self, scheduler: ActorScheduler, peers: Peers, replicas: Replicas, node: int, session_number: int
    ) -> None:
        super().__init__(scheduler, f"consumers of node {node}")
        self.closed: Promise[Response] = Promise()
        self.number = session_number
        self._peers = peers
        self._replicas = replicas
        self._node = node
        self._consumers: dict[int, _RemoteConsumer] = {}  # by consumer number
        self._prune_threshold = PRUNE_THRESHOLD
        self._paused: dict[int, None] = {}  # consumers paused individually
        self._congested = False
        self._items: deque[Item] = deque()
        self._waiting_bytes = 0
        self._in_flight_bytes = 0
        self._sequence = 0

    def attach(self, request: AttachConsumer) -> Promise[Response]:
        """Attach a remote consumer. Resolves once the partition has accepted it."""
        number = consumer_number(request.consumer_id)
        consumer = Consumer(
            request.consumer_id,
            request.subscription,
            request.prefetch,
            request.lease_ms,
            partial(self._deliver, number),
            partial(self._on_detached, number),
            DispatchOptions(*request.options),
            paused=request.paused or self._congested,
        )
        if request.share_serial:
            consumer.share = Share(partial(self._report, number), request.share_serial)
        response: Promise[Response] = Promise()
        message = Attach(consumer, (request.delivered_lease_id, request.delivered_offset))
        remote = _RemoteConsumer(request.group, consumer)
        message.promise.then(partial(self._on_attached, response, number, remote, request.paused))
        post(self._replicas, request.group, message, message.promise)
        return response

    def pause(self, number: int, paused: bool) -> None:
        if number not in self._consumers:
            return
        if paused:
            self._paused[number] = None
        else:
            self._paused.pop(number, None)
        self._update_paused(number)

    def throttle(self, number: int, throttled: bool) -> None:
        """Stop or resume assigning new messages to a consumer. Those already assigned are still delivered."""
        remote = self._consumers.get(number)
        if remote is not None:
            remote.consumer.throttled = throttled
            partition = self._replicas.partition_of(remote.group)
            if not throttled and partition is not None:
                partition.post(Poll(), always=True)

    def set_prefetch(self, number: int, prefetch: int) -> None:
        remote = self._consumers.get(number)
        if remote is not None:
            remote.consumer.prefetch = prefetch
            partition = self._replicas.partition_of(remote.group)
            if partition is not None:
                partition.post(Poll(), always=True)

    def change_share(self, number: int, change: ShareChange) -> None:
        remote = self._consumers.get(number)
        if remote is not None:
            remote.consumer.change_share(change, partial(self._report, number))
            partition = self._replicas.partition_of(remote.group)
            if partition is not None:
                partition.dispatcher.watch(remote.consumer)
                partition.post(Poll(), always=True)

    def close(self) -> None:
        """Detach all consumers, because the link broke or the peer opened a new session."""
        self.stop()
        self._items.clear()
        consumers = self._consumers
        self._consumers = {}
        for remote in consumers.values():
            partition = self._replicas.partition_of(remote.group)
            name = remote.consumer.consumer_id
            # If the dispatcher has another consumer with this id, that one has attached since, and must stay.
            if partition is not None and partition.dispatcher.find(name) is remote.consumer:
                partition.post(Detach([name]), always=True)
        self.closed.reject(Unavailable("the consumer session is closed; attach again"))

    def handle(self, messages: list[Any]) -> None:
        """Send queued deliveries until the limit on bytes in flight to the peer is reached."""
        while self._items and self._in_flight_bytes < DELIVERY_BYTES_IN_FLIGHT:
            self._send()
        self._update_backpressure()

    def _on_attached(
        self, response: Promise[Response], number: int, remote: _RemoteConsumer, paused: bool, done: Promise[None]
    ) -> None:
        if done.error is not None:
            response.reject(done.error)
            return
        if self.stopped:  # the session closed during the attach, so `close` missed this consumer
            partition = self._replicas.partition_of(remote.group)
            if partition is not None:
                partition.dispatcher.remove(remote.consumer)
            response.reject(Unavailable("the consumer session is closed; attach again"))
            return
        if len(self._consumers) >= self._prune_threshold:
            self._prune_detached()
        self._consumers[number] = remote
        if paused:
            self._paused[number] = None
        self._update_paused(number)
        response.resolve(ConsumerAttached(remote.consumer.options.since_ms).to_response())

    def _prune_detached(self) -> None:
        """Prune detached consumers. The session is not notified when a consumer leaves."""
        self._consumers = {
            number: remote for number, remote in self._consumers.items() if not remote.consumer.detached
        }
        self._paused = {number: None for number in self._paused if number in self._consumers}
        self._prune_threshold = max(PRUNE_THRESHOLD, 2 * len(self._consumers))

    def _deliver(self, number: int, runs: list[LeasedRun]) -> None:
        if not runs:  # a lease has timed out: pause the consumer until its own node resumes it
            self.pause(number, paused=True)
        self._waiting_bytes += sum(len(leased.run.body) for leased in runs)
        self._items.append((number, runs))
        if not self._congested:
            self._update_backpressure()  # check now, before other consumers are leased more
        self._wake()

    def _report(self, number: int, report: ShareReport) -> None:
        self._items.append((number, report))
        self._wake()

    def _on_detached(self, number: int, error: PlaitError) -> None:
        self._consumers.pop(number, None)
        self._paused.pop(number, None)
        self._items.append((number, error))
        self._wake()

    def _wake(self) -> None:
        """Have `handle` called soon, by posting an empty message to this actor."""
        if not self._scheduled:
            self.post(None, always=True)

    # Sending

    def _send(self) -> None:
        """Send one delivery frame. For speed, the head of each DeliveredRun is built directly as a list."""
        rows: list[list[Any]] = []
        bodies: list[Buffer] = []
        size_bytes = 0
        for number, item in self._dequeue_frame():
            if item is None:
                rows.append(LeaseTimedOut(number).to_head())
            elif isinstance(item, PlaitError):
                rows.append(ConsumerDetached(number, item.code, item.message[:MESSAGE_CHARACTERS]).to_head())
            elif isinstance(item, ShareReport):
                rows.append(ShareReported(number, *item).to_head())
            else:
                run = item.run
                run_bytes = len(run.body)
                row = [
                    number,
                    item.lease_id,
                    item.deliveries,
                    run.base_offset,
                    run.base_timestamp_ms,
                    run.append_time,
                    run.first_delta,
                    run.count,
                    run_bytes,
                    item.isolation_ms,
                ]
                rows.append(row)
                bodies.append(run.body)
                size_bytes += run_bytes
        self._waiting_bytes -= size_bytes
        self._in_flight_bytes += size_bytes
        head = [*astuple(DeliveryFrame(self.number, self._sequence, rows))]  # `to_head` without its Python call
        self._sequence += 1
        pending = self._peers.call(self._node, DELIVERIES, head, bodies, DELIVERY_TIMEOUT_MS)
        pending.then(partial(self._on_acknowledged, size_bytes))

    def _dequeue_frame(self) -> Iterator[tuple[int, LeasedRun | ShareReport | PlaitError | None]]:
        """Dequeue as many items as fit in one delivery frame. Yields None for a lease timeout."""
        runs = 0
        size_bytes = 0
        while self._items and runs < DELIVERY_RUNS and size_bytes < DELIVERY_BYTES:
            number, item = self._items.popleft()
            if isinstance(item, PlaitError):
                runs += 8  # its message takes about as much of the header as this many runs
                yield number, item
                continue
            if isinstance(item, ShareReport):
                runs += 1
                yield number, item
                continue
            if not item:  # a lease timed out
                runs += 1
                yield number, None
            for at, leased in enumerate(item):
                if runs >= DELIVERY_RUNS or size_bytes >= DELIVERY_BYTES:
                    self._items.appendleft((number, item[at:]))
                    break
                runs += 1
                size_bytes += len(leased.run.body)
                yield number, leased

    def _on_acknowledged(self, size_bytes: int, done: Promise[ReceivedResponse]) -> None:
        self._in_flight_bytes -= size_bytes
        if done.error is not None:  # the delivery may be lost, so the peer must reattach
            self.close()
        elif self._items:
            self._wake()
        else:
            self._update_backpressure()

    # Backpressure

    def _update_backpressure(self) -> None:
        """Pause all consumers when too much is queued, and resume them when half of that is left."""
        limit_bytes = DELIVERY_BYTES_WAITING // 2 if self._congested else DELIVERY_BYTES_WAITING
        congested = self._waiting_bytes > limit_bytes
        if congested is not self._congested:
            self._congested = congested
            for number in self._consumers:
                self._update_paused(number)

    def _update_paused(self, number: int) -> None:
        remote = self._consumers[number]
        paused = self._congested or number in self._paused
        if remote.consumer.paused and not paused:
            partition = self._replicas.partition_of(remote.group)
            if partition is not None:
                partition.post(Poll(), always=True)
        remote.consumer.paused = paused


class RemoteConsumers:
    """Accepts consumer sessions from other nodes and routes their requests."""

    def __init__(self, scheduler: ActorScheduler, peers: Peers, replicas: Replicas) -> None:
        self._scheduler = scheduler
        self._peers = peers
        self._replicas = replicas
        self._sessions: dict[int, Session] = {}  # by node
        peers.serve(CHANNEL, self._serve)
        peers.on_node.append(self._node_changed)

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        match head:  # an attach is decoded in full only once its session has been found
            case [AttachConsumer.TAG, int(session_number), *_]:
                return self._attach(node, session_number, head)
        match parse(head, ChangeShares, PauseConsumer, ThrottleConsumer, SetPrefetch, OpenSession):
            case OpenSession(session_number):
                return self._open(node, session_number)
            case PauseConsumer(session_number, consumer_number, paused):
                if session := self._session(node, session_number):
                    session.pause(consumer_number, paused)
            case ThrottleConsumer(session_number, consumer_number, throttled):
                if session := self._session(node, session_number):
                    session.throttle(consumer_number, throttled)
            case SetPrefetch(session_number, consumer_number, prefetch):
                if session := self._session(node, session_number):
                    session.set_prefetch(consumer_number, prefetch)
            case ChangeShares(session_number, rows):
                if session := self._session(node, session_number):
                    for consumer_number, *change in rows:
                        session.change_share(consumer_number, ShareChange(*change))
            case _:
                raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")
        return acknowledged()

    def _session(self, node: int, session_number: int) -> Session | None:
        """Return a peer's current session if it has this number. A late request may name an earlier one."""
        session = self._sessions.get(node)
        return session if session is not None and session.number == session_number else None

    def _attach(self, node: int, session_number: int, head: list[Any]) -> Promise[Response]:
        session = self._session(node, session_number)
        if session is None or session.stopped:
            return rejected(Unavailable(f"consumer session {session_number} is not open; open a new one"))
        request = AttachConsumer.from_head(head)
        response: Promise[Response] = Promise()
        session.attach(request).then(partial(self._on_attached, request.group, response))
        return response

    def _open(self, node: int, session_number: int) -> Promise[Response]:
        previous = self._sessions.get(node)
        if previous is not None:
            previous.close()
        session = Session(self._scheduler, self._peers, self._replicas, node, session_number)
        self._sessions[node] = session
        return session.closed

    def _on_attached(self, group: int, response: Promise[Response], done: Promise[Response]) -> None:
        """Answer an attach. To a NotLeader error, add the leader and term that the local replica knows of."""
        if isinstance(done.error, NotLeader):
            replica = self._replicas.group(group)
            leader, term = (replica.leader_node, replica.term) if replica is not None else (0, 0)
            if replica is not None:
                replica.expedite_election()
            response.reject(NotLeader(done.error.message, leader=leader, term=term))
        else:
            response.complete_from(done)

    def _node_changed(self, node: int, up: bool) -> None:
        """Close a lost peer's session, and notify the partitions whose leases would not time out by themselves."""
        if up:
            return
        for partition in self._replicas.all_partitions():
            if partition.leader is None:  # not led here
                continue
            # AMQP consumers ("holders") get leases without a deadline. The lost peer may have such leases
            # already, or be about to get some through a consumer that is attached or attaching.
            may_get_such_leases = partition.dispatcher.has_holders() or partition.lifecycle.has_attaching
            if may_get_such_leases or has_owner_without_deadline(partition.state):
                partition.post(PeerDown(), always=True)
        session = self._sessions.pop(node, None)
        if session is not None:
            session.close()
