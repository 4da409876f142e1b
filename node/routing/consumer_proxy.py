"""Keep this node's consumers attached to their partition leaders, local or remote.

A consumer has one proxy for each partition. After a leader change or a broken link, a proxy finds the new leader
and attaches again with the same consumer id and its last delivery. Leases are replicated under that id, so the
client sees only a delay.

The consumer is cancelled if the queue is deleted, or if a search takes REATTACH_MS while no other partition serves
it. An AMQP consumer waits indefinitely, as on a quorum queue, because few AMQP programs consume again after a
cancel.

An AMQP consumer's leases never time out, so its `lease_ms` is NO_DEADLINE_MS. A *run* is a range of consecutive
records. A `group` is a partition's Raft group. Posting `Poll` makes a local partition look for records to deliver.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Any, Protocol

from cluster.placement.leader_lookup import LeaderSearch, Wait
from node.delivery.lease_owners import NO_DEADLINE_MS, consumer_number
from node.delivery.record_state import CRASHED, Blame, Loss
from node.dispatch.consumer import (
    DEFAULT_DISPATCH_OPTIONS,
    NOTHING_DELIVERED,
    Consumer,
    Delivered,
    DispatchOptions,
    LeasedRun,
)
from node.dispatch.credit_shares import Share, ShareChange, ShareReport
from node.partition.mailbox import Attach, Poll
from node.raft_groups.transient_errors import is_transient
from node.replicas import Replicas
from node.routing.credit_pool import CreditPool, Link, PooledShare
from node.routing.messages import (
    DETACHED_ROW_LENGTH,
    SHARE_ROW_LENGTH,
    TIMED_OUT_ROW_LENGTH,
    AttachConsumer,
    ChangeShares,
    ConsumerAttached,
    ConsumerDetached,
    DeliveredRun,
    LeaseTimedOut,
    OpenSession,
    PauseConsumer,
    SetPrefetch,
    ShareReported,
    ThrottleConsumer,
)
from node.routing.remote_consumers import CHANNEL, DELIVERIES, FOREVER_MS
from node.routing.rpc_client import RPC_TIMEOUT_MS, RpcClient, no_leader_error, search_timeout_error
from node.rpc.base import Rpc, post
from node.rpc.partition import ReleaseLeasesRpc
from node.structures.reorder_buffer import ReorderBuffer
from plait.wire.batch import RecordRun
from plait.wire.errors import BadRequest, NotFound, NotLeader, PlaitError, Unavailable, from_wire
from replication.peers.channels import ReceivedResponse, Response
from replication.peers.peers import Peers
from replication.runtime.actor import ActorScheduler
from replication.runtime.environment import NS_PER_MS, Clock, Tasks
from replication.runtime.peer_messages import Message
from replication.runtime.promise import Promise, rejected, resolved

REATTACH_MS = 20_000
"""How long a consumer searches for a new leader before its client gets an error."""
RETRY_MS = 100
"""Pause before a request that must be applied is sent again."""
SHARE_REQUESTS_MAX = 16
"""Maximum requests in flight that change shares, per session. Further changes wait, and then go together."""
SHARE_ROWS_MAX = 1_000
"""Maximum changes in one such request, so that they fit in its header."""

_Delivery = tuple[list[list[Any]], memoryview]
"""The rows and the payload of a DeliveryFrame."""


class DeliveryReceiver(Protocol):
    """A gateway's consumer: `_Consumer` in gateways/native/consume.py, or AMQP's `QueueConsumer`."""

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None: ...

    def on_closed(self, error: PlaitError) -> None: ...


class ConsumerProxy:
    """A consumer of one partition that follows the partition's leader across failovers."""

    def __init__(
        self,
        router: ConsumerRouter,
        group: int,
        consumer_id: str,
        subscription: str,
        prefetch: int,
        lease_ms: int,
        receiver: DeliveryReceiver,
        partition: int,
        on_cancelled: Callable[[PlaitError], None],
        options: DispatchOptions = DEFAULT_DISPATCH_OPTIONS,
    ) -> None:
        self.group = group
        self.consumer_id = consumer_id
        self.number = consumer_number(consumer_id)
        self.subscription = subscription
        self.prefetch = prefetch
        self.lease_ms = lease_ms
        self.options = options
        self.paused = True
        """While true, the leader leases no more records to this consumer."""
        self.throttled = False
        """While true, the consumer is assigned no new messages, but still gets those already assigned to it."""
        self.closed = False
        self.delivered: Delivered = NOTHING_DELIVERED
        """The (lease id, offset) of the last delivered record. Later deliveries compare as greater."""
        self.held = 0
        """The records that were delivered and that the client has not settled.

        This can be too high, because a lease can end without the client, as in a timeout or a purge.
        """
        self.share: PooledShare | None = None
        """Set if `prefetch` is a share of a credit pool."""
        self.session: _Session | None = None
        """The session with the remote leader, while attached or attaching there."""
        self.timed_out: Callable[[], None] = lambda: self.pause(False)
        """Called after a lease has timed out and the consumer was paused. By default, it resumes at once."""
        self.admits: Callable[[LeasedRun], bool] = lambda leased: True
        """Called before delivering a suspected poison message. Returning False withholds it."""
        self.is_served: Callable[[], bool] = lambda: False
        """Whether any partition of the queue serves this consumer."""
        self._router = router
        self._receiver = receiver
        self._partition = partition
        self._on_cancelled = on_cancelled
        self._local: Consumer | None = None
        """The dispatcher's consumer, while attached or attaching to a local leader."""
        self._pool: CreditPool | None = None
        self._ended_lease_id = -1  # the leases up to this id are known to have ended, and are not in `held`
        self._searching = False
        self._outage_ms = 0  # the time of the searches that have failed since the last attach
        self._release = ReleaseLeasesRpc([consumer_id])  # `close` fills in the rest

    @property
    def is_attached(self) -> bool:
        return not self._searching and (self.session is not None or self._local is not None)

    def copy_attach_time(self, first: ConsumerProxy) -> None:
        """Copy the attach time from `first`, so all partitions agree on which consumer attached earliest."""
        self._set_attach_time(first.options.since_ms)

    def pause(self, paused: bool) -> None:
        if self.paused is paused:
            return
        self.paused = paused
        if self._local is not None:
            self._local.paused = paused
            partition = self._router.replicas.partition_of(self.group)
            if not paused and partition is not None:
                partition.post(Poll(), always=True)
        elif self.session is not None:
            self.session.pause(self.number, paused)

    def throttle(self, throttled: bool) -> None:
        """Stop or resume assigning new messages to this consumer. Those already assigned are still delivered."""
        self.throttled = throttled
        if self._local is not None:
            self._local.throttled = throttled
            partition = self._router.replicas.partition_of(self.group)
            if not throttled and partition is not None:
                partition.post(Poll(), always=True)
        elif self.session is not None:
            self.session.throttle(self.number, throttled)

    def set_prefetch(self, prefetch: int) -> None:
        """Change the limit on unacknowledged records."""
        self.prefetch = prefetch
        if self._local is not None:
            self._local.prefetch = prefetch
            partition = self._router.replicas.partition_of(self.group)
            if partition is not None:
                partition.post(Poll(), always=True)
        elif self.session is not None:
            self.session.set_prefetch(self.number, prefetch)

    def join(self, pool: CreditPool) -> None:
        """Let `pool` set this partition's prefetch from now on."""
        self._pool = pool
        self.share = pool.add(self)
        if self._local is not None or self.session is not None:
            pool.on_attaching(self.share)
            self.resend_share()

    def change_share(self, change: ShareChange) -> None:
        """A remote leader gets the change only after `send_share`, so that several can share a request."""
        self.prefetch = change.limit
        if self._local is not None:
            self._local.change_share(change, self.on_report)
            partition = self._router.replicas.partition_of(self.group)
            if partition is not None:
                partition.dispatcher.watch(self._local)
                partition.post(Poll(), always=True)
        elif self.session is not None:
            self.session.share_changes[self.number] = change

    def send_share(self) -> None:
        if self.session is not None:
            self.session.send_shares()

    def resend_share(self) -> None:
        if self.share is not None:
            self.change_share(ShareChange(self.share.serial, self.share.limit))
            self.send_share()

    def on_report(self, report: ShareReport) -> None:
        if self._pool is not None and self.share is not None:
            if not report.used:
                self._forget_held()
            self._pool.on_report(self.share, report)

    def on_settled(self, items: Sequence[tuple[int, int, int]]) -> None:
        """Note that the client is done with some records, given as (lease id, first offset, last offset)."""
        for lease_id, first, last in items:
            if lease_id > self._ended_lease_id:
                self.held = max(0, self.held - (last - first + 1))
        if self._pool is not None and self.share is not None and self.share.link is Link.DETACHED:
            self._pool.wake()  # no leader will report the free credit

    def mark_delivered(self, items: Sequence[tuple[int, int, int]]) -> None:
        """Keep leaders from sending records that the client got on an earlier connection.

        This hides no other delivery, because this consumer's own leases have higher ids.
        """
        for lease_id, _, last in items:
            self.delivered = max(self.delivered, (lease_id, last))

    def on_adopted(self, items: Sequence[tuple[int, int, int]], records: int) -> None:
        self.held += records
        for lease_id, _, _ in items:  # a report from before the adoption has made these leases seem ended
            self._ended_lease_id = min(self._ended_lease_id, lease_id - 1)

    def _forget_held(self) -> None:
        self.held = 0
        self._ended_lease_id, _ = self.delivered

    def close(
        self, *, cancelled: bool = False, loss: Loss = CRASHED, held_elsewhere: int | None = None
    ) -> Promise[None]:
        """Close the consumer. Resolves once its leases are released or the release is queued for retry.

        `cancelled` means that the client asked for this. `loss` says which unacknowledged deliveries count toward
        `max_deliveries`, and `held_elsewhere` is as in `ConsumersGone`. A consumer that has received nothing and
        is still searching for a leader resolves at once.
        """
        self.closed = True
        self._release = ReleaseLeasesRpc([self.consumer_id], cancelled, loss, held_elsewhere)
        is_unused = self._searching and self.delivered == NOTHING_DELIVERED
        self._detach()
        released = self._router.release_leases(self, self._release)
        return resolved(None) if is_unused else released

    def deliver(self, runs: list[LeasedRun]) -> None:
        """Pass records to the consumer in order, skipping duplicates. An empty list signals a lease timeout."""
        if not runs and not self.closed:  # a lease has timed out
            self.pause(True)
            self.timed_out()
        fresh = [leased for leased in runs if (leased.lease_id, leased.run.last_offset) > self.delivered]
        if fresh and not self.closed:
            self.delivered = fresh[-1].lease_id, fresh[-1].run.last_offset
            # Only a suspected poison message has an `isolation_ms`.
            admitted = [leased for leased in fresh if not leased.isolation_ms or self.admits(leased)]
            if admitted:
                records = 0
                for leased in admitted:
                    records += leased.run.count
                self.held += records
                if self._pool is not None and self.share is not None:
                    self._pool.on_delivered(self.share, records)
                self._receiver.deliver(self._partition, admitted)

    def on_detached(self, error: PlaitError) -> None:
        """Handle the loss of the leader: reattach if the error is transient, otherwise cancel the consumer."""
        self._detach()
        if self.closed or self._searching or self._router.stopped:
            return
        if is_transient(error):
            self._searching = True  # set now, because the task starts later
            self._router.tasks.spawn(f"attach {self.consumer_id}", self._reattach)
        else:
            self._on_cancelled(error)

    def call_until_applied(self, request: Rpc[Any]) -> Promise[None]:
        return self._router.call_until_applied(self.group, request)

    def call_later(self, delay_ms: int, call: Callable[[], None]) -> None:
        clock = self._router.clock

        async def wait() -> None:
            await clock.sleep_ms(delay_ms)
            call()

        if not self._router.stopped:
            self._router.tasks.spawn(f"timer {self.consumer_id}", wait)

    def _set_attach_time(self, since_ms: int) -> None:
        self.options = self.options._replace(since_ms=since_ms)

    def _detach(self) -> None:
        if self.session is not None:
            self.session.consumers.pop(self.number, None)
        self.session = None
        self._local = None
        if self._pool is not None and self.share is not None:
            self._pool.on_detached(self.share)

    async def _reattach(self) -> None:
        try:
            # An AMQP consumer, whose leases have no deadline, also searches without one.
            await self.attach(NO_DEADLINE_MS if self.lease_ms == NO_DEADLINE_MS else REATTACH_MS)
        except PlaitError as error:
            # Keep searching while other partitions serve the consumer. But if a peer can reach this partition,
            # cancel the consumer, so that its client can move to another node.
            may_retry = is_transient(error) and self.is_served()
            if may_retry and not self._router.outages.is_served_elsewhere(self.group):
                self._outage_ms += REATTACH_MS
                if self._outage_ms >= self.lease_ms:  # its leases could not be extended, so they use no credit
                    self._forget_held()
                self.on_detached(error)  # starts another search
            elif not self.closed:
                self._on_cancelled(error)

    async def attach(self, search_ms: int) -> None:
        """Find the leader and attach. Raises the first permanent error, or NotLeader after `search_ms`."""
        self._searching = True
        try:
            await self._search(search_ms)
        finally:
            self._searching = False
        # If the consumer was closed meanwhile, the leader may have got the release before the attach. Release
        # again, because its new leases would never time out.
        if self.closed and self.lease_ms == NO_DEADLINE_MS:
            self._router.release_leases(self, self._release)

    async def _search(self, search_ms: int) -> None:
        clock = self._router.clock
        search = LeaderSearch()
        deadline_ns = clock.monotonic_ns() + search_ms * NS_PER_MS
        error: PlaitError = no_leader_error()
        while not self.closed:
            step = search.next(*self._router.candidates(self.group))
            if isinstance(step, Wait):
                await clock.sleep_ms(min(step.backoff_ms, search_ms))
                if self._router.is_deleted(self.group):
                    raise NotFound("the queue was deleted; no more messages will be delivered")
                if clock.monotonic_ns() >= deadline_ns:
                    raise search_timeout_error(error, self.group, self._router.outages)
                continue
            if self._pool is not None and self.share is not None:
                self._pool.on_attaching(self.share)
            try:
                if step.node == self._router.node_id:
                    await self._attach_local()
                else:
                    await self._attach_remote(step.node)
            except PlaitError as refusal:
                self._detach()
                self._router.on_rejected(self.group, step.node, refusal)
                if not is_transient(refusal):
                    raise
                error = refusal
                continue
            # The consumer may have been detached again while it attached. The search then goes on.
            if self.session is not None or self._local is not None or self.closed:
                self._outage_ms = 0
                return

    async def _attach_local(self) -> None:
        consumer = Consumer(
            self.consumer_id,
            self.subscription,
            self.prefetch,
            self.lease_ms,
            self.deliver,
            self.on_detached,
            self.options,
            paused=self.paused,
            throttled=self.throttled,
        )
        if self.share is not None:
            consumer.share = Share(self.on_report, self.share.serial)
        self._local = consumer
        message = Attach(consumer, self.delivered)
        post(self._router.replicas, self.group, message, message.promise)
        await message.promise.wait()
        self._set_attach_time(consumer.options.since_ms)

    async def _attach_remote(self, node: int) -> None:
        session = self._router.session_with(node)
        self.session = session
        session.consumers[self.number] = self
        sent_paused = self.paused
        sent_prefetch = self.prefetch
        was_pooled = self.share is not None
        self._set_attach_time(await session.attach(self))
        # Send what has changed during the attach. The request has no field for throttling.
        if sent_paused is not self.paused:
            session.pause(self.number, self.paused)
        if self.throttled:
            session.throttle(self.number, throttled=True)
        if self.share is not None:
            if not was_pooled:
                self.resend_share()
        elif sent_prefetch != self.prefetch:
            session.set_prefetch(self.number, self.prefetch)


