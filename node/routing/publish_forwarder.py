"""Forward publishes to the partition leader, local or remote, through one ordered queue per partition.

When the leader changes, the queue waits for all in-flight attempts to finish and then resends the unacknowledged
publishes in order. A publish keeps its partition and request number across retries, so the leader can deduplicate
it (node/state/forward_dedup.py). Even a non-idempotent producer therefore sees a failover only as a delay.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from cluster.admission.limits import NodePressure
from cluster.placement.leader_lookup import SEARCH_MS, Ask, Rest, Search
from node.groups.leader_cache import Leaders
from node.partition.mailbox import ClientGone
from node.partition.publish import PUBLISH_WAIT_MS, Publish, Published
from node.replicas import Replicas
from node.routing.rpc_client import nobody, passes, told
from node.routing.rpc_server import CHANNEL, CLIENT_GONE, END_STREAM, PUBLISH, client_of
from node.state.forward_dedup import ORIGIN_WINDOW
from plait.wire.batch import BatchHeader
from plait.wire.errors import Closed, NotFound, NotLeader, OutcomeUnknown, Overloaded, PlaitError, StorageDamaged
from replication.peers.channels import Heard
from replication.peers.peers import Peers
from replication.runtime.actor import Actor, Host, Promise, rejected
from replication.runtime.environment import Buffer

PUBLISH_MS = PUBLISH_WAIT_MS + SEARCH_MS
"""How long a forwarded publish may wait for a response before its outcome counts as unknown."""
LANE_PUBLISHES_MAX = 8_192
"""Maximum queued and in-flight publishes per partition. Further publishes are rejected."""
LANE_BYTES_UNDER_WAY = 4 << 20
"""Maximum bytes in flight to a remote leader per partition. A larger publish is sent alone."""
LINK_PUBLISHES = 3_072
"""Maximum publishes in flight to one peer. This is below the link's limit, to leave capacity for other RPCs."""
LINK_BYTES = 48 << 20
"""Maximum publish bytes in flight to one peer. A larger publish is sent alone."""
LANE_LOOK_MS = 250
"""Interval between timeout checks of queued publishes."""
LANE_RETRY_MS = 100
"""Retry delay suggested to the client when a publish queue is full."""
MEMORY_RETRY_MS = 500
"""Retry delay suggested to the client when this node is low on memory."""
CLIENT_GONE_MS = 5_000
"""Timeout of CLIENT_GONE and END_STREAM requests. If one is lost, the waiting publishes time out instead."""
NS_PER_MS = 1_000_000


