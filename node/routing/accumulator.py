"""Collect single messages into record batches, with one accumulator per partition for all of a node's clients.

An accumulator sends a batch after this event loop turn, and further batches while that one commits
(pipelining.py). Each batch names the one before it, and the leader refuses it unless it has accepted that one.
After a refusal, batches go one at a time, so that the refused one can be split into *parts* and resent without
reordering. The forwarder handles leader changes.

A message has *flow control* (`flow`) if its gateway can slow the client down. Such a message waits through any
overload or outage. Any other is *impatient*: it fails after PUBLISH_WAIT_MS, or at once if the cause will last, so
that its client gets a response.

A full queue refuses a batch with the reason "backlog". If its policy is to dead-letter what it refuses, the
messages are sent again as a REJECTED batch, and their clients then get the original error. A batch *stalls* if it
may have been stored, but no leader is found to confirm that.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from msgspec import Struct

from cluster.catalogue.cluster_settings import limits_of
from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from node.partition.length_limit import admission_limits, length_limit_of
from node.partition.mailbox import Published
from node.partition.publish import PUBLISH_WAIT_MS, BatchKind
from node.raft_groups.final_answers import LASTING_REASONS
from node.routing.drop_counter import DropCounter
from node.routing.pipelining import BATCH_BYTES, BATCH_RECORDS
from node.routing.publish_forwarder import (
    FlowControl,
    PendingPublish,
    PublishForwarder,
    can_resend,
    retry_delay_ns,
    unknown_outcome_error,
)
from node.routing.rpc_client import RpcClient
from plait.wire.batch import BatchBuilder, BatchHeader, read_header
from plait.wire.errors import BadRequest, BatchInvalid, NotFound, Overloaded, PlaitError
from replication.runtime.actor import Actor
from replication.runtime.environment import NS_PER_MS
from replication.runtime.promise import Promise

RECORD_OVERHEAD_BYTES = 16
"""An estimate of what a record adds to its key, value and headers."""
WAITING_BYTES_MAX = 64 << 20
"""Waiting bytes per partition above which a client that already has a waiting message is refused or paused."""
WAITING_MESSAGE_BYTES = 256
"""The memory that a waiting message takes in addition to its content."""
RATE_BATCHES_PER_S = 10
"""Batches into which a second's publish rate limit is divided, so that clients take turns."""
RETRY_MS = 100


class WaitingMessage(Promise[int]):
    """A message for one partition. Resolves to 1 once it is committed, or to 0 if the partition was deleted."""

    __slots__ = ("arrived_ns", "body", "client", "flow", "headers", "key", "size_bytes")
    arrived_ns: int

    def __init__(
        self,
        client: str,
        body: bytes | None,
        key: bytes | None,
        headers: bytes,
        size_bytes: int,
        flow: FlowControl | None,
    ) -> None:
        """`size_bytes` is the size of the key, body and encoded headers, which must be valid."""
        Promise.__init__(self)
        self.client = client
        self.body = body
        self.key = key
        self.headers = headers
        self.size_bytes = size_bytes
        self.flow = flow

    def copy(self) -> WaitingMessage:
        return WaitingMessage(self.client, self.body, self.key, self.headers, self.size_bytes, self.flow)


class SharedBatch(Protocol):
    """A batch that an exchange sends to many queues (`_Round` in fanout.py).

    A queue either reports that it has stored the batch, or takes its own copies of the messages and answers those.
    """

    batch: bytes
    header: BatchHeader
    sent_ns: int

    def copies_for(self, accumulator: Accumulator) -> list[WaitingMessage]:
        """Return a queue's own copies of the messages. Every call for that queue returns the same copies."""

    def on_stored(self, accumulator: Accumulator) -> bool:
        """Report that a queue has stored the batch. Return False if it has taken copies, and must answer those."""


class _Sent(Struct, eq=False):
    """A batch in flight, or one that was refused and waits for the results of the batches sent after it."""

    pending: PendingPublish
    messages: list[WaitingMessage]
    shared: SharedBatch | None = None
    """A fanout's batch has no `messages` until it is refused or stalls."""


