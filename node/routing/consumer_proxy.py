"""Keep this node's consumers attached to their partition leaders, local or remote.

After a leader change or a broken link, a proxy finds the new leader and attaches again with the same consumer id
and its last delivery. Leases are replicated under that id, so the client sees only a delay. The consumer is
cancelled if the queue is deleted or has no leader for REATTACH_MS.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.placement.leader_lookup import SEARCH_MS, Rest, Search
from node.delivery.record_state import CRASHED, Loss
from node.dispatch.consumer import NOTHING_DELIVERED, PLAIN_TERMS, Consumer, Delivered, LeasedRun, Terms
from node.partition.mailbox import Attach, Look
from node.replicas import Replicas
from node.routing.remote_consumers import ATTACH, CHANNEL, DELIVERIES, EVER_MS, OPEN, PAUSE, THROTTLE
from node.routing.rpc_client import ANSWER_MS, Routes, nobody, passes, told
from node.rpc.base import post
from node.rpc.partition import ReturnLeases
from node.structures.reorder_buffer import Stream
from plait.wire.batch import RecordRun
from plait.wire.errors import BadRequest, NotFound, NotLeader, PlaitError, Unavailable, from_wire
from replication.peers.channels import Answer, Heard
from replication.peers.peers import Peers
from replication.runtime.actor import Promise, rejected
from replication.runtime.environment import Clock, Tasks

REATTACH_MS = 20_000
"""How long a consumer searches for a new leader before its client gets an error."""
NS_PER_MS = 1_000_000

_Delivery = tuple[list[list[Any]], memoryview]


class Attending:
    """A consumer of one partition that follows the partition's leader across failovers."""

    def __init__(
        self,
        attendance: Attendance,
        group: int,
        consumer_id: str,
        subscription: str,
        prefetch: int,
        lease_ms: int,
        deliver: Callable[[list[LeasedRun]], None],
        gone: Callable[[PlaitError], None],
        terms: Terms = PLAIN_TERMS,
    ) -> None:
        self.group = group
        self.consumer_id = consumer_id
        self.number = int(consumer_id.rsplit(".", 1)[1])
        self.subscription = subscription
        self.prefetch = prefetch
        self.lease_ms = lease_ms
        self.terms = terms
        self.paused = True
        """While true, the leader leases no more records to this consumer."""
        self.throttled = False
        self.over = False
        self.delivered: Delivered = NOTHING_DELIVERED
        self.session: _Session | None = None
        """The session with the remote leader, while attached or attaching there."""
        self.timed_out: Callable[[], None] = lambda: self.pause(False)
        """Called after a lease has timed out and the consumer was paused."""
        self.admits: Callable[[LeasedRun], bool] = lambda leased: True
        """Whether an isolated suspect may be delivered now."""
        self._attendance = attendance
        self._deliver = deliver
        self._gone = gone
        self._here: Consumer | None = None
        """The dispatcher's consumer, while attached or attaching to a local leader."""
        self._looking = False

    async def attach(self) -> None:
        """Attach to the partition's leader. Raises PlaitError."""
        await self._look(SEARCH_MS)

    def come_with(self, first: Attending) -> None:
        """Copy the attach time from this consumer's proxy for another partition, so it ranks the same in both."""
        self._came(first.terms.since_ms)

    def pause(self, paused: bool) -> None:
        """Pause or resume deliveries."""
        if self.paused is paused:
            return
        self.paused = paused
        if self._here is not None:
            self._here.paused = paused
            partition = self._attendance.replicas.partition_of(self.group)
            if not paused and partition is not None:
                partition.post(Look(), always=True)
        elif self.session is not None:
            self.session.pause(self.number, paused)

    def throttle(self, throttled: bool) -> None:
        """Stop or resume new leases."""
        self.throttled = throttled
        if self._here is not None:
            self._here.throttled = throttled
            partition = self._attendance.replicas.partition_of(self.group)
            if not throttled and partition is not None:
                partition.post(Look(), always=True)
        elif self.session is not None:
            self.session.throttle(self.number, throttled)

    def end(self, *, cancelled: bool = False, loss: Loss = CRASHED) -> Promise[None]:
        """Close the consumer. Resolves once its leases are released or the release is queued for retry.

        `cancelled` means that the client asked for this.
        """
        self.over = True
        self._attendance.remove(self)
        self._leave()
        return self._attendance.depart(self, cancelled, loss)

    def take(self, runs: list[LeasedRun]) -> None:
        """Deliver leased runs in order, skipping duplicates. An empty list signals a lease timeout."""
        if not runs and not self.over:
            self.pause(True)
            self.timed_out()
        fresh = [leased for leased in runs if (leased.lease_id, leased.run.last_offset) > self.delivered]
        if fresh and not self.over:
            self.delivered = fresh[-1].lease_id, fresh[-1].run.last_offset
            if admitted := [leased for leased in fresh if not leased.isolation_ms or self.admits(leased)]:
                self._deliver(admitted)

    def lost(self, error: PlaitError) -> None:
        """Handle the loss of the leader: reattach if the error is transient, otherwise cancel the consumer."""
        self._leave()
        if self.over or self._looking or self._attendance.stopped:
            return
        if passes(error):
            self._looking = True  # set now, because the task starts later
            self._attendance.tasks.spawn(f"attach {self.consumer_id}", self._look_again)
        else:
            self._attendance.remove(self)
            self._gone(error)

    def call_later(self, delay_ms: int, call: Callable[[], None]) -> None:
        """Call a function after a delay on this node's clock."""
        clock = self._attendance.clock

        async def wait() -> None:
            await clock.sleep_until(clock.monotonic_ns() + delay_ms * NS_PER_MS)
            call()

        if not self._attendance.stopped:
            self._attendance.tasks.spawn(f"timer {self.consumer_id}", wait)

    def _came(self, since_ms: int) -> None:
        self.terms = self.terms._replace(since_ms=since_ms)

    def _leave(self) -> None:
        if self.session is not None:
            self.session.attending.pop(self.number, None)
        self.session = self._here = None

    async def _look_again(self) -> None:
        try:
            await self._look(REATTACH_MS)
        except PlaitError as error:
            if not self.over:
                self._attendance.remove(self)
                self._gone(error)

    async def _look(self, search_ms: int) -> None:
        """Find the leader and attach. Raises the first permanent error, or NotLeader after `search_ms`."""
        self._looking = True
        try:
            await self._search(search_ms)
        finally:
            self._looking = False

    async def _search(self, search_ms: int) -> None:
        clock, search = self._attendance.clock, Search()
        deadline_ns = clock.monotonic_ns() + search_ms * NS_PER_MS
        error: PlaitError = nobody(self.group)
        while not self.over:
            step = search.next(*self._attendance.candidates(self.group))
            if isinstance(step, Rest):
                await clock.sleep_until(clock.monotonic_ns() + step.rest_ms * NS_PER_MS)
                if self._attendance.is_deleted(self.group):
                    raise NotFound("the queue was deleted; no more messages will be delivered")
                if clock.monotonic_ns() >= deadline_ns:
                    raise told(error)
                continue
            try:
                if step.node == self._attendance.node_id:
                    await self._attach_here()
                else:
                    await self._attach_there(step.node)
            except PlaitError as refusal:
                self._leave()
                self._attendance.refused(self.group, step.node, refusal)
                if not passes(refusal):
                    raise
                error = refusal
                continue
            if self.session is not None or self._here is not None or self.over:
                return  # otherwise the consumer was detached again while attaching

    async def _attach_here(self) -> None:
        consumer = self._here = Consumer(
            self.consumer_id,
            self.subscription,
            self.prefetch,
            self.lease_ms,
            self.take,
            self.lost,
            self.terms,
            paused=self.paused,
            throttled=self.throttled,
        )
        message = Attach(consumer, self.delivered)
        post(self._attendance.replicas, self.group, message, message.promise)
        await message.promise.wait()
        self._came(consumer.terms.since_ms)

    async def _attach_there(self, node: int) -> None:
        session = self.session = self._attendance.session_with(node)
        session.attending[self.number] = self
        paused = self.paused
        self._came(await session.attach(self))
        if paused is not self.paused:
            session.pause(self.number, self.paused)
        if self.throttled:
            session.throttle(self.number, True)