class _Session:
    """The client side of a consumer session with a remote leader. Ends when the peer link breaks.

    One session carries all consumers that are attached to that node. `self.number` identifies the session. A
    `number` in the methods after `__init__` identifies a consumer.
    """

    def __init__(self, peers: Peers, node: int, number: int) -> None:
        self.node = node
        self.number = number
        self.consumers: dict[int, ConsumerProxy] = {}  # by consumer number
        self.closed = False
        self.stream: ReorderBuffer[_Delivery] = ReorderBuffer()
        """Puts the delivery frames back into the order in which the leader sent them."""
        self.stream.begin((number, 0))  # a stream's id is (session, stream number), and a session has only one
        self._peers = peers
        self.share_changes: dict[int, ShareChange] = {}  # by consumer number, those that are not sent yet
        self._share_requests = 0
        # The leader answers this request only when the session ends.
        peers.call(node, CHANNEL, OpenSession(number).to_head(), timeout_ms=FOREVER_MS).then(self._on_closed)

    async def attach(self, consumer: ConsumerProxy) -> int:
        """Attach a consumer and return its attach time in ms. Raises PlaitError."""
        lease_id, offset = consumer.delivered
        request = AttachConsumer(
            self.number,
            consumer.group,
            consumer.consumer_id,
            consumer.subscription,
            consumer.prefetch,
            consumer.lease_ms,
            consumer.paused,
            lease_id,
            offset,
        )
        if consumer.options != DEFAULT_DISPATCH_OPTIONS:
            request.options = list(consumer.options)
        if consumer.share is not None:
            request.share_serial = consumer.share.serial
        head, _ = await self._call(request).wait()
        return ConsumerAttached.from_head(head).since_ms

    def pause(self, number: int, paused: bool) -> None:
        """Pause or resume a consumer. No retry is needed, because a lost request means the session has ended."""
        self._call(PauseConsumer(self.number, number, paused))

    def throttle(self, number: int, throttled: bool) -> None:
        """Tell the leader to stop or resume assigning messages to a consumer."""
        self._call(ThrottleConsumer(self.number, number, throttled))

    def set_prefetch(self, number: int, prefetch: int) -> None:
        self._call(SetPrefetch(self.number, number, prefetch))

    def send_shares(self) -> None:
        while self.share_changes and self._share_requests < SHARE_REQUESTS_MAX and not self.closed:
            numbers = list(islice(self.share_changes, SHARE_ROWS_MAX))
            rows = [[number, *self.share_changes.pop(number)] for number in numbers]
            self._share_requests += 1
            self._call(ChangeShares(self.number, rows)).then(partial(self._on_shares_sent, numbers))

    def _on_shares_sent(self, numbers: list[int], done: Promise[ReceivedResponse]) -> None:
        self._share_requests -= 1
        if done.error is not None:  # an overloaded link refuses a request, and the session goes on
            for consumer in filter(None, map(self.consumers.get, numbers)):
                consumer.call_later(RETRY_MS, consumer.resend_share)
        self.send_shares()

    def _call(self, request: Message) -> Promise[ReceivedResponse]:
        return self._peers.call(self.node, CHANNEL, request.to_head(), timeout_ms=RPC_TIMEOUT_MS)

    def receive(self, sequence: int, delivery: _Delivery) -> None:
        """Accept a delivery frame and dispatch all frames that are now in sequence."""
        for rows, raw in self.stream.push(sequence, delivery):
            self._dispatch(rows, raw)

    def _dispatch(self, rows: list[list[Any]], raw: memoryview) -> None:
        """Pass a frame's records to their consumers.

        A row describes a run whose bytes are in `raw`, a lease timeout, a share or a detach. A consumer's runs are
        gathered and delivered together: before its next row of another kind, or else at the end of the frame.
        """
        position = 0
        runs: dict[int, list[LeasedRun]] = {}  # by consumer number
        for row in rows:
            # Rows have no tag, so only their lengths tell them apart.
            length = len(row)
            if length == TIMED_OUT_ROW_LENGTH:
                number = LeaseTimedOut.from_head(row).consumer
                self._deliver(number, runs.pop(number, []))
                if number in self.consumers:
                    self.consumers[number].deliver([])  # signals the lease timeout
            elif length == DETACHED_ROW_LENGTH:
                detached = ConsumerDetached.from_head(row)
                number = detached.consumer
                self._deliver(number, runs.pop(number, []))
                if number in self.consumers:
                    self.consumers[number].on_detached(from_wire(detached.error_code, detached.error_message, {}))
            elif length == SHARE_ROW_LENGTH:
                number = ShareReported.from_head(row).consumer
                self._deliver(number, runs.pop(number, []))
                if number in self.consumers:
                    self.consumers[number].on_report(ShareReport(*row[1:]))
            else:
                sent = DeliveredRun(*row)  # faster than `from_head`
                end = position + sent.size_bytes
                body = raw[position:end]
                position = end
                run = RecordRun(
                    sent.base_offset, sent.base_timestamp_ms, sent.append_time, sent.first_delta, sent.count, body
                )
                leased = LeasedRun(sent.lease_id, sent.deliveries, run, sent.isolation_ms)
                runs.setdefault(sent.consumer, []).append(leased)
        for number, consumer_runs in runs.items():
            self._deliver(number, consumer_runs)

    def _deliver(self, number: int, runs: list[LeasedRun]) -> None:
        consumer = self.consumers.get(number)
        if consumer is not None and runs:
            consumer.deliver(runs)

    def _on_closed(self, done: Promise[ReceivedResponse]) -> None:
        self.closed = True
        consumers = self.consumers
        self.consumers = {}
        for consumer in consumers.values():
            consumer.on_detached(Unavailable(f"the link to node {self.node} is broken; nothing was done"))


