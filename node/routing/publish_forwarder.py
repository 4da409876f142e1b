"""Forward publishes to the partition leader, local or remote, through one ordered queue per partition.

When the leader changes, the queue waits for all in-flight attempts to finish and then resends the unacknowledged
publishes in order. A publish keeps its partition and request number across retries, so the leader can deduplicate
it (node/state/forward_dedup.py). Even a non-idempotent producer therefore sees a failover only as a delay.

Requests can overtake each other on a peer link. So publishes to a remote leader form a *stream*, within which the
leader restores the order by their `sequence` numbers. After a failure, a new stream begins.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from typing import Any, NamedTuple

from msgspec import Struct, field
from msgspec.structs import astuple

from cluster.admission.limits import NodePressure
from cluster.placement.leader_lookup import SEARCH_MS, LeaderSearch, TryNode, Wait
from node.partition.mailbox import ClientGone, Published
from node.partition.publish import PUBLISH_WAIT_MS, BatchKind, Publish, behind_refused_error
from node.raft_groups.leader_cache import LeaderCache
from node.raft_groups.transient_errors import is_transient
from node.replicas import Replicas
from node.routing.messages import ClientDisconnected, EndStream, ForwardPublish
from node.routing.pipelining import Pipelining
from node.routing.rpc_client import no_leader_error, search_timeout_error
from node.routing.rpc_server import CHANNEL, remote_client_id
from node.state.forward_dedup import FORWARD_WINDOW, SENDER_IDLE_MS_MAX
from plait.wire.batch import BatchHeader
from plait.wire.errors import Closed, NotFound, NotLeader, OutcomeUnknown, Overloaded, PlaitError, StorageDamaged
from replication.peers.channels import ReceivedResponse
from replication.peers.peers import Peers
from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.environment import NS_PER_MS, Buffer
from replication.runtime.promise import Promise

PUBLISH_TIMEOUT_MS = PUBLISH_WAIT_MS + SEARCH_MS
"""How long a forwarded publish may wait for a response before its outcome counts as unknown."""
QUEUE_PUBLISHES_MAX = 8_192
"""Maximum queued and in-flight publishes per partition. Further publishes are rejected."""
QUEUE_BYTES_IN_FLIGHT = 4 << 20
"""Maximum bytes in flight to a remote leader per partition. A larger publish is sent alone."""
LINK_PUBLISHES = 3_072
"""Maximum publishes in flight to one peer. This is below the link's limit, to leave capacity for other RPCs."""
LINK_BYTES = 48 << 20
"""Maximum publish bytes in flight to one peer. A larger publish is sent alone."""
QUEUE_CHECK_MS = 250
"""Interval between timeout checks of queued publishes."""
QUEUE_RETRY_MS = 100
"""Retry delay suggested to the client when a publish queue is full."""
MEMORY_RETRY_MS = 500
"""Retry delay suggested to the client when this node is low on memory."""
CLIENT_GONE_MS = 5_000
"""Timeout for telling a leader to drop waiting publishes. If that fails, they time out by themselves."""
STALL_MS_MAX = SENDER_IDLE_MS_MAX // 2
"""How long a publish with `on_stall` waits for a leader. Much later, a leader may not recognize it as a retry."""
RESEND_MS_MIN = 10
RESEND_MS_MAX = 1_000
"""Bounds of the delay before this node resends a refused publish."""


class FlowControl(NamedTuple):
    """Passed by a gateway whose client's publishes must wait in order under overload, instead of being refused."""

    on_wait: Callable[[PlaitError, Promise[Any]], None]
    """Called with the reason why a publish waits, so that the gateway can slow the client until it is done."""
    unacknowledged: bool
    """Whether the client never learns the result."""