class _Session:
    """The client side of a consumer session with a remote leader. Ends when the peer link breaks."""

    def __init__(self, peers: Peers, node: int, number: int) -> None:
        self.node = node
        self.number = number
        self.attending: dict[int, Attending] = {}  # by consumer number
        self.over = False
        self.stream: Stream[_Delivery] = Stream()
        self.stream.begin((number, 0))
        self._peers = peers
        peers.ask(node, CHANNEL, [OPEN, number], timeout_ms=EVER_MS).then(self._ended)

    async def attach(self, consumer: Attending) -> int:
        """Attach a consumer and return its attach time in ms. Raises PlaitError."""
        head = [
            ATTACH,
            self.number,
            consumer.group,
            consumer.consumer_id,
            consumer.subscription,
            consumer.prefetch,
            consumer.lease_ms,
            consumer.paused,
            *consumer.delivered,
        ]
        if consumer.terms != PLAIN_TERMS:  # omit the defaults, so older nodes can decode the request
            head.append(list(consumer.terms))
        words, _ = await self._peers.ask(self.node, CHANNEL, head, timeout_ms=ANSWER_MS).wait()
        return int(words[0]) if words else consumer.terms.since_ms

    def pause(self, number: int, paused: bool) -> None:
        """Pause or resume a consumer. No retry is needed, because a lost request means the session has ended."""
        self._peers.ask(self.node, CHANNEL, [PAUSE, self.number, number, paused], timeout_ms=ANSWER_MS)

    def throttle(self, number: int, throttled: bool) -> None:
        """Stop or resume new leases to a consumer. Requires ACCOUNTING_FEATURE."""
        self._peers.ask(self.node, CHANNEL, [THROTTLE, self.number, number, throttled], timeout_ms=ANSWER_MS)

    def take(self, place: int, delivery: _Delivery) -> None:
        """Accept a delivery frame and dispatch all frames that are now in sequence."""
        for rows, raw in self.stream.take(place, delivery):
            self._hand_out(rows, raw)

    def _hand_out(self, rows: list[list[Any]], raw: memoryview) -> None:
        at = 0
        runs: dict[int, list[LeasedRun]] = {}
        for number, *fields in rows:
            if len(fields) in (0, 2):  # lease timeout or detach; deliver the earlier runs first
                self._give(number, runs.pop(number, []))
                consumer = self.attending.get(number)
                if consumer is not None and fields:
                    consumer.lost(from_wire(fields[0], fields[1], {}))
                elif consumer is not None:
                    consumer.take([])
                continue
            lease_id, deliveries, base, base_ms, append_time, first, count, length, *isolation = fields
            run = RecordRun(base, base_ms, append_time, first, count, raw[at : at + length])
            at += length
            runs.setdefault(number, []).append(LeasedRun(lease_id, deliveries, run, *isolation))
        for number, leased in runs.items():
            self._give(number, leased)

    def _give(self, number: int, runs: list[LeasedRun]) -> None:
        consumer = self.attending.get(number)
        if consumer is not None and runs:
            consumer.take(runs)

    def _ended(self, done: Promise[Heard]) -> None:
        self.over = True
        attending, self.attending = self.attending, {}
        for consumer in attending.values():
            consumer.lost(Unavailable(f"the link to node {self.node} is broken; nothing was done"))