class ConsumerRouter:
    """Peer sessions and leader lookup shared by all consumer proxies on this node."""

    def __init__(
        self,
        rpc: RpcClient,
        replicas: Replicas,
        is_deleted: Callable[[int], bool],
        retry_release: Callable[[int, list[str]], None],
        peers: Peers,
        scheduler: ActorScheduler,
        tasks: Tasks,
        clock: Clock,
    ) -> None:
        """`retry_release(group, consumer_ids)` queues a failed lease release for retry."""
        self.replicas = replicas
        self.is_deleted = is_deleted
        self.scheduler = scheduler
        self.tasks = tasks
        self.clock = clock
        self.node_id = rpc.leaders.node_id
        self.outages = rpc.leaders.outages
        self._rpc = rpc
        self._retry_release = retry_release
        self._peers = peers
        self._sessions: dict[int, _Session] = {}  # by node
        self._last_session = 0
        peers.serve(DELIVERIES, self._serve)

    @property
    def stopped(self) -> bool:
        """Whether the node is shutting down."""
        return self._rpc.stopped

    def candidates(self, group: int) -> tuple[int, list[int]]:
        """Return the presumed leader (0 if unknown) and the other nodes that have a replica."""
        leaders = self._rpc.leaders
        if self.replicas.leads(group):
            return self.node_id, leaders.replicas(group)
        known = leaders.node(group)
        if known == self.node_id:  # outdated, since this node does not lead
            known = 0
        return known, leaders.replicas(group)

    def session_with(self, node: int) -> _Session:
        """Return the session with `node`, opening one if needed."""
        session = self._sessions.get(node)
        if session is None or session.closed:
            self._last_session += 1
            session = _Session(self._peers, node, self._last_session)
            self._sessions[node] = session
        return session

    def on_rejected(self, group: int, node: int, error: PlaitError) -> None:
        """Update the leader cache after `node` rejected an attach."""
        if node == self.node_id:
            return
        if isinstance(error, NotLeader):
            self._rpc.leaders.on_not_leader(group, node, error)
        elif is_transient(error):
            self._rpc.leaders.invalidate(group, node)

    def release_leases(self, consumer: ConsumerProxy, request: ReleaseLeasesRpc) -> Promise[None]:
        """Ask the leader to release a consumer's leases, and queue a retry on failure."""
        # These leave the client the leases of what it has received, so that it can still ack them.
        # `_retry_release` would release those too, so repeat this exact request instead.
        if request.loss.blame in (Blame.KEEP, Blame.MOVING):
            return self.call_until_applied(consumer.group, request)
        done: Promise[None] = Promise()

        def on_result(pending: Promise[None]) -> None:
            if pending.error is not None and request.held_elsewhere and consumer.held:
                self.call_until_applied(consumer.group, request)  # `_retry_release` would blame its records
            elif pending.error is not None:
                self._retry_release(consumer.group, [consumer.consumer_id])
            done.resolve(None)

        self._rpc.call(consumer.group, request).then(on_result)
        return done

    def call_until_applied(self, group: int, request: Rpc[Any]) -> Promise[None]:
        """Send a request that is harmless to repeat until a leader applies it.

        Also resolves if the queue is deleted or this node stops, and never rejects.
        """
        done: Promise[None] = Promise()

        def on_result(call: Promise[Any]) -> None:
            error = call.error
            may_retry = isinstance(error, PlaitError) and (error.retriable or error.unknown)
            if may_retry and not self.stopped and not self.is_deleted(group):
                self.tasks.spawn(f"retry/{group}", retry)
            else:
                done.resolve(None)

        async def retry() -> None:
            await self.clock.sleep_ms(RETRY_MS)
            self._rpc.call(group, request).then(on_result)

        self._rpc.call(group, request).then(on_result)
        return done

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        match head:
            case [int(number), int(sequence), list(rows)]:  # a DeliveryFrame, decoded here for speed
                session = self._sessions.get(node)
                if session is None or session.closed or session.number != number:
                    return rejected(Unavailable(f"consumer session {number} is closed; delivery dropped"))
                if not session.stream.accepts((number, 0), sequence):
                    return rejected(Unavailable(f"delivery {sequence} is a duplicate and was dropped"))
                session.receive(sequence, (rows, payload))
                return resolved(([], ()))
        raise BadRequest(f"unknown request {head!r:.60} on channel {DELIVERIES}; nothing was done")