@dataclass(slots=True, eq=False)
class Parcel:
    """A publish that has not been acknowledged or rejected yet."""

    batch: Buffer
    header: BatchHeader
    client: str
    arrived_ns: int
    wait_ms: int = PUBLISH_WAIT_MS
    """Maximum wait for admission, counted from arrival."""
    promise: Promise[Published] = field(default_factory=Promise)
    number: int = 0
    attempt: Promise[Published] | None = None
    """The attempt in flight, if any."""
    doubtful: bool = False
    """Whether an earlier attempt ended with an unknown outcome."""

    @property
    def size_bytes(self) -> int:
        return len(self.batch)

    def wait_left_ms(self, now_ns: int) -> int:
        """Return how much longer the publish may wait for admission."""
        return max(self.wait_ms - (now_ns - self.arrived_ns) // NS_PER_MS, 0)


class Attempt(Promise[Published]):
    """The result of one send attempt. It counts as abandoned when the client's promise is abandoned."""

    __slots__ = ("_parcel",)

    def __init__(self, parcel: Parcel) -> None:
        self._parcel = parcel
        super().__init__()

    @property
    def abandoned(self) -> bool:
        """Whether the client has stopped waiting."""
        return self._parcel.promise.abandoned

    @abandoned.setter
    def abandoned(self, value: bool) -> None:
        """Ignore the assignment, because only the client can abandon a publish."""


class Window:
    """Flow-control window for publishes to one peer, granted to publish queues in FIFO order."""

    __slots__ = ("_line", "_publishes", "_size_bytes")

    def __init__(self) -> None:
        self._publishes = 0
        self._size_bytes = 0
        self._line: dict[Lane, None] = {}

    def has_room(self, lane: Lane, size_bytes: int) -> bool:
        """Return whether `queue` may send `size_bytes` now. If not, register the queue to be woken later."""
        fits = not self._publishes or self._size_bytes + size_bytes <= LINK_BYTES
        if fits and self._publishes < LINK_PUBLISHES and next(iter(self._line), lane) is lane:
            self._line.pop(lane, None)
            return True
        self._line[lane] = None
        return False

    def leave(self, lane: Lane) -> None:
        """Remove a queue from the waiters."""
        self._line.pop(lane, None)
        self._call()

    def sent(self, size_bytes: int) -> None:
        """Count a publish as in flight."""
        self._publishes += 1
        self._size_bytes += size_bytes
        self._call()

    def ended(self, size_bytes: int) -> None:
        """Release the capacity of a completed publish."""
        self._publishes -= 1
        self._size_bytes -= size_bytes
        self._call()

    def _call(self) -> None:
        """Wake the first waiting queue. The queue stays first until it gets capacity or leaves."""
        if self._line:
            next(iter(self._line)).post(None, always=True)


class Lane(Actor):
    """Sends this node's publishes to one partition in order, and resends them after a leader change."""

    def __init__(self, lanes: Lanes, group: int, name: str) -> None:
        super().__init__(lanes.host, f"lane/{name}")
        self._lanes = lanes
        self._group = group
        self._partition_name = name
        self._number = 0
        self._parcels: OrderedDict[int, Parcel] = OrderedDict()  # queued or in flight, by number
        self._waiting: OrderedDict[int, Parcel] = OrderedDict()  # queued only
        self._under_way_bytes = 0
        self._target = 0
        """The node that all in-flight publishes were sent to, or 0 if none is chosen."""
        self._term = 0
        """The target's last known Raft term."""
        self._stream = 0
        self._place = 0
        self._turning_back = False
        """Set after a transient failure. Sending stops until all in-flight attempts have finished."""
        self._in_line: Window | None = None
        """The peer window in which this queue waits for capacity."""
        self._search: Search | None = None
        self._seeking_ns = 0

    def __len__(self) -> int:
        return len(self._parcels)

    def offer(self, parcel: Parcel) -> None:
        """Queue a publish, or reject its promise if the partition is deleted or this node is overloaded."""
        if self.stopped:
            parcel.promise.reject(NotFound(f"{self._partition_name} was deleted; nothing was stored"))
        elif len(self._parcels) >= LANE_PUBLISHES_MAX:
            parcel.promise.reject(self._full())
        elif self._lanes.is_short_of_memory and not self._lanes.replicas.leads(self._group):
            parcel.promise.reject(
                Overloaded(
                    "this node is short of memory and cannot forward to the leader of "
                    f"{self._partition_name}; the batch was not stored; try again or use another node",
                    reason="memory",
                    retry_after_ms=MEMORY_RETRY_MS,
                )
            )
        else:
            self._number += 1
            parcel.number = self._number
            self._parcels[parcel.number] = self._waiting[parcel.number] = parcel
            self._pump()

    def client_gone(self, client: str) -> None:
        """Abandon a disconnected client's publishes.

        The client may resend them through another node, so a retry from here could arrive after its newer
        publishes.
        """
        mine = [parcel for parcel in self._parcels.values() if parcel.client == client]
        for parcel in mine:
            parcel.promise.abandon()
            if parcel.attempt is None:
                self._end(parcel)
                parcel.promise.reject(_left())
        if not any(parcel.attempt is not None for parcel in mine):
            return
        if self._target == self._lanes.node_id:
            partition = self._lanes.replicas.partition_of(self._group)
            if partition is not None:
                partition.post(ClientGone(client), always=True)
        else:
            head = [CLIENT_GONE, self._group, self._lanes.owner(client)]
            self._lanes.peers.ask(self._target, CHANNEL, head, timeout_ms=CLIENT_GONE_MS)

    def handle(self, messages: list[Any]) -> None:
        """Expire overdue publishes and resume sending, after a timer or a wake-up from the peer window."""
        window, self._in_line = self._in_line, None
        if self._target:
            self._refuse_late()
        self._pump()
        if window is not None and self._in_line is not window:
            window.leave(self)

    def close(self) -> None:
        """Reject all pending publishes because the partition is deleted or the node is shutting down."""
        self.stop()
        if self._in_line is not None:
            self._in_line.leave(self)
        for parcel in list(self._parcels.values()):
            parcel.attempt = None
            self._end(parcel)
            parcel.promise.reject(NotFound(f"{self._partition_name} was deleted; nothing was stored"))

    # Sending

    def _pump(self) -> None:
        """Send queued publishes in order while there is capacity."""
        if self._turning_back or self.stopped:
            return
        if self._waiting and not self._target and not self._choose():
            return
        while self._waiting and self._target and not self._turning_back:
            parcel = next(iter(self._waiting.values()))
            if not self._has_room(parcel):
                if self.alarm_ns is None:
                    self.host.alarm(self._lanes.now_ns() + LANE_LOOK_MS * NS_PER_MS, self, None)
                return
            del self._waiting[parcel.number]
            self._send(parcel)

    def _has_room(self, parcel: Parcel) -> bool:
        if parcel.number - next(iter(self._parcels)) >= ORIGIN_WINDOW:
            return False
        if self._target == self._lanes.node_id:
            return self._is_in_term()
        if self._under_way_bytes and self._under_way_bytes + parcel.size_bytes > LANE_BYTES_UNDER_WAY:
            return False
        window = self._lanes.window(self._target)
        if self._in_line not in (None, window):
            self._in_line.leave(self)
        self._in_line = None if window.has_room(self, parcel.size_bytes) else window
        return self._in_line is None

    def _is_in_term(self) -> bool:
        """Return whether all in-flight publishes to the local leader were sent in the current term.

        A publish from an older term will be rejected, but possibly only after validation in a worker thread. No
        later publish may overtake it before then.
        """
        group = self._lanes.replicas.group(self._group)
        term = group.term if group is not None else 0
        if not self._under_way:
            self._term = term
        return self._term == term

    def _send(self, parcel: Parcel) -> None:
        attempt = Attempt(parcel)
        parcel.attempt = attempt
        self._under_way_bytes += parcel.size_bytes
        lanes, incarnation, now_ns = self._lanes, self._lanes.incarnation, self._lanes.now_ns()
        attempt.then(partial(self._answered, parcel))
        if self._target == lanes.node_id:
            origin = (incarnation, parcel.number)
            publish = Publish(
                parcel.batch, parcel.header, parcel.client, origin, attempt, wait_ms=parcel.wait_left_ms(now_ns)
            )
            lanes.replicas.store(self._group, publish)
            return
        if self._under_way == 1:  # start a new stream whenever nothing else is in flight
            self._stream, self._place = self._stream + 1, 0
        place, self._place = self._place, self._place + 1
        head = [PUBLISH, self._group, self._term, incarnation, parcel.number, self._stream, place, parcel.client]
        head.append(parcel.wait_left_ms(now_ns))
        left_ms = PUBLISH_MS - (now_ns - parcel.arrived_ns) // NS_PER_MS
        window = lanes.window(self._target)
        window.sent(parcel.size_bytes)
        asked = lanes.peers.ask(self._target, CHANNEL, head, [parcel.batch], max(left_ms, SEARCH_MS))
        asked.then(lambda _: window.ended(parcel.size_bytes))
        asked.then(partial(_read, attempt))

    def _answered(self, parcel: Parcel, attempt: Promise[Published]) -> None:
        if parcel.attempt is not attempt:
            return
        parcel.attempt = None
        self._under_way_bytes -= parcel.size_bytes
        error = attempt.error
        if error is None:
            self._search = None
            self._end(parcel)
            parcel.promise.resolve(attempt.result())
        elif not passes(error):
            self._search = None
            self._end(parcel)
            # A replica with a failed disk cannot tell whether an earlier attempt was stored.
            knows = not isinstance(error, StorageDamaged)
            parcel.promise.reject(error if knows or not parcel.doubtful else self._lost())
        else:
            assert isinstance(error, PlaitError), "only a PlaitError can be transient"
            self._came_back(parcel, error)
        if self._turning_back and not self._under_way:
            self._turn_back()
        self._pump()

    @property
    def _under_way(self) -> int:
        return len(self._parcels) - len(self._waiting)

    def _refuse_late(self) -> None:
        """Reject queued publishes whose admission wait has expired, unless they may already be stored."""
        now_ns = self._lanes.now_ns()
        late = [each for each in self._waiting.values() if not each.doubtful and not each.wait_left_ms(now_ns)]
        for parcel in late:
            self._end(parcel)
            parcel.promise.reject(self._full())

    def _full(self) -> Overloaded:
        return Overloaded(
            f"too many publishes to {self._partition_name} wait on this node; the batch was not stored; try again",
            reason="lane",
            retry_after_ms=LANE_RETRY_MS,
        )

    # Leader changes

    def _came_back(self, parcel: Parcel, error: PlaitError) -> None:
        """Requeue a publish after a transient failure. It is resent once all other attempts have finished."""
        parcel.doubtful |= error.unknown
        if parcel.promise.abandoned:
            self._end(parcel)
            parcel.promise.reject(_left())
        else:
            self._waiting[parcel.number] = parcel
        target = self._target
        if not self._turning_back:
            self._turning_back = True
            self._end_stream()
            if target != self._lanes.node_id and not isinstance(error, Overloaded):
                self._lanes.leaders.failed(self._group, target)
        if isinstance(error, NotLeader) and target != self._lanes.node_id:
            self._lanes.leaders.refused(self._group, target, error)

    def _end_stream(self) -> None:
        """Ask the leader to reject the rest of the stream, which may be waiting for a publish that was lost."""
        if self._under_way and self._target != self._lanes.node_id:
            head = [END_STREAM, self._group, self._lanes.incarnation, self._stream + 1]
            self._lanes.peers.ask(self._target, CHANNEL, head, timeout_ms=CLIENT_GONE_MS)
            self._stream += 1

    def _turn_back(self) -> None:
        """Reset the target and restore the publish order, now that nothing is in flight."""
        self._turning_back = False
        self.host.call_off(self)
        known = self._lanes.leaders.leader(self._group)
        # A local rejection, as during a leadership transfer, is never caused by a stale term.
        elsewhere = self._target != self._lanes.node_id
        newer = known is not None and known.node_id == self._target and known.term > self._term
        if elsewhere and newer and self._search is not None:
            self._search.retract(self._target)
        self._target = 0
        self._waiting = OrderedDict(sorted(self._waiting.items()))

    def _choose(self) -> bool:
        """Choose the next node to send to. Return False if there is no candidate yet."""
        lanes, leaders = self._lanes, self._lanes.leaders
        now_ns = lanes.now_ns()
        if self._search is None:
            self._search, self._seeking_ns = Search(), now_ns
        elif self.alarm_ns is not None:
            return False  # backing off
        if lanes.replicas.leads(self._group):
            known, term = lanes.node_id, 0
        else:
            leader = leaders.leader(self._group)
            known, term = (leader.node_id, leader.term) if leader is not None else (0, 0)
        others = leaders.replicas(self._group)
        step = self._search.next(known, others or [lanes.node_id])  # a sole replica can report its own failure
        here = lanes.replicas.leads(self._group) or not others
        if isinstance(step, Ask) and (step.node != lanes.node_id or here):
            self._target, self._term = step.node, term if step.node == known else 0
            return True
        self._give_up(now_ns)
        if self._waiting:
            rest_ms = step.rest_ms if isinstance(step, Rest) else 0
            self.host.alarm(now_ns + rest_ms * NS_PER_MS, self, None)
        else:
            self._search = None
        return False

    def _give_up(self, now_ns: int) -> None:
        """Reject publishes whose leader search has timed out, or all publishes if the partition is deleted."""
        deleted = self._lanes.is_deleted(self._group)
        for parcel in list(self._waiting.values()):
            began_ns = max(parcel.arrived_ns, self._seeking_ns)
            if deleted:
                error: PlaitError = NotFound(f"{self._partition_name} was deleted; nothing was stored")
            elif now_ns - began_ns >= SEARCH_MS * NS_PER_MS:
                error = told(nobody(self._group))
            else:
                continue
            self._end(parcel)
            parcel.promise.reject(self._lost() if parcel.doubtful else error)

    def _lost(self) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"{self._partition_name} lost its leader while the batch was in flight, and no new leader "
            "was found: the batch may or may not be stored; an idempotent producer can safely resend it"
        )

    def _end(self, parcel: Parcel) -> None:
        del self._parcels[parcel.number]
        self._waiting.pop(parcel.number, None)