class Attendance:
    """Peer sessions and leader lookup shared by all consumer proxies on this node."""

    def __init__(
        self,
        routes: Routes,
        replicas: Replicas,
        is_deleted: Callable[[int], bool],
        departed: Callable[[int, list[str]], None],
        peers: Peers,
        tasks: Tasks,
        clock: Clock,
    ) -> None:
        """`retry_release(group, consumer_ids)` queues a failed lease release for retry."""
        self.replicas = replicas
        self.is_deleted = is_deleted
        self.tasks = tasks
        self.clock = clock
        self.node_id = routes.leaders.node_id
        self._routes = routes
        self._departed = departed
        self._peers = peers
        self._sessions: dict[int, _Session] = {}  # by node
        self._numbers = 0
        peers.serve(DELIVERIES, self._serve)

    @property
    def stopped(self) -> bool:
        """Whether the node is shutting down."""
        return self._routes.stopped

    def candidates(self, group: int) -> tuple[int, list[int]]:
        """Return the presumed leader (0 if unknown) and the other nodes that have a replica."""
        leaders = self._routes.leaders
        if self.replicas.leads(group):
            return self.node_id, leaders.replicas(group)
        known = leaders.node(group)
        return known if known != self.node_id else 0, leaders.replicas(group)

    def session_with(self, node: int) -> _Session:
        """Return the session with `node`, opening one if needed."""
        session = self._sessions.get(node)
        if session is None or session.over:
            self._numbers += 1
            session = self._sessions[node] = _Session(self._peers, node, self._numbers)
        return session

    def refused(self, group: int, node: int, error: PlaitError) -> None:
        """Update the leader cache after `node` rejected an attach."""
        if node == self.node_id:
            return
        if isinstance(error, NotLeader):
            self._routes.leaders.refused(group, node, error)
        elif passes(error):
            self._routes.leaders.failed(group, node)

    def remove(self, consumer: Attending) -> None:
        """Remove a consumer from its session."""
        session = consumer.session
        if session is not None:
            session.attending.pop(consumer.number, None)

    def depart(self, consumer: Attending, cancelled: bool, loss: Loss) -> Promise[None]:
        """Ask the leader to release a consumer's leases, and queue a retry on failure."""
        done: Promise[None] = Promise()

        def answered(asked: Promise[None]) -> None:
            if asked.error is not None:
                self._departed(consumer.group, [consumer.consumer_id])
            done.resolve(None)

        self._routes.ask(consumer.group, ReturnLeases([consumer.consumer_id], cancelled, loss)).then(answered)
        return done

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Answer]:
        match head:
            case [int(number), int(place), list(rows)]:
                session = self._sessions.get(node)
                if session is None or session.over or session.number != number:
                    return rejected(Unavailable(f"consumer session {number} is closed; delivery dropped"))
                if not session.stream.accepts((number, 0), place):
                    return rejected(Unavailable(f"delivery {place} is a duplicate and was dropped"))
                session.take(place, (rows, payload))
                done: Promise[Answer] = Promise()
                done.resolve(([], ()))
                return done
        raise BadRequest(f"unknown request {head!r:.60} on channel {DELIVERIES}; nothing was done")
