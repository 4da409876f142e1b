"""The link to one peer: its connections, send queues and failure detection.

The control connection carries Raft messages and heartbeats, and the bulk connection carries RPCs. Both are
bidirectional and either node may dial them. A newly confirmed connection replaces the old one, whose frames are
then ignored. This is safe because a node dials only after abandoning its previous connection.

A peer is down if its control connection is silent for `silence_ms` or its address refuses connections. A restarted
peer is reported down, then up. A broken connection alone only causes a reconnect: queued Raft messages are kept,
and groups that recently sent appends are notified that those may be lost.

If some host of the cluster runs several nodes (shards), `hosts.is_on` is true, and an idle link can be *quiet*: it
has no heartbeats, and silence means nothing. Heartbeats resume with a Raft message, a request that gets no prompt
response, a broken connection, or a *doubt*, which is a report that the peer may be down (host_watch.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, Protocol

import structlog

from plait.wire.errors import BadRequest, Unavailable
from replication.peers.channels import Channels, ReceivedResponse, Response
from replication.peers.codec import decode_messages, encode_message
from replication.peers.connection import Connection
from replication.peers.counters import Counters
from replication.peers.dialer import Dialer, DialerOwner
from replication.peers.heartbeats import HeartbeatState, NodeHeartbeat, QuiescedGroups, read_heartbeat
from replication.peers.host_watch import HostWatch
from replication.peers.incarnations import Incarnation
from replication.peers.protocol import (
    BULK,
    BULK_FRAME,
    CONTROL,
    CONTROL_FRAME,
    GOODBYE_FRAME,
    KINDS,
    NODE_REMOVED,
    Identity,
    Refusal,
    check_incarnation,
    seal,
    unseal,
)
from replication.peers.send_queue import SendQueue
from replication.peers.settings import PeerSettings
from replication.raft.messages import Append, Message
from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.environment import NS_PER_MS, Buffer
from replication.runtime.promise import Promise, rejected

_logger = structlog.get_logger("plait.peers")

RECENT_SENDER_HEARTBEATS = 10
"""A Raft group is told of a broken connection for at least this many heartbeats after it last sent entries."""
PROMPT_HEARTBEATS = 3
"""How many heartbeats must arrive to show that the link is not slow (see `is_slow`).

A Raft follower uses this to tell a silent leader from one whose messages are only delayed.
"""


class LinkOwner(DialerOwner, Protocol):
    """The part of `Peers` that a link and its dialers use."""

    counters: Counters
    hosts: HostWatch

    def check_start(self, identity: Identity) -> None:
        """Raise Refusal if this process of the peer may not connect."""

    def on_connected(self, node: int, incarnation: Incarnation) -> None:
        """Record that the node has connected, and which of its startups it is running."""

    def node_changed(self, node: int, up: bool) -> None:
        """Report that a node came up or went down."""

    def deliver(self, node: int, group: int, message: Message) -> None:
        """Pass a received Raft message to its group."""

    def unreachable(self, node: int, groups: Sequence[int]) -> None:
        """Notify groups that their messages to the node may have been lost."""

    def wake(self, node: int, groups: Sequence[int]) -> None:
        """Resume heartbeats and timers in these Raft groups. The two nodes disagree on whether they are idle."""

    def handle_request(self, node: int, channel: str, head: list[Any], payload: memoryview) -> Promise[Response]:
        """Dispatch an incoming request to its channel's handler."""