class Accumulator(Actor):
    def __init__(self, owner: Accumulators, topic: Topic, partition: int) -> None:
        super().__init__(owner.forwarder.scheduler, f"accumulator/{topic.name}/{partition}")
        self.topic = topic
        self._version = -1  # the metadata version from which the limits were computed
        self._records_max = 0
        self._bytes_max = 0
        self._blocks = False  # whether a full queue makes publishes wait
        self._dead_letters_rejected = False  # whether a full queue dead-letters the publishes that it refuses
        self._owner = owner
        self._group = topic.groups[partition]
        self._partition_name = f"{topic.name}/{partition}"
        self._drops = DropCounter(owner.forwarder, owner.rpc, self._group, self._partition_name)
        self._waiting: dict[str, deque[WaitingMessage]] = {}  # by client, in the order in which clients are served
        self._waiting_count = 0
        self._waiting_bytes = 0
        self._parts: list[list[WaitingMessage]] = []  # the parts of a refused batch; the last is sent next
        self._dead_letter_error: PlaitError | None = None  # set while a part is sent to be dead-lettered
        self._sent: list[_Sent] = []
        self._may_pipeline = False  # whether the partition's limits allow several batches in flight
        self._has_failed = False  # set by a failure, until a batch that was sent alone is stored
        self._retry_ns = 0  # after a refusal, the next batch waits until this time
        self._busy = False  # whether messages wait, and `handle` is therefore going to run
        self._sent_ns = 0
        """When the last batch was sent, or a message ended an idle period.

        Later messages use it as their arrival time, which saves reading the clock for each.
        """

    def put(self, message: WaitingMessage) -> None:
        client = message.client
        flow = message.flow
        if not self._busy:
            self._busy = True
            self._sent_ns = self.scheduler.clock.monotonic_ns()
            self.post(None, always=True)  # has `handle` run after this event loop turn
        message.arrived_ns = self._sent_ns
        waiting = self._waiting.get(client)
        if self._waiting_bytes + self._waiting_count * WAITING_MESSAGE_BYTES > WAITING_BYTES_MAX:
            if flow is not None:
                flow.on_wait(too_many_waiting_error(self._partition_name), message)
            elif waiting is not None:  # a client's first waiting message is accepted even now
                message.reject(too_many_waiting_error(self._partition_name))
                return
        if waiting is None:
            waiting = deque()
            self._waiting[client] = waiting
        waiting.append(message)
        self._waiting_count += 1
        self._waiting_bytes += message.size_bytes

    def put_shared(self, shared: SharedBatch) -> None:
        """Send a fanout's batch as it is. If it must wait or is refused, go on with copies of its messages."""
        if self._version != self._owner.catalogue.version:
            self._update_limits()
        is_too_large = shared.header.count > self._records_max or len(shared.batch) > self._bytes_max
        if self._busy or self._sent or is_too_large:
            for message in shared.copies_for(self):
                self.put(message)
            return
        self._sent_ns = shared.sent_ns
        self._send(shared.batch, shared.header, [], shared)

    def handle(self, _: list[Any]) -> None:
        """Send the next batch, if it is due."""
        if not (self._parts or self._waiting):
            self._busy = False
            return
        if self._version != self._owner.catalogue.version:
            self._update_limits()
        due_ns = self._next_in_pipeline_ns() if self._sent else self._retry_ns
        if due_ns is None:
            return  # until a result arrives
        now_ns = self.scheduler.clock.monotonic_ns()
        if now_ns < due_ns:
            self.scheduler.alarm(due_ns, self, None)
            return
        messages = self._parts.pop() if self._parts else self._take()
        self._sent_ns = now_ns
        if self._parts or self._waiting:
            self.post(None, always=True)
        else:
            self._busy = False
        batch = build_batch(messages, self.scheduler.clock.wall_ms())
        self._send(batch, read_header(batch), messages)

    def _next_in_pipeline_ns(self) -> int | None:
        """Return when another batch may follow those in flight, or None if it must wait for a result."""
        if self._has_failed or not self._may_pipeline:
            return None
        sizes = [sent.pending.size_bytes for sent in self._sent]
        return self._owner.forwarder.pipelining.next_batch_ns(sizes, self._sent[-1].pending.arrived_ns)

    def _send(
        self, batch: bytes, header: BatchHeader, messages: list[WaitingMessage], shared: SharedBatch | None = None
    ) -> None:
        # A full queue that blocks publishers may have room for a part of the batch. With a wait of 0, it refuses
        # the batch at once, and `_on_refused` splits it.
        wait_ms = 0 if header.count > 1 and self._blocks else PUBLISH_WAIT_MS
        pending = PendingPublish(batch, len(batch), header, f"accumulator/{self._group}", self._sent_ns, wait_ms)
        # DIVISIBLE tells the leader that this node splits the batch if it is refused.
        pending.kind = BatchKind.DIVISIBLE if self._dead_letter_error is None else BatchKind.REJECTED
        if self._sent:
            pending.after = self._sent[-1].pending
        sent = _Sent(pending, messages, shared)
        self._sent.append(sent)
        pending.on_stall = partial(self._on_stall, sent)
        self._owner.forwarder.send(self._group, self._partition_name, pending)
        pending.promise.then(partial(self._on_result, sent))

    def _update_limits(self) -> None:
        """Derive the batch limits from the queue's backlog and rate limits, which a larger batch would exceed."""
        catalogue = self._owner.catalogue
        self._version = catalogue.version
        self.topic = catalogue.topic_by_id(self.topic.topic_id) or self.topic
        length = length_limit_of(self.topic.settings)
        limits = admission_limits(limits_of(self.topic.settings, catalogue.settings), length)
        self._records_max = _batch_limit(BATCH_RECORDS, limits.backlog_records, limits.records_per_s)
        self._bytes_max = _batch_limit(self._owner.batch_bytes, limits.backlog_bytes, limits.bytes_per_s)
        self._blocks = limits.overflow == "block"
        # Under these limits, pipelined batches would wait at the leader. Messages wait here instead, where the
        # clients take turns.
        self._may_pipeline = not (self._blocks or limits.records_per_s or limits.bytes_per_s)
        self._dead_letters_rejected = length is not None and length.dead_letters_rejected

    def _take(self) -> list[WaitingMessage]:
        """Take the next batch. If not everything fits, take one message from each client in turn."""
        records_max = self._records_max
        bytes_max = self._bytes_max
        waiting = self._waiting
        count = self._waiting_count
        if count <= records_max and self._waiting_bytes + count * RECORD_OVERHEAD_BYTES <= bytes_max:
            messages = [message for queue in waiting.values() for message in queue]
            self._waiting = {}
            self._waiting_count = 0
            self._waiting_bytes = 0
            return messages
        messages = []
        size_bytes = 0
        while waiting and len(messages) < records_max:
            client = next(iter(waiting))
            size_bytes += waiting[client][0].size_bytes + RECORD_OVERHEAD_BYTES
            if messages and size_bytes > bytes_max:
                break
            messages.append(self._pop(client))
        return messages

    def _pop(self, client: str) -> WaitingMessage:
        """Remove a client's oldest message, and move the client to the end of the line."""
        queue = self._waiting.pop(client)
        message = queue.popleft()
        if queue:
            self._waiting[client] = queue
        self._waiting_count -= 1
        self._waiting_bytes -= message.size_bytes
        return message

    def _on_result(self, sent: _Sent, result: Promise[Published]) -> None:
        error = result.error
        # Break the reference cycle, so that the batch is freed without the garbage collector.
        sent.pending.on_stall = None
        # After a success, the fanout normally answers its messages. Otherwise this queue answers its own copies.
        if sent.shared is not None:
            is_answered_by_fanout = False
            if error is None:
                is_answered_by_fanout = sent.shared.on_stored(self)
            if not is_answered_by_fanout:
                sent.messages = sent.shared.copies_for(self)
        if error is None and self._dead_letter_error is None:  # stored, and not merely as dead letters
            self._sent.remove(sent)
            if not (self._sent or self._parts):
                self._has_failed = False
            for message in sent.messages:
                message.resolve(1)
        elif isinstance(error, PlaitError) and not error.unknown and not isinstance(error, NotFound):
            # The leader has definitely refused the batch. It stays in `_sent` for `_take_back_refused`.
            self._has_failed = True
        else:  # this includes a batch stored as dead letters, whose publishers are told that it was refused
            self._has_failed = True
            self._end_without_retry(sent, error)
        if self._has_failed:
            self._take_back_refused()
        if self._parts or self._waiting:
            self._busy = True
            self.post(None, always=True)
        else:
            self._busy = False

    def _end_without_retry(self, sent: _Sent, error: Exception | None) -> None:
        """Answer the messages of a batch that must not be sent again. There are three cases:

        - Its outcome is unknown: they get `error`.
        - Its queue was deleted (NotFound): they count as stored in 0 queues.
        - It was stored as dead letters (`error` is None): they get the full queue's earlier refusal.
        """
        self._sent.remove(sent)
        final = error or self._dead_letter_error
        assert final is not None, "the batch has failed, or was stored as dead letters"
        self._dead_letter_error = None
        if isinstance(final, NotFound):
            for message in sent.messages:
                message.resolve(0)
        else:
            _reject(sent.messages, final)

    def _take_back_refused(self) -> None:
        """Put the messages of refused batches back among the waiting ones, newest batch first.

        Only the oldest batch's error is acted on. The later batches were refused because that one was.
        """
        while self._sent:
            error = self._sent[-1].pending.promise.error
            if error is None:  # still in flight
                return
            sent = self._sent.pop()
            unanswered = [message for message in sent.messages if not message.done]
            self._busy = True  # a client that is answered below may publish again at once
            if self._sent:  # this is not the oldest batch
                self._requeue(unanswered)
                continue
            was_dead_letter_batch = self._dead_letter_error is not None
            self._dead_letter_error = None
            if unanswered:
                could_not_wait = sent.pending.wait_ms == 0
                delay_ns = self._on_refused(
                    unanswered, could_not_wait, error, was_dead_letter_batch=was_dead_letter_batch
                )
                if self._waiting:
                    self._retry_ns = self.scheduler.clock.monotonic_ns() + delay_ns

    def _on_refused(
        self,
        messages: list[WaitingMessage],
        could_not_wait: bool,
        error: Exception,
        *,
        was_dead_letter_batch: bool,
    ) -> int:
        """Split, requeue or reject the messages of a failed batch. Return the delay before the next batch.

        `could_not_wait` means that the batch was not allowed to wait for room. `was_dead_letter_batch` means that
        it was already sent to be dead-lettered.
        """
        if len(messages) > 1 and _part_may_fit(error, could_not_wait):
            half = len(messages) // 2
            self._parts += (messages[half:], messages[:half])  # the first half goes last, so it is sent next
            return 0
        if not isinstance(error, PlaitError) or not can_resend(error):
            _reject(messages, error)
            return 0
        reason = error.reason
        if reason == "backlog" and self._dead_letters_rejected and not was_dead_letter_batch:
            self._resend_as_dead_letters(messages, error)
            return 0
        if reason == "backlog" and not self._blocks:
            self._reject_overflow(messages, error)
            return 0
        return self._retry_later(messages, error)

    def _resend_as_dead_letters(self, messages: list[WaitingMessage], error: PlaitError) -> None:
        """Send refused messages again to be dead-lettered, along with the next parts that cannot fit either."""
        while self._parts and all(_fits_no_better(messages[0], message) for message in self._parts[-1]):
            messages += self._parts.pop()
        self._parts.append(messages)
        self._dead_letter_error = error

    def _reject_overflow(self, messages: list[WaitingMessage], error: PlaitError) -> None:
        """Reject what a full queue has refused, and the rest of the batch that cannot fit either."""
        refused = messages + self._take_parts(partial(_fits_no_better, messages[0]))
        # Publishers without confirms never learn of the refusal, so the queue counts these as discarded.
        unnoticed = [message for message in refused if message.flow and message.flow.unacknowledged]
        self._drops.add(len(unnoticed))
        _reject(refused, error)

    def _retry_later(self, messages: list[WaitingMessage], error: PlaitError) -> int:
        """Requeue the messages that can wait, and reject the others. Return the delay before the next batch."""
        first = messages[0]
        held = messages + self._take_parts(lambda _: True)
        failed = []
        # Impatient messages wait only through an overload that ends by itself.
        if error.reason in LASTING_REASONS or not isinstance(error, Overloaded):
            failed = [message for message in held if message.flow is None]
            held = [message for message in held if message.flow is not None]
        self._requeue(held)
        if first.client in self._waiting:  # move it to the end, to serve the other clients first
            self._waiting[first.client] = self._waiting.pop(first.client)
        _reject(failed + self._take_impatient(PUBLISH_WAIT_MS), error)
        self._report_wait(error)
        # If the first refused message has been answered, the next batch is not its retry and need not wait.
        return 0 if first.done else retry_delay_ns(error)

    def _on_stall(self, sent: _Sent, error: PlaitError) -> None:
        """Respond to the clients without flow control, while a batch that may be stored waits for a leader."""
        messages = sent.messages if sent.shared is None else sent.shared.copies_for(self)
        if not any(message.flow for message in messages):
            # No message has flow control, so let the forwarder fail the whole batch at its next check.
            sent.pending.on_stall = None
            sent.pending.stalled_ns = 0  # otherwise its wait for a leader would start over
            return
        # Impatient messages in this batch get "outcome unknown". Those that wait, or are in a batch that was
        # refused, are certainly not stored, and get `error`.
        unsent = self._take_parts(lambda message: message.flow is None) + self._take_impatient(waited_ms=0)
        for other in self._sent:
            is_refused = other.pending.promise.done  # any other result removes a batch from `_sent`
            if is_refused:
                unsent += [message for message in other.messages if message.flow is None]
        _reject(
            [message for message in messages if message.flow is None], unknown_outcome_error(self._partition_name)
        )
        _reject(unsent, error)

    def _take_parts(self, is_taken: Callable[[WaitingMessage], bool]) -> list[WaitingMessage]:
        """Remove messages from the unsent parts of a refused batch, and return them in order."""
        taken = []
        for part in reversed(self._parts):
            taken += [message for message in part if is_taken(message)]
        remaining_parts = []
        for part in self._parts:
            remaining = [message for message in part if not is_taken(message)]
            if remaining:
                remaining_parts.append(remaining)
        self._parts = remaining_parts
        return taken

    def _take_impatient(self, waited_ms: int) -> list[WaitingMessage]:
        """Remove the messages without flow control that have waited this long."""
        taken = []
        before_ns = self.scheduler.clock.monotonic_ns() - waited_ms * NS_PER_MS
        for client, queue in list(self._waiting.items()):
            while queue and queue[0].flow is None and queue[0].arrived_ns <= before_ns:
                taken.append(self._pop(client))
        return taken

    def _requeue(self, messages: list[WaitingMessage]) -> None:
        for message in reversed(messages):
            self._waiting.setdefault(message.client, deque()).appendleft(message)
            self._waiting_count += 1
            self._waiting_bytes += message.size_bytes

    def _report_wait(self, error: PlaitError) -> None:
        """Tell the gateway of each waiting client that has flow control why its oldest message waits."""
        for oldest in [queue[0] for queue in self._waiting.values()]:
            if oldest.flow is not None:
                oldest.flow.on_wait(error, oldest)