class Lanes:
    """Owns this node's publish queues (one per partition) and flow-control windows (one per peer)."""

    def __init__(
        self,
        host: Host,
        leaders: Leaders,
        replicas: Replicas,
        is_deleted: Callable[[int], bool],
        peers: Peers,
        incarnation: int,
        pressure: NodePressure,
    ) -> None:
        """`incarnation` identifies this run of the node for deduplication (node/state/forward_dedup.py)."""
        self.host = host
        self.leaders = leaders
        self.replicas = replicas
        self.is_deleted = is_deleted
        self.peers = peers
        self.incarnation = incarnation
        self._pressure = pressure
        self.node_id = leaders.node_id
        self._lanes: dict[int, Lane] = {}
        self._windows: dict[int, Window] = {}

    def offer(
        self,
        group: int,
        name: str,
        batch: Buffer,
        header: BatchHeader,
        client: str,
        wait_ms: int = PUBLISH_WAIT_MS,
    ) -> Promise[Published]:
        """Send a batch to its partition's leader. `name` identifies the partition in error messages."""
        lane = self._lanes.get(group)
        if lane is None:
            if self.is_deleted(group):  # deleted while the batch was being validated
                return rejected(NotFound(f"{name} was deleted; the batch was not stored"))
            lane = self._lanes[group] = Lane(self, group, name)
        parcel = Parcel(batch, header, client, self.now_ns(), wait_ms)
        lane.offer(parcel)
        return parcel.promise

    def client_gone(self, client: str) -> None:
        """Abandon all pending publishes of a disconnected client."""
        for lane in self._lanes.values():
            if len(lane):
                lane.client_gone(client)

    def forget(self, group: int) -> None:
        """Close the publish queue of a deleted partition."""
        lane = self._lanes.pop(group, None)
        if lane is not None:
            lane.close()

    def window(self, node: int) -> Window:
        """Return the flow-control window for a peer."""
        window = self._windows.get(node)
        if window is None:
            window = self._windows[node] = Window()
        return window

    @property
    def is_short_of_memory(self) -> bool:
        """Whether memory pressure stops forwarding. Publishes to local leaders are left to admission control."""
        return self._pressure.memory_percent >= 100

    @property
    def under_way(self) -> int:
        """The number of publishes that are queued or awaiting a response."""
        return sum(len(lane) for lane in self._lanes.values())

    def owner(self, client: str) -> str:
        """Return the id by which remote leaders know a client of this node."""
        return client_of(self.node_id, self.incarnation & 0xFFFFFFFF, client)

    def now_ns(self) -> int:
        """Return the monotonic time."""
        return self.host.clock.monotonic_ns()


def _left() -> Closed:
    return Closed("the client disconnected; its publish may or may not be stored")


def _read(attempt: Promise[Published], done: Promise[Heard]) -> None:
    if done.error is not None:
        attempt.reject(done.error)
    else:
        attempt.resolve(Published(*done.result()[0]))