class PeerLink(Actor):
    """Actor that owns all communication with one peer."""

    __slots__ = (
        "_alarm_due_ns",
        "_bulk_heartbeat_due_ns",
        "_busy_until_ns",
        "_channels",
        "_clock",
        "_current_senders",
        "_has_sent_messages",
        "_heard_ns",
        "_heartbeat_due_ns",
        "_heartbeats",
        "_heartbeats_received_ns",
        "_heartbeats_to_send",
        "_heartbeats_until_rotation",
        "_hung_up_ns",
        "_interrupted_ns",
        "_owner",
        "_paused_ns",
        "_peer_process",
        "_peer_wants_heartbeats",
        "_previous_senders",
        "_quiesced",
        "_send_queue",
        "_settings",
        "_unanswered_since_ns",
        "_unreachable",
        "_wants_heartbeats",
        "_watched_until_ns",
        "address",
        "bulk_connections",
        "connections",
        "dialers",
        "has_exited",
        "is_quiet",
        "node",
        "up",
    )

    def __init__(
        self, scheduler: ActorScheduler, node: int, owner: LinkOwner, led: QuiescedGroups, followed: QuiescedGroups
    ) -> None:
        """`led` has the quiesced groups that this node leads and the peer follows, and `followed` the reverse."""
        super().__init__(scheduler, f"peer/{node}")
        self.node = node
        self.up = False
        self.has_exited = False
        """Whether the peer's process is known to have ended: its address refuses connections, or is gone."""
        self.address: tuple[str, int] | None = None
        self.connections: dict[str, Connection | None] = dict.fromkeys(KINDS)
        self.bulk_connections = 0
        """How many bulk connections either node has opened so far. Requests keep their order only within one."""
        self._owner = owner
        self._settings = owner.settings
        self._clock = owner.environment.clock
        self._quiesced = led, followed
        self._heartbeats = HeartbeatState(led, followed, self._settings.mismatch_beats)
        self._send_queue = SendQueue(self._settings)
        self._channels = Channels(node, self._settings, self._serve, owner.environment.turn.on_large_input)
        self.dialers = {kind: Dialer(self, kind, owner) for kind in KINDS}
        self._heard_ns = 0  # last receive time of the previous control connection
        # When the peer closed the control connection. Reset to None once its address answers again.
        self._hung_up_ns: int | None = None
        self._interrupted_ns = 0  # when the control connection was last replaced
        self._paused_ns = 0  # when this process last resumed from a stall long enough to seem down
        self._busy_until_ns = 0  # the peer has announced that it may be silent until then
        # When the last few heartbeats arrived, oldest first.
        self._heartbeats_received_ns = deque([0] * PROMPT_HEARTBEATS, maxlen=PROMPT_HEARTBEATS)
        self._peer_process: tuple[Incarnation, int] | None = None  # (incarnation, process) that last connected
        self._heartbeat_due_ns = 0
        self._bulk_heartbeat_due_ns = 0
        self._heartbeats_to_send = dict.fromkeys(KINDS, False)
        # When the last alarm was due, or 0 if none was set. The actor's `alarm_ns` is cleared when the alarm
        # fires, but this is kept, to measure how late it fired.
        self._alarm_due_ns = 0
        self._unreachable: dict[int, None] = {}  # groups to be told that the full queue dropped their messages
        # Groups that sent appends in the current period of RECENT_SENDER_HEARTBEATS, and in the previous one.
        self._current_senders: dict[int, None] = {}
        self._previous_senders: dict[int, None] = {}
        self._heartbeats_until_rotation = RECENT_SENDER_HEARTBEATS
        self.is_quiet = False
        self._wants_heartbeats = True  # as last told to the peer
        self._peer_wants_heartbeats = True
        self._watched_until_ns = 0  # the link is not quiet before a heartbeat has arrived after this time
        self._has_sent_messages = False  # since the last heartbeat
        self._unanswered_since_ns = 0  # time of the first request since a bulk frame last arrived, or 0

    # sending

    def send(self, group: int, message: Message) -> None:
        """Queue a Raft message without blocking. It is dropped if the peer is down or the queue is full."""
        if not self.up:
            self._owner.counters.dropped_down += 1
        elif self._send_queue.post(group, message):
            if self.is_quiet:
                self.watch()
            connection = self.connections[CONTROL]
            if connection is not None:
                connection.notify()
        else:
            self._owner.counters.dropped_full += 1
            if not self._unreachable:
                self.post(None)  # wakes `handle`, which notifies the groups
            self._unreachable[group] = None

    def can_call(self) -> bool:
        return self.connections[BULK] is not None

    def call(
        self, channel: str, head: list[Any], payload: Sequence[Buffer], timeout_ms: int
    ) -> Promise[ReceivedResponse]:
        """Send a request on the bulk connection. See `Peers.call` for the errors."""
        connection = self.connections[BULK]
        if connection is None:
            return rejected(Unavailable(f"node {self.node} is not connected; nothing was done; try again"))
        now_ns = self._clock.monotonic_ns()
        deadline_ns = now_ns + timeout_ms * NS_PER_MS
        promise = self._channels.call(channel, head, payload, deadline_ns)
        if not promise.done:
            connection.notify()
            promise.when_abandoned(self._notify_bulk)
            if not self._unanswered_since_ns:
                self._unanswered_since_ns = now_ns
            if self.is_quiet:
                deadline_ns = min(deadline_ns, self._response_due_ns())
            # The alarm ends the request at its timeout, and ends a quiet period if the response is late.
            if self.alarm_ns is None or deadline_ns < self.alarm_ns:
                self._set_alarm()
        return promise

    def _notify_bulk(self) -> None:
        """Wake the task that writes to the RPC connection, to send a response or cancellation."""
        connection = self.connections[BULK]
        if connection is not None:
            connection.notify()

    # connections

    def use_settings(self, settings: PeerSettings) -> None:
        self._settings = settings
        for connection in self.connections.values():
            if connection is not None:
                connection.stall_s = settings.stall_ms / 1_000

    def has_connection(self, kind: str) -> bool:
        return self.connections[kind] is not None

    def is_slow(self, since_ns: int) -> bool:
        """Return whether the peer is connected, but fewer than PROMPT_HEARTBEATS have arrived after `since_ns`.

        Heartbeats share a connection with Raft messages, so a backlog or a stall on either node delays both alike.
        The call also keeps heartbeats running for a while, because a quiet link would be taken for a slow one.
        """
        self.watch(self._settings.silence_ms)
        oldest_heartbeat_ns = self._heartbeats_received_ns[0]  # of the last PROMPT_HEARTBEATS
        return self.connections[CONTROL] is not None and oldest_heartbeat_ns <= since_ns

    def expect_silence(self) -> None:
        """Tolerate silence for `busy_ms`, because the peer has announced that it is busy."""
        self._busy_until_ns = self._clock.monotonic_ns() + self._settings.busy_ms * NS_PER_MS

    def interrupted_ns(self) -> int:
        """Return the last time at which the peer may have taken this node to be down."""
        if self.connections[CONTROL] is None:
            return self._clock.monotonic_ns()
        return max(self._interrupted_ns, self.paused_ns())

    def paused_ns(self) -> int:
        """Return when this process last missed enough heartbeats to seem down."""
        now_ns = self._clock.monotonic_ns()
        return now_ns if self._was_paused(now_ns) else self._paused_ns

    def _was_paused(self, now_ns: int) -> bool:
        """Return whether this link's alarm is so overdue that the peer's silence limit may have passed."""
        settings = self._settings
        if self._alarm_due_ns <= 0:  # no alarm was set
            return False
        late_ns = now_ns - self._alarm_due_ns
        # The last heartbeat may have been sent one interval before the alarm was due.
        return late_ns >= (settings.silence_ms - settings.beat_ms) * NS_PER_MS

    def adopt(self, connection: Connection, identity: Identity, process: int) -> None:
        """Replace the control or bulk connection. Raises Refusal for a removed peer or rolled-back disk.

        `process` is a random id of the peer's process. It reveals a restart even if the incarnation is unchanged.
        """
        if self.stopped:
            raise Refusal(NODE_REMOVED, f"node {self.node} was removed from this cluster")
        check_incarnation(identity, self._owner.last_incarnation(self.node))
        self._owner.check_start(identity)
        if self._peer_process is not None and self._peer_process != (identity.incarnation, process):
            self.mark_down("restarted")
        self._peer_process = identity.incarnation, process
        self._owner.on_connected(self.node, identity.incarnation)
        kind = connection.kind
        self._drop(kind)
        self.connections[kind] = connection
        now_ns = self._clock.monotonic_ns()
        connection.received_ns = now_ns
        if kind == CONTROL:
            self._heartbeats = HeartbeatState(*self._quiesced, self._settings.mismatch_beats)
            self._heartbeat_due_ns = now_ns
            self._interrupted_ns = now_ns
            self._wants_heartbeats = True
            self._peer_wants_heartbeats = True
            if not self.up:
                self.up = True
                self.has_exited = False
                _logger.info("node is up", node=self.node, life=identity.incarnation.number)
                self._owner.node_changed(self.node, True)
        else:
            self._bulk_heartbeat_due_ns = now_ns
            self.bulk_connections += 1
        self._set_alarm()

    async def run(self, connection: Connection) -> None:
        began_ns = self._clock.monotonic_ns()
        await connection.run(self)
        was_long_lived = self._clock.monotonic_ns() - began_ns >= self._settings.silence_ms * NS_PER_MS
        self.dialers[connection.kind].on_closed(was_long_lived)
        if self.connections[connection.kind] is connection:
            self._drop(connection.kind)

    def bytes_now(self) -> tuple[int, int]:
        """Return the bytes (sent, received) on the open connections."""
        active = [connection for connection in self.connections.values() if connection is not None]
        sent = sum(connection.bytes_sent for connection in active)
        received = sum(connection.bytes_received for connection in active)
        return sent, received

    def _drop(self, kind: str) -> None:
        """Close the connection of this kind and report that its in-flight messages may be lost."""
        connection = self.connections[kind]
        if connection is None:
            return
        self.watch()
        self.connections[kind] = None
        counters = self._owner.counters
        counters.connections_lost += 1
        counters.bytes_sent += connection.bytes_sent
        counters.bytes_received += connection.bytes_received
        connection.close()
        if kind == BULK:
            self._unanswered_since_ns = 0
            self._channels.reset()
        else:
            self._heard_ns = connection.received_ns
            self._hung_up_ns = self._clock.monotonic_ns() if connection.was_closed_by_peer else None
            self._notify_recent_senders()
        self.dialers[kind].wake()

    def _notify_recent_senders(self) -> None:
        groups = sorted(self._previous_senders | self._current_senders)
        self._previous_senders = {}
        self._current_senders = {}
        if groups:
            self._owner.unreachable(self.node, groups)

    def mark_down(self, reason: str) -> None:
        """Mark the peer as down, close its connections, drop its queued messages and notify the groups."""
        was_up = self.up
        self.up = False
        self._send_queue.clear()
        self._unreachable.clear()
        self._previous_senders = {}
        self._current_senders = {}
        for kind in KINDS:
            self._drop(kind)
        if was_up:
            if self.stopped:
                _logger.info("link is ended", node=self.node)
            else:
                _logger.warning("node is down", node=self.node, reason=reason)
            self._owner.node_changed(self.node, False)

    # connection.FrameHandler

    def next_frame(self, connection: Connection) -> Buffer | None:
        kind = connection.kind
        if self.connections[kind] is not connection:
            return None
        heartbeat = self._heartbeats_to_send[kind]
        self._heartbeats_to_send[kind] = False
        if kind == CONTROL:
            return self._control_frame(heartbeat)
        contents = self._channels.take()
        if contents is None:
            return seal(BULK_FRAME, []) if heartbeat else None  # an empty frame is this connection's heartbeat
        self._owner.counters.frames_sent += 1
        return seal(BULK_FRAME, *contents)

    def _control_frame(self, heartbeat: bool) -> Buffer | None:
        if not heartbeat and not self._send_queue:
            return None
        owner = self._owner
        if heartbeat and owner.hosts.is_on and not self._peer_wants_heartbeats:
            # The peer may be quiet, and resumes its heartbeats only when this one arrives. So send it in a frame
            # of its own, where no large append delays it.
            batch = []
        else:
            batch = self._send_queue.take()
        if batch:
            self._has_sent_messages = True
        fields: list[Any] = [self._next_heartbeat().to_fields() if heartbeat else None]
        parts: list[Buffer] = []
        for group, message in batch:
            try:
                fields.append(encode_message(group, message, parts))
            except ValueError as error:
                _logger.error("message cannot be sent", group=group, node=self.node, error=str(error))
            if type(message) is Append:
                self._current_senders[group] = None
        counters = owner.counters
        counters.frames_sent += 1
        counters.messages_sent += len(batch)
        return seal(CONTROL_FRAME, fields, parts)

    def _next_heartbeat(self) -> NodeHeartbeat:
        hosts = self._owner.hosts
        if not hosts.is_on:
            return self._heartbeats.next_heartbeat()
        return self._heartbeats.next_heartbeat(self._wants_heartbeats, hosts.doubts_for(self.node))

    def on_frame(self, connection: Connection, head: list[Any], payload: memoryview) -> None:
        if self.connections[connection.kind] is not connection:
            self._owner.counters.frames_ignored += 1
            return
        kind, fields, raw = unseal(head, payload)
        if kind == CONTROL_FRAME and connection.kind == CONTROL and fields:
            self._on_control_frame(fields, raw)
        elif kind == BULK_FRAME and connection.kind == BULK:
            self._unanswered_since_ns = 0
            self._channels.receive(fields, raw)
            connection.notify()
        elif kind == GOODBYE_FRAME and connection.kind == CONTROL:
            self._drop(CONTROL)
        else:
            raise BadRequest(
                f"unexpected frame of kind {kind} on a {connection.kind} connection; the connection ends"
            )

    def _on_control_frame(self, fields: list[Any], raw: memoryview) -> None:
        """Handle a control frame. Its first field is a heartbeat or None, and the others are Raft messages."""
        heartbeat = None if fields[0] is None else read_heartbeat(fields[0])
        batch = decode_messages(fields[1:], raw)
        owner = self._owner
        if heartbeat is not None:
            self._on_heartbeat(heartbeat)
        owner.counters.messages_received += len(batch)
        for group, message in batch:
            owner.deliver(self.node, group, message)

    def _on_heartbeat(self, heartbeat: NodeHeartbeat) -> None:
        owner = self._owner
        owner.counters.beats_heard += 1
        self._heartbeats_received_ns.append(self._clock.monotonic_ns())
        groups = self._heartbeats.receive(heartbeat)
        if groups:
            owner.counters.mismatches += 1
            owner.wake(self.node, groups)
        self._peer_wants_heartbeats = heartbeat.wants_heartbeats
        if owner.hosts.is_on:
            owner.hosts.on_doubts(self.node, heartbeat.doubts)
        # `is_settled` means that the two nodes agree on which of their groups are quiesced.
        if self.is_quiet and (heartbeat.wants_heartbeats or not self._heartbeats.is_settled):
            self._resume_heartbeats()

    def _serve(self, channel: str, head: list[Any], payload: memoryview) -> Promise[Response]:
        promise = self._owner.handle_request(self.node, channel, head, payload)
        promise.then(lambda _: self._notify_bulk())
        return promise

    # quiet links

    def watch(self, for_ms: int = 0) -> None:
        """Keep exchanging heartbeats, at least until one arrives more than `for_ms` from now."""
        until_ns = self._clock.monotonic_ns() + for_ms * NS_PER_MS
        self._watched_until_ns = max(self._watched_until_ns, until_ns)
        if self.is_quiet:
            self._resume_heartbeats()

    def _resume_heartbeats(self) -> None:
        now_ns = self._clock.monotonic_ns()
        self.is_quiet = False
        for connection in self.connections.values():
            if connection is not None:
                connection.received_ns = now_ns  # the quiet period does not count as silence
        self._heartbeat_due_ns = now_ns
        self._bulk_heartbeat_due_ns = now_ns + self._settings.bulk_beat_ms * NS_PER_MS
        self._schedule_heartbeats(now_ns)
        self._set_alarm()

    def _review_heartbeats(self, now_ns: int, control: Connection) -> None:
        """Go quiet if both sides have said that they want no heartbeats, and this node still needs none."""
        is_late = now_ns - control.received_ns >= self._settings.silence_ms * NS_PER_MS // 2
        self._owner.hosts.set_late(self.node, is_late)
        if self._has_sent_messages:
            self._has_sent_messages = False
            # After Raft messages, keep the heartbeats running until another has arrived.
            self._watched_until_ns = max(self._watched_until_ns, now_ns)
        # The peer has been told that this node wants no heartbeats, unless that heartbeat still waits to be sent.
        has_declined_heartbeats = not self._wants_heartbeats and not self._heartbeats_to_send[CONTROL]
        self._wants_heartbeats = self._owner.hosts.must_watch(self.node) or self._is_in_use()
        self.is_quiet = has_declined_heartbeats and not self._wants_heartbeats and not self._peer_wants_heartbeats

    def _is_in_use(self) -> bool:
        """Return whether a request, a reconnect, a change of idle groups or `watch` still needs heartbeats."""
        if self._unanswered_since_ns or self.connections[BULK] is None or not self._heartbeats.is_settled:
            return True
        last_heartbeat_ns = self._heartbeats_received_ns[-1]
        return last_heartbeat_ns <= self._watched_until_ns

    def _response_due_ns(self) -> int:
        return self._unanswered_since_ns + self._settings.beat_ms * NS_PER_MS

    # timers

    def handle(self, messages: list[Any]) -> None:
        """Report dropped messages and run due timers. Mailbox messages only wake the actor."""
        if self._unreachable:
            groups = sorted(self._unreachable)
            self._unreachable = {}
            self._owner.unreachable(self.node, groups)
        now_ns = self._clock.monotonic_ns()
        self._discount_local_pause(now_ns)
        if not self.is_quiet:
            self._check_silence(now_ns)
            self._schedule_heartbeats(now_ns)
        elif self._unanswered_since_ns and now_ns >= self._response_due_ns():
            self.watch()
        self._channels.expire(now_ns)
        self._set_alarm()

    def _discount_local_pause(self, now_ns: int) -> None:
        """Extend the peer's heartbeat timeout by the time this process was stalled and not reading."""
        late_ns = now_ns - self._alarm_due_ns if self._alarm_due_ns else 0
        was_stalled = late_ns > self._settings.silence_ms * NS_PER_MS // 4
        if was_stalled:
            self._hung_up_ns = None  # this node could not redial meanwhile, so the address may still exist
            if self._was_paused(now_ns):
                self._paused_ns = now_ns
            for connection in self.connections.values():
                if connection is not None:
                    connection.received_ns = min(connection.received_ns + late_ns, now_ns)

    def _check_silence(self, now_ns: int) -> None:
        control = self.connections[CONTROL]
        bulk = self.connections[BULK]
        heard_ns = self._heard_ns if control is None else control.received_ns
        is_busy = control is not None and now_ns < self._busy_until_ns
        if self.up and now_ns - heard_ns >= self._settings.silence_ms * NS_PER_MS and not is_busy:
            self.has_exited = self._has_vanished(now_ns)
            if control is not None:
                control.send_last(seal(GOODBYE_FRAME, []))
            self.mark_down("it closed its connections, and its address is gone" if self.has_exited else "silent")
        elif bulk is not None and now_ns - bulk.received_ns >= self._settings.bulk_silence_ms * NS_PER_MS:
            self._drop(BULK)

    def _has_vanished(self, now_ns: int) -> bool:
        """Return whether the peer closed its connections, and its address has not answered since.

        That is how a killed container looks. A network partition closes no connection, and a peer that no longer
        hears this node says goodbye before it closes them.
        """
        if self._hung_up_ns is None or any(self.connections.values()):
            return False
        silence_ns = self._settings.silence_ms * NS_PER_MS
        if self._paused_ns and self._hung_up_ns - self._paused_ns < silence_ns:
            return False  # the peer may have hung up on this node's pause, and a reset can discard its goodbye
        return now_ns - self._hung_up_ns >= silence_ns // 2

    def _schedule_heartbeats(self, now_ns: int) -> None:
        control = self.connections[CONTROL]
        bulk = self.connections[BULK]
        if control is not None and now_ns >= self._heartbeat_due_ns:
            if self._owner.hosts.is_on:
                self._review_heartbeats(now_ns, control)
            if self.is_quiet:
                return
            self._heartbeat_due_ns = _next_aligned_ns(now_ns, self._settings.beat_ms)
            self._heartbeats_to_send[CONTROL] = True
            control.notify()
            self._heartbeats_until_rotation -= 1
            if not self._heartbeats_until_rotation:
                self._heartbeats_until_rotation = RECENT_SENDER_HEARTBEATS
                self._previous_senders = self._current_senders
                self._current_senders = {}
        if bulk is not None and now_ns >= self._bulk_heartbeat_due_ns:
            self._bulk_heartbeat_due_ns = _next_aligned_ns(now_ns, self._settings.bulk_beat_ms)
            self._heartbeats_to_send[BULK] = True
            bulk.notify()

    def _set_alarm(self) -> None:
        """Set the alarm for the next heartbeat, silence limit or request deadline, whichever comes first."""
        due: list[int] = []
        if self.is_quiet:
            if self._unanswered_since_ns:
                due.append(self._response_due_ns())
        elif self.connections[CONTROL] is not None:
            due.append(self._heartbeat_due_ns)
        elif self.up:
            due.append(self._heard_ns + self._settings.silence_ms * NS_PER_MS)
        if self.connections[BULK] is not None and not self.is_quiet:
            due.append(self._bulk_heartbeat_due_ns)
        deadline_ns = self._channels.next_deadline_ns()
        if deadline_ns is not None:
            due.append(deadline_ns)
        self._alarm_due_ns = min(due, default=0)
        if due and not self.stopped:
            self.scheduler.alarm(self._alarm_due_ns, self, None)

    # dialing

    def connect_to(self, address: tuple[str, int]) -> None:
        """Maintain both connections to the peer at this address."""
        self.address = address
        for dialer in self.dialers.values():
            dialer.start(address)

    def address_answered(self) -> None:
        self._hung_up_ns = None

    def address_refused(self) -> None:
        """Mark the peer as down after "connection refused", unless a control connection is still open."""
        self.has_exited = self.connections[CONTROL] is None
        if self.up and self.has_exited:
            self.mark_down("its address refuses connections")

    def stop(self) -> None:
        """Stop the link and notify the groups that the peer is down."""
        for dialer in self.dialers.values():
            dialer.stop()
        super().stop()
        self.mark_down("forgotten")


def _next_aligned_ns(now_ns: int, every_ms: int) -> int:
    """Return the next multiple of the interval. Aligned heartbeats let an idle node wake less often."""
    every_ns = every_ms * NS_PER_MS
    return (now_ns // every_ns + 1) * every_ns