def build_batch(messages: list[WaitingMessage], timestamp_ms: int) -> bytes:
    builder = BatchBuilder(timestamp_ms)
    for message in messages:
        builder.append(message.body, message.key, message.headers, timestamp_ms)
    return builder.build()


def too_many_waiting_error(place: str) -> Overloaded:
    return Overloaded(
        f"too many messages are waiting for {place}; the message was not stored: "
        "wait for confirms before publishing more",
        reason="producer_queue",
        retry_after_ms=RETRY_MS,
        buffer_bytes=WAITING_BYTES_MAX,
    )


def is_buffer_full(error: PlaitError) -> bool:
    """Return whether an error comes from `too_many_waiting_error`.

    Its `reason` does not show that, because a partition's leader uses the same one.
    """
    return isinstance(error, Overloaded) and error.buffer_bytes is not None


def _reject(messages: list[WaitingMessage], error: Exception) -> None:
    for message in messages:
        message.reject(error)


def _batch_limit(per_batch: int, backlog: int | None, per_s: int | None) -> int:
    """Lower a batch's limit, in records or bytes, to what the queue's backlog and rate limits allow."""
    limit = per_batch
    if backlog:
        limit = min(limit, backlog)
    if per_s:
        limit = min(limit, per_s // RATE_BATCHES_PER_S + 1)
    return limit


def _fits_no_better(refused: WaitingMessage, message: WaitingMessage) -> bool:
    """Return whether `message` is at least as large as one that a full queue has refused.

    Both sizes are compared, because a native limit counts a message's stored size, and an AMQP limit its body.
    """
    return message.size_bytes >= refused.size_bytes and len(message.body or b"") >= len(refused.body or b"")


def _part_may_fit(error: Exception, could_not_wait: bool) -> bool:
    """Return whether a batch was certainly not stored, for a reason that may not apply to all its records.

    `could_not_wait` means that the batch was sent with a wait of 0. A full queue then refuses all of it at once,
    even if it has room for a part.
    """
    if isinstance(error, Overloaded):
        return could_not_wait or error.reason in ("backlog", "specials")  # "specials": too many delivery options
    return isinstance(error, BadRequest | BatchInvalid)


class Accumulators:
    """This node's accumulators, by Raft group."""

    def __init__(
        self, forwarder: PublishForwarder, rpc: RpcClient, catalogue: Catalogue, max_batch_bytes: int
    ) -> None:
        self.catalogue = catalogue
        self.forwarder = forwarder
        self.rpc = rpc
        self.batch_bytes = min(BATCH_BYTES, max_batch_bytes)
        self._by_group: dict[int, Accumulator] = {}
        self._sweep_at = 64  # the count at which the accumulators of deleted partitions are next removed

    def __contains__(self, group: int) -> bool:
        return group in self._by_group

    def of(self, topic: Topic, partition: int) -> Accumulator:
        group = topic.groups[partition]
        accumulator = self._by_group.get(group)
        if accumulator is None:
            if len(self._by_group) >= self._sweep_at:
                is_deleted = self.forwarder.is_deleted
                self._by_group = {other: kept for other, kept in self._by_group.items() if not is_deleted(other)}
                self._sweep_at = 2 * len(self._by_group) + 64
            accumulator = Accumulator(self, topic, partition)
            self._by_group[group] = accumulator
        return accumulator