class PendingPublish(Struct, eq=False):
    """A publish that has not been acknowledged or rejected yet."""

    batch: Buffer
    size_bytes: int
    header: BatchHeader
    client: str
    arrived_ns: int
    wait_ms: int = PUBLISH_WAIT_MS
    """How long the publish may be held back by backpressure, counted from its arrival."""
    promise: Promise[Published] = field(default_factory=Promise)
    number: int = 0
    """The request number, which the partition's PublishQueue assigns in ascending order from 1."""
    attempt: Promise[Published] | None = None
    """The attempt in flight, if any."""
    maybe_stored: bool = False
    """Whether an earlier attempt ended with an unknown outcome."""
    after: PendingPublish | None = None
    """The client's previous publish. This one is refused unless that one is accepted."""
    kind: BatchKind = BatchKind.WHOLE
    """DIVISIBLE marks single messages that this node has collected, and splits up if the batch is refused."""
    producers: bytes = b""
    """If the batch merges several publishes, the producer id, epoch and sequence number of each record."""
    entry_node: int = 0
    """If the client has connected here only to reach the leader, the node of its main connection. Otherwise 0."""
    on_stall: Callable[[PlaitError], None] | None = None
    """If set, a `maybe_stored` publish does not fail when the search for a leader times out.

    Instead, this is called with the error, and the search goes on.
    """
    stall_ms: int = STALL_MS_MAX
    """How long a publish with `on_stall` waits for a leader, counted from its arrival."""
    stalled_ns: int = 0
    """When `on_stall` was last called."""

    def follows_refused(self) -> bool:
        """Return whether the previous publish was refused and may be resent, so this one must not overtake it."""
        error = self.after.promise.error if self.after is not None else None
        if not isinstance(error, PlaitError):
            return False
        # A batch of collected messages is split up after any definite refusal, and its valid messages are resent.
        if self.kind == BatchKind.DIVISIBLE:
            return not error.unknown
        return can_resend(error)

    def wait_left_ms(self, now_ns: int) -> int:
        """Return how much longer backpressure may hold the publish back before it is rejected."""
        return max(self.wait_ms - (now_ns - self.arrived_ns) // NS_PER_MS, 0)


class Attempt(Promise[Published]):
    """The result of one attempt to send a publish to the leader. Also shows whether the client still waits."""

    __slots__ = ("_pending",)

    def __init__(self, pending: PendingPublish) -> None:
        self._pending = pending
        super().__init__()

    @property
    def abandoned(self) -> bool:
        """Whether the client has stopped waiting."""
        return self._pending.promise.abandoned

    @abandoned.setter
    def abandoned(self, value: bool) -> None:
        """Ignore the base class's assignments: the value always comes from the client's promise."""


class PeerWindow:
    """Flow-control window for publishes to one peer, granted to publish queues in FIFO order."""

    __slots__ = ("_publishes", "_size_bytes", "_waiters")

    def __init__(self) -> None:
        self._publishes = 0
        self._size_bytes = 0
        self._waiters: dict[PublishQueue, None] = {}

    def has_capacity(self, queue: PublishQueue, size_bytes: int) -> bool:
        """Return whether `queue` may send `size_bytes` now. If not, register the queue to be woken later."""
        fits = not self._publishes or self._size_bytes + size_bytes <= LINK_BYTES
        is_next = next(iter(self._waiters), queue) is queue  # also true if no queue waits
        if fits and is_next and self._publishes < LINK_PUBLISHES:
            self._waiters.pop(queue, None)
            return True
        self._waiters[queue] = None
        return False

    def leave(self, queue: PublishQueue) -> None:
        self._waiters.pop(queue, None)
        self._wake_next()

    def sent(self, size_bytes: int) -> None:
        self._publishes += 1
        self._size_bytes += size_bytes
        self._wake_next()

    def completed(self, size_bytes: int) -> None:
        self._publishes -= 1
        self._size_bytes -= size_bytes
        self._wake_next()

    def _wake_next(self) -> None:
        """Wake the first waiting queue. The queue stays first until it gets capacity or leaves."""
        if self._waiters:
            next(iter(self._waiters)).post(None, always=True)  # any message makes it run `handle`


class PublishQueue(Actor):
    """Sends this node's publishes to one partition in order, and resends them after a leader change."""

    def __init__(self, forwarder: PublishForwarder, group: int, name: str) -> None:
        super().__init__(forwarder.scheduler, f"forward/{name}")
        self._forwarder = forwarder
        self._group = group
        self._partition_name = name
        self._last_number = 0
        self._pending: OrderedDict[int, PendingPublish] = OrderedDict()  # queued or in flight, by number
        self._waiting: OrderedDict[int, PendingPublish] = OrderedDict()  # queued only
        self._in_flight_bytes = 0
        self._target = 0
        """The node that all in-flight publishes were sent to, or 0 if none is chosen."""
        self._term = 0
        """The last known Raft term of the leader that publishes are being sent to."""
        self._stream = 0
        self._sequence = 0
        self._draining = False
        """Set after a transient failure. Sending stops until all in-flight attempts have finished."""
        self._blocked_on: PeerWindow | None = None
        """The full flow-control window that this queue is waiting on, if any."""
        self._search: LeaderSearch | None = None
        self._search_started_ns = 0

    def __len__(self) -> int:
        return len(self._pending)

    def enqueue(self, pending: PendingPublish) -> None:
        """Queue a publish, or reject its promise if the partition is deleted or this node is overloaded."""
        if self.stopped:
            pending.promise.reject(NotFound(f"{self._partition_name} was deleted; nothing was stored"))
        elif len(self._pending) >= QUEUE_PUBLISHES_MAX:
            pending.promise.reject(self._full_error())
        elif self._forwarder.is_short_of_memory and not self._forwarder.replicas.leads(self._group):
            pending.promise.reject(
                Overloaded(
                    "this node is short of memory and cannot forward to the leader of "
                    f"{self._partition_name}; the batch was not stored; try again or use another node",
                    reason="memory",
                    retry_after_ms=MEMORY_RETRY_MS,
                )
            )
        else:
            self._last_number += 1
            pending.number = self._last_number
            self._pending[pending.number] = pending
            if len(self._pending) == 1 and self._target == self._forwarder.node_id and pending.after is None:
                self._send(pending)  # fast path: the leader is local, and there is no earlier publish to wait for
            else:
                self._waiting[pending.number] = pending
                self._pump()

    def client_gone(self, client: str) -> None:
        """Abandon a disconnected client's publishes.

        The client may resend them through another node, so a retry from here could arrive after its newer
        publishes.
        """
        publishes = [pending for pending in self._pending.values() if pending.client == client]
        for pending in publishes:
            pending.promise.abandon()
            if pending.number in self._waiting:
                self._remove(pending)
                pending.promise.reject(disconnected_error())
        if not any(pending.attempt is not None for pending in publishes):
            return
        if self._target == self._forwarder.node_id:
            partition = self._forwarder.replicas.partition_of(self._group)
            if partition is not None:
                partition.post(ClientGone(client), always=True)
        else:
            head = ClientDisconnected(self._group, self._forwarder.remote_client_id(client)).to_head()
            self._forwarder.peers.call(self._target, CHANNEL, head, timeout_ms=CLIENT_GONE_MS)

    def handle(self, messages: list[Any]) -> None:
        """Reject timed-out publishes and resume sending. Runs on a timer, or when the peer link has capacity."""
        window = self._blocked_on
        self._blocked_on = None
        if self._target:  # without a target, `_expire_search` does this
            self._reject_expired()
        self._pump()
        # Give up the place among the window's waiters, unless `_pump` was blocked on it again.
        if window is not None and self._blocked_on is not window:
            window.leave(self)

    def close(self) -> None:
        """Reject all pending publishes because the partition is deleted or the node is shutting down."""
        self.stop()
        if self._blocked_on is not None:
            self._blocked_on.leave(self)
        while self._pending:
            pending = next(iter(self._pending.values()))
            pending.attempt = None
            self._remove(pending)
            pending.promise.reject(NotFound(f"{self._partition_name} was deleted; nothing was stored"))

    # Sending

    def _pump(self) -> None:
        """Send queued publishes in order while there is capacity."""
        if self._draining or self.stopped:
            return
        if self._waiting and not self._target and not self._choose_target():
            return
        while self._waiting and self._target and not self._draining:
            pending = next(iter(self._waiting.values()))
            if pending.after is not None and pending.follows_refused():
                self._remove(pending)
                pending.promise.reject(behind_refused_error())
                continue
            if not self._has_capacity(pending):
                if self.alarm_ns is None:
                    self.scheduler.alarm(self._forwarder.now_ns() + QUEUE_CHECK_MS * NS_PER_MS, self, None)
                return
            del self._waiting[pending.number]
            self._send(pending)

    def _has_capacity(self, pending: PendingPublish) -> bool:
        oldest_number = next(iter(self._pending))
        if pending.number - oldest_number >= FORWARD_WINDOW:
            return False  # the leader could no longer deduplicate a retry of the oldest
        if self._target == self._forwarder.node_id:
            return self._in_flight_is_in_current_term()
        if self._in_flight_bytes and self._in_flight_bytes + pending.size_bytes > QUEUE_BYTES_IN_FLIGHT:
            return False
        window = self._forwarder.window(self._target)
        if self._blocked_on not in (None, window):  # the queue was waiting for the window of an earlier target
            self._blocked_on.leave(self)
        self._blocked_on = None if window.has_capacity(self, pending.size_bytes) else window
        return self._blocked_on is None

    def _in_flight_is_in_current_term(self) -> bool:
        """Return whether all in-flight publishes to the local leader were sent in the current term.

        A publish from an older term will be rejected, but possibly only after validation in a worker thread. No
        later publish may overtake it before then. If nothing is in flight, this also updates `_term`.
        """
        group = self._forwarder.replicas.group(self._group)
        term = group.term if group is not None else 0
        if not self._in_flight:  # nothing can be overtaken, so move on to the current term
            self._term = term
        return self._term == term

    def _send(self, pending: PendingPublish) -> None:
        attempt = Attempt(pending)
        pending.attempt = attempt
        self._in_flight_bytes += pending.size_bytes
        forwarder = self._forwarder
        incarnation = forwarder.incarnation
        now_ns = forwarder.now_ns()
        attempt.then(partial(self._on_result, pending))
        after_number = 0
        if pending.after is not None and not pending.after.promise.done:
            after_number = pending.after.number
        if self._target == forwarder.node_id:
            forward_id = (incarnation, pending.number)
            publish = Publish(
                pending.batch,
                pending.header,
                pending.client,
                forward_id,
                attempt,
                wait_ms=pending.wait_left_ms(now_ns),
                after=after_number,
                kind=pending.kind,
                producers=pending.producers,
                entry_node=pending.entry_node,
            )
            forwarder.replicas.store(self._group, publish)
            return
        if self._in_flight == 1:  # only this publish is in flight, so start a new stream
            self._stream += 1
            self._sequence = 0
        sequence = self._sequence
        self._sequence += 1
        request = ForwardPublish(
            self._group,
            self._term,
            incarnation,
            pending.number,
            self._stream,
            sequence,
            pending.client,
            pending.wait_left_ms(now_ns),
            after_number,
            int(pending.kind),
            pending.producers,
        )
        head = [ForwardPublish.TAG, *astuple(request)]  # `to_head` without its Python call
        left_ms = PUBLISH_TIMEOUT_MS - (now_ns - pending.arrived_ns) // NS_PER_MS
        window = forwarder.window(self._target)
        window.sent(pending.size_bytes)
        response = forwarder.peers.call(self._target, CHANNEL, head, [pending.batch], max(left_ms, SEARCH_MS))
        response.then(partial(_complete_attempt, window, pending.size_bytes, attempt))

    def _on_result(self, pending: PendingPublish, attempt: Promise[Published]) -> None:
        if pending.attempt is not attempt:  # `close` has already rejected the publish
            return
        pending.attempt = None
        self._in_flight_bytes -= pending.size_bytes
        error = attempt.error
        if error is None:
            self._search = None
            self._remove(pending)
            pending.promise.resolve(attempt.result())
        elif not is_transient(error):
            self._search = None
            self._remove(pending)
            # A replica with a failed disk cannot tell whether an earlier attempt was stored.
            if pending.maybe_stored and isinstance(error, StorageDamaged):
                error = unknown_outcome_error(self._partition_name)
            pending.promise.reject(error)
        else:
            assert isinstance(error, PlaitError), "only a PlaitError can be transient"
            self._requeue(pending, error)
        if self._draining and not self._in_flight:
            self._reset_target()
        if self._waiting:
            self._pump()

    @property
    def _in_flight(self) -> int:
        return len(self._pending) - len(self._waiting)

    def _each_waiting(self) -> Iterator[PendingPublish]:
        """Yield each queued publish that is still queued when its turn comes.

        Rejecting one runs its client's callback, which may cause others to be sent or rejected.
        """
        return (pending for pending in list(self._waiting.values()) if pending.number in self._waiting)

    def _reject_expired(self) -> None:
        """Reject queued publishes that have waited too long, unless an earlier attempt may have stored them."""
        now_ns = self._forwarder.now_ns()
        for pending in self._each_waiting():
            if not pending.maybe_stored and not pending.wait_left_ms(now_ns):
                self._remove(pending)
                pending.promise.reject(self._full_error())

    def _full_error(self) -> Overloaded:
        return Overloaded(
            f"too many publishes to {self._partition_name} wait on this node; the batch was not stored; try again",
            reason="lane",  # the protocol's name for a publish queue
            retry_after_ms=QUEUE_RETRY_MS,
        )

    # Leader changes

    def _requeue(self, pending: PendingPublish, error: PlaitError) -> None:
        """Requeue a publish after a transient failure. It is resent once all other attempts have finished."""
        pending.maybe_stored |= error.unknown
        if pending.promise.abandoned:
            self._remove(pending)
            pending.promise.reject(disconnected_error())
        else:
            self._waiting[pending.number] = pending
        target = self._target
        if not self._draining:
            self._draining = True
            self._end_stream()
            if target != self._forwarder.node_id and not isinstance(error, Overloaded):
                self._forwarder.leaders.invalidate(self._group, target)
        if isinstance(error, NotLeader) and target != self._forwarder.node_id:
            self._forwarder.leaders.on_not_leader(self._group, target, error)

    def _end_stream(self) -> None:
        """Ask the leader to reject the in-flight publishes, which it may be holding behind one that was lost."""
        if self._in_flight and self._target != self._forwarder.node_id:
            head = EndStream(self._group, self._forwarder.incarnation, next_stream=self._stream + 1).to_head()
            self._forwarder.peers.call(self._target, CHANNEL, head, timeout_ms=CLIENT_GONE_MS)
            self._stream += 1

    def _reset_target(self) -> None:
        """Prepare to resend after a failure: forget the chosen leader and sort the queue into publish order."""
        self._draining = False
        self.scheduler.cancel_alarm(self)
        known = self._forwarder.leaders.leader(self._group)
        # The search normally moves on to another node. But if the same remote node now leads in a newer term, it
        # may have refused only because the publishes named the old term, so allow it to be tried again at once.
        # Publishes to the local leader name no term.
        is_remote = self._target != self._forwarder.node_id
        has_newer_term = known is not None and known.node_id == self._target and known.term > self._term
        if is_remote and has_newer_term and self._search is not None:
            self._search.allow_retry(self._target)
        self._target = 0
        self._waiting = OrderedDict(sorted(self._waiting.items()))

    def _choose_target(self) -> bool:
        """Choose the next node to send to. Return False if there is no candidate yet."""
        forwarder = self._forwarder
        leaders = self._forwarder.leaders
        now_ns = forwarder.now_ns()
        if self._search is None:
            self._search = LeaderSearch()
            self._search_started_ns = now_ns
        elif self.alarm_ns is not None:
            return False  # backing off
        if forwarder.replicas.leads(self._group):
            leader_node = forwarder.node_id
            term = 0  # only a remote leader is told the term
        else:
            leader = leaders.leader(self._group)
            leader_node, term = (leader.node_id, leader.term) if leader is not None else (0, 0)
        other_replicas = leaders.replicas(self._group)
        # If this node has the only replica, try it even if it does not lead, so that the client gets its error.
        step = self._search.next(leader_node, other_replicas or [forwarder.node_id])
        local_allowed = forwarder.replicas.leads(self._group) or not other_replicas
        if isinstance(step, TryNode) and (step.node != forwarder.node_id or local_allowed):
            self._target = step.node
            self._term = term if step.node == leader_node else 0
            return True
        # Either all candidates were tried, or the step names this node, which is skipped without a delay.
        backoff_ms = step.backoff_ms if isinstance(step, Wait) else 0
        # Set the alarm first. A rejection below may run a callback that publishes, which must see the backoff.
        self.scheduler.alarm(now_ns + backoff_ms * NS_PER_MS, self, None)
        self._expire_search(now_ns)
        if not self._waiting:
            self.scheduler.cancel_alarm(self)
            self._search = None
        return False

    def _expire_search(self, now_ns: int) -> None:
        """Reject publishes whose leader search has timed out, or all publishes if the partition is deleted."""
        deleted = self._forwarder.is_deleted(self._group)
        for pending in self._each_waiting():
            started_ns = max(pending.arrived_ns, self._search_started_ns, pending.stalled_ns)
            if deleted:
                error: PlaitError = NotFound(f"{self._partition_name} was deleted; nothing was stored")
            elif now_ns - started_ns >= SEARCH_MS * NS_PER_MS:
                error = search_timeout_error(no_leader_error(), self._group, self._forwarder.leaders.outages)
            else:
                continue
            may_wait = now_ns - pending.arrived_ns < pending.stall_ms * NS_PER_MS and not deleted
            if pending.maybe_stored and pending.on_stall is not None and may_wait:
                pending.stalled_ns = now_ns
                pending.on_stall(error)
                continue
            self._remove(pending)
            # A sender with `on_stall` wants a definite result. A deletion is one: it removed any stored copy too.
            reports_deletion = deleted and pending.on_stall is not None
            if pending.maybe_stored and not reports_deletion:
                error = unknown_outcome_error(self._partition_name)
            pending.promise.reject(error)

    def _remove(self, pending: PendingPublish) -> None:
        assert pending.attempt is None, "a publish in flight must wait for its result"
        del self._pending[pending.number]
        self._waiting.pop(pending.number, None)
        if not self._pending:  # free the memory, which a dict keeps when its items are deleted
            self._pending.clear()
            self._waiting.clear()
        pending.after = None  # a long burst must not stay in memory as one chain


class PublishForwarder:
    """Owns this node's publish queues (one per partition) and flow-control windows (one per peer)."""

    def __init__(
        self,
        scheduler: ActorScheduler,
        leaders: LeaderCache,
        replicas: Replicas,
        is_deleted: Callable[[int], bool],
        peers: Peers,
        incarnation: int,
        pressure: NodePressure,
    ) -> None:
        """`incarnation` identifies this run of the node for deduplication (node/state/forward_dedup.py)."""
        self.scheduler = scheduler
        self.leaders = leaders
        self.replicas = replicas
        self.is_deleted = is_deleted
        self.peers = peers
        self.incarnation = incarnation
        self.pressure = pressure
        self.node_id = leaders.node_id
        self.now_ns = scheduler.clock.monotonic_ns
        self._queues: dict[int, PublishQueue] = {}
        self._windows: dict[int, PeerWindow] = {}

    def publish(
        self,
        group: int,
        name: str,
        batch: Buffer,
        header: BatchHeader,
        client: str,
        wait_ms: int = PUBLISH_WAIT_MS,
    ) -> Promise[Published]:
        """Send a batch to its partition's leader. `name` identifies the partition in error messages."""
        pending = PendingPublish(batch, len(batch), header, client, self.now_ns(), wait_ms)
        self.send(group, name, pending)
        return pending.promise

    def send(self, group: int, name: str, pending: PendingPublish) -> None:
        queue = self._queues.get(group)
        if queue is None:
            if self.is_deleted(group):  # deleted while the batch was being validated
                pending.promise.reject(NotFound(f"{name} was deleted; the batch was not stored"))
                return
            queue = PublishQueue(self, group, name)
            self._queues[group] = queue
        queue.enqueue(pending)

    @cached_property
    def pipelining(self) -> Pipelining:
        return Pipelining(self.peers.environment)

    def is_busy(self, group: int) -> bool:
        """Return whether a publish to the partition is queued or awaiting a response."""
        return bool(self._queues.get(group))

    def client_gone(self, client: str) -> None:
        """Abandon all pending publishes of a disconnected client."""
        for queue in self._queues.values():
            if len(queue):
                queue.client_gone(client)

    def forget(self, group: int) -> None:
        """Close the publish queue of a deleted partition."""
        queue = self._queues.pop(group, None)
        if queue is not None:
            queue.close()

    def window(self, node: int) -> PeerWindow:
        window = self._windows.get(node)
        if window is None:
            window = PeerWindow()
            self._windows[node] = window
        return window

    @property
    def is_short_of_memory(self) -> bool:
        """Whether this node has reached its memory limit, and so refuses to forward publishes to other nodes."""
        return self.pressure.memory_percent >= 100

    @property
    def in_flight(self) -> int:
        """The number of publishes that are queued or awaiting a response."""
        return sum(len(queue) for queue in self._queues.values())

    def remote_client_id(self, client: str) -> str:
        """Return the id by which remote leaders know a client of this node."""
        start_count = self.incarnation & 0xFFFFFFFF  # the high bits are the node's id
        return remote_client_id(self.node_id, start_count, client)


def can_resend(error: PlaitError) -> bool:
    """Return whether a publish was certainly not stored, and may be if it is sent again."""
    return error.retriable and not error.unknown


def retry_delay_ns(error: PlaitError) -> int:
    return min(max(round(error.retry_after_s * 1_000), RESEND_MS_MIN), RESEND_MS_MAX) * NS_PER_MS


def unknown_outcome_error(partition_name: str) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"{partition_name} lost its leader while the batch was in flight, and no new leader "
        "was found: the batch may or may not be stored; an idempotent producer can safely resend it"
    )


def disconnected_error() -> Closed:
    return Closed("the client disconnected; its publish may or may not be stored")


def _complete_attempt(
    window: PeerWindow, size_bytes: int, attempt: Promise[Published], done: Promise[ReceivedResponse]
) -> None:
    window.completed(size_bytes)
    if done.error is not None:
        attempt.reject(done.error)
    else:
        head, _ = done.result()
        attempt.resolve(Published(*head))  # a PublishStored has the same leading fields
