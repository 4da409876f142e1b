"""The queue consumer: buffers leased messages, yields them one by one and settles them in ranges.

The connection references the `Attachment`, and the application references the `Consumer`. If the application drops
the consumer (for example with `break`), the attachment cancels itself once the yielded messages are settled or
their leases expire.

These terms are used below:

- A "lease" is the right to delivered messages for a limited time. To "settle" is to ack, nack or reject.
- A "run" is a range of consecutive records that arrived under one lease. Messages pass from `_runs` through
  `current` to `_ready` as they are decoded.
- A message is "seen" once the application has received it. The broker can requeue unseen messages without
  counting a delivery.
- A "probe" is an empty delivery, with which the broker asks after a lease timeout whether the application still
  reads.
- A "gap" is the time between two connections, if the leases were kept (kept_leases.py).
"""

from __future__ import annotations

import math
import weakref
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice, repeat
from types import TracebackType
from typing import Any

import anyio
from anyio.lowlevel import checkpoint
from msgspec import Raw, msgpack
from msgspec.structs import replace

from plait.client.messages.lease_watches import LeaseWatches
from plait.client.messages.leases import Lease, LeaseTracker, Settlement, lease_lost
from plait.client.messages.types import Leased
from plait.client.network.connection import Connection, Reply, closed_error, ignore_reply
from plait.client.network.metadata import current_partition_count
from plait.client.queues.admin import CLAIM_RECORDS, claim
from plait.client.queues.flow import PREFETCH_BYTES, FlowControl
from plait.client.queues.jobs import record_bytes_max
from plait.client.queues.kept_leases import Adoption, Gap
from plait.client.queues.postponed import PostponedMessages
from plait.client.runtime.backoff import JitteredBackoff
from plait.client.runtime.durations import Duration, seconds
from plait.client.runtime.event_loop import Event, is_orderly, new_event
from plait.client.runtime.future import Future
from plait.common.plural import plural
from plait.wire.batch import RecordRun, iterate_run
from plait.wire.errors import (
    FEATURE_LEVEL,
    InUse,
    LeaseLost,
    NotFound,
    NotLeader,
    PlaitError,
    SettingInvalid,
)
from plait.wire.native.declaration import Request
from plait.wire.native.features import FEATURE_JOBS, FEATURE_KEEP, FEATURE_POSTPONE, FEATURE_WORKERS
from plait.wire.native.pinning import PinnedName
from plait.wire.native.requests.core import Cancel, ChangePrefetch, Consume, KeepLeases, Ping, Settle
from plait.wire.native.requests.jobs import SettleJobs
from plait.wire.native.responses import Attached, Deliver, Ok, Settled, read_result

PREFETCH_RECORDS = 100
"""Default limit on a consumer's unacknowledged messages."""
YIELD_RECORDS_MAX = 128
"""Maximum messages returned in a row before the consumer lets the event loop run and send pending acks."""
EXTENSIONS_PER_LEASE = 3
"""Renewals per lease period, so that a lease survives missed renewals."""
DECODE_RECORDS = 1_000
"""Messages decoded at a time; the blocking client takes these without a call into the event loop."""
ACK_LINGER_S = 0.003
"""How long a worker's ack waits for others while more messages are ready."""
TICK_MIN_S = 0.01
"""Minimum interval between a consumer's checks for a blocked event loop."""
RECLAIM_S = 75.0
"""How long, beyond the lease time, an exclusive consumer retries InUse after it lost its connection.

If its node was lost, the broker keeps the old registration for a minute after its leases end.
"""
UNCONFIRMED_GAP_S = 2.0
"""How long a consumer has to attach again if KEEP_LEASES got no answer. Its renewal then shows what it holds."""
CANCEL_S = 5.0
"""Maximum time that closing a consumer waits for the broker's confirmation."""


class Attachment:
    """A consumer's registration with the broker, its prefetch buffer and its leases. Re-registers on reconnect."""

    def __init__(
        self,
        connection: Connection,
        queue: str,
        prefetch: int,
        lease_ms: int,
        auto_extend: bool,
        options: dict[str, Any] | None = None,
        subscription: str = "",
        prefetch_bytes: int = PREFETCH_BYTES,
        isolates: bool = False,
    ) -> None:
        """`options` are sent with CONSUME. If `subscription` is set, `queue` names its topic."""
        connection.check_usable()
        self._subscription = subscription
        self.connection = connection
        self.queue = queue
        self.prefetch = prefetch
        self.lease_ms = lease_ms
        """The lease duration requested from the broker; never 0."""
        self.options = options or {}
        self.watches = LeaseWatches(connection.loop, connection.timers, lease_ms)
        self.tracker = self._new_tracker()
        self._postponed = PostponedMessages(self.tracker, connection.timers)
        self.error: PlaitError | None = None
        """The error that ended the consumer."""
        self._ready: deque[Leased] = deque()  # the next messages, all of one lease
        self.current: Iterator[Leased] = iter(())
        """The still undecoded messages of the lease being read, which follow those in `_ready`."""
        self._seen: dict[int, tuple[int, int]] = {}  # maps a partition to its last yielded (lease id, offset)
        self.failed = False
        """Whether the application left the consumer's `async with` block with an exception."""
        self._awake_s = anyio.current_time()
        """When the event loop was last known to run. Any delivery that is still unread arrived after this time."""
        self.has_claimed = False
        """Whether the application has taken over other consumers' messages with `claim`."""
        self._verifying = False  # whether `_verify` awaits a response, or the delay before its retry
        self._probed = False
        """Whether the broker, after a lease timed out, waits for a sign that the application still reads."""
        self.failure: PlaitError | None = None
        """The error of a failed `ack_soon`, `nack_soon` or `reject_soon`, raised by the next `flush`."""
        self.closed = False
        self._auto_extend = auto_extend
        self._isolates = isolates
        self.tag = connection.new_tag()
        self._flow = FlowControl(connection, self.tag, prefetch_bytes)
        """Pauses delivery while `_runs` holds too many bytes. Its `clear` also resumes delivery."""
        self._runs: deque[tuple[Lease, RecordRun]] = deque()
        """The prefetched, undecoded messages: runs of consecutive records, each with its lease."""
        self._wake: Event | None = None
        self._in_flight: dict[Settlement, None] = {}
        self._abandoned = False  # whether the application has dropped its `Consumer` without closing it
        self._stopped = False  # whether delivery has ended for good; yielded messages can still be settled
        self._suspended = False  # whether delivery is paused before a move to another host
        self._paused = False  # whether the application has paused delivery
        self._attached = False  # whether CONSUME was sent on this connection, and has not failed or ended
        self._pinned_name = ""
        """The source's name with its id, if the broker knows that this consumer keeps its leases."""
        self._may_keep = False  # whether the cluster had the feature level for that when this consumer attached
        self._gap: Gap | None = None
        self._adoption: Adoption | None = None
        self._reclaim_until_s = -math.inf
        """Until then InUse is retried, because this exclusive consumer's own old registration may cause it."""
        self.confirmed = False
        """Whether the broker has accepted the current registration."""
        self.subscribe_request: Request | None = None
        """The request to resend if the shared subscription is auto-deleted before the first CONSUME succeeds."""
        self._backoff = JitteredBackoff(connection.environment.random)
        self._start()

    def _new_tracker(self) -> LeaseTracker:
        tracker = LeaseTracker(self._schedule_collect)
        tracker.source = self.queue
        tracker.subscription = self._subscription
        tracker.namespace = self.connection.namespace
        tracker.check_usable = self.connection.check_usable
        tracker.clock = self.connection.loop.time
        tracker.on_can_wait = self._collect_unless_busy
        tracker.on_ends_changed = self.watches.check
        tracker.record_bytes_max = partial(record_bytes_max, self.connection)
        return tracker

    def _start(self) -> None:
        self.connection.listeners[self] = None
        self.connection.receivers[self.tag] = self
        if self.connection.ready:
            self.on_connect()
        if self._auto_extend:
            self._renew_leases()
        self._tick(self._awake_s)

    # Interface for Consumer

    @property
    def is_receiving(self) -> bool:
        return self.confirmed and not (self._suspended or self._paused)

    @property
    def _wants_messages(self) -> bool:
        if self._gap is not None or (self._adoption is not None and not self._adoption.is_answered):
            return False  # the kept messages do not count against the prefetch yet
        return not (self._stopped or self._suspended or self._paused)

    def take(self, now_s: float) -> Leased | None:
        """Return the next decoded message if its lease is valid. May be called from another thread."""
        try:
            if self._ready[0].lease.valid_until_s <= now_s:
                return None
            message = self._ready.popleft()
        except IndexError:
            return None
        self._seen[message.partition] = message.lease.lease_id, message.offset
        return message

    def poll(self) -> Leased | None:
        """Return the next prefetched message, or None if there is none or its lease may have expired."""
        if self._ready or self._decode():
            return self.take(self.connection.loop.time())
        return None

    def has_message(self) -> bool:
        """Return whether `take` would return a message."""
        with suppress(IndexError):  # another thread took it
            return self._decode() and self._ready[0].lease.valid_until_s > self.connection.loop.time()
        return False

    def _decode(self) -> bool:
        """Fill `_ready` if it is empty, and return whether it has a message."""
        while not self._ready:
            self._ready.extend(islice(self.current, DECODE_RECORDS))
            if not self._ready and not self.next_run():
                return False
        return True

    def next_run(self) -> bool:
        """Point `current` at the next buffered range of leased messages. Return False if there is none."""
        if not self._runs:
            return False
        lease, run = self._runs.popleft()
        self._flow.remove(len(run.body))
        self.current = map(Leased, iterate_run(run), repeat(lease))
        return True

    async def wait(self) -> None:
        """Wait for deliveries. Raises Unavailable, Closed, or the error that ended the consumer."""
        error = self.error or self.connection.outage_error
        if error is not None or self.closed:
            raise error or closed_error()
        if not self._runs and self._wants_messages:
            self._flow.clear()  # resumes delivery if it was paused
        if self._attached and self._ready:
            # `take` has withheld the next message, because its lease may have expired.
            self._verify()
        elif self._attached and self._probed:
            self._probed = False
            # An empty extension answers the probe.
            any_partition = 0
            self.connection.post(Settle(self.tag, any_partition, "extend", self.lease_ms, []), ignore_reply)
        if self._wake is None or self._wake.is_set():
            self._wake = new_event()
        await self._wake.wait()

    def watch(
        self, message: Leased, on_lost: Callable[[], None], on_cancel: Callable[[], None] | None
    ) -> Callable[[], None]:
        has_missed_probe = not message.lease.valid_until_s and not self.watches
        if has_missed_probe and self._auto_extend and self._gap is None:
            self.tracker.renew(self.connection.loop.time(), older_s=0.0, span_ms=self.lease_ms)
        return self.watches.add(message, on_lost, on_cancel)

    async def mark_alone(self, message: Leased, is_alone: bool) -> None:
        """Raises LeaseLost. A cluster that is still being upgraded needs no mark, because it decides by itself."""
        lease, offset = message.lease, message.offset
        action = "alone" if is_alone else "not_alone"
        if lease.incarnation != self.tracker.incarnation:
            raise lease_lost(lease.partition, offset, action)
        if not self.connection.supports(FEATURE_WORKERS):
            return
        settlement = self.tracker.settle_ranges(lease.partition, [(lease.lease_id, offset, offset)], action)
        try:
            await settlement.confirmed(offset)
        except PlaitError as error:
            if error.reason != FEATURE_LEVEL:
                raise

    async def flush(self) -> None:
        """Wait until all acks, nacks and rejects are confirmed. Raises the errors of `*_soon` calls."""
        self.connection.check_usable()
        self._collect()
        await self._wait_for_settlements()
        lost, self.tracker.lost_records = self.tracker.lost_records, 0
        failure, self.failure = self.failure, None
        if failure is not None:
            raise failure
        if lost:
            raise LeaseLost(
                f"{plural(lost, 'lease')} expired, or ended by a claim or purge, before being settled. Such a "
                "message may be redelivered. Make processing idempotent, or use longer leases (lease_s, "
                "auto_extend).",
                records=lost,
            )

    async def cancel(self) -> None:
        """Send pending acks, nacks and rejects, requeue the remaining messages and stop delivery."""
        if self.closed:
            return
        with anyio.move_on_after(CANCEL_S):
            with suppress(PlaitError):
                while self._gap is not None:  # only the next connection can settle and requeue kept messages
                    await self.wait()
            await self._finish_settlements()
            await self._send_cancel()
        self._close()

    async def _finish_settlements(self) -> None:
        """While a leader changes, CANCEL could overtake a settlement, and count its message as failed."""
        if not self.connection.up:
            return
        self._postponed.release_all()
        self._collect()  # this can close an abandoned consumer
        if self._in_flight and not self.closed:
            self._stopped = True
            self._flow.pause()
            with anyio.move_on_after(CANCEL_S / 2):
                await self._wait_for_settlements()
            self._collect()

    async def _send_cancel(self) -> None:
        if not self.connection.up:
            return
        if not self.closed:
            self.closed = True  # prevents a second CANCEL while this one waits
            future: Future[None] = Future()
            self.connection.post(self._cancel_request(), lambda _: future.resolve(None))
            await future.wait_done()
        await self._wait_for_settlements()

    async def _wait_for_settlements(self) -> None:
        for settlement in list(self._in_flight):
            await settlement.future.wait_done()

    def stop(self) -> None:
        """Pause delivery and requeue the prefetched messages. Those already yielded keep their leases."""
        self._stopped = True
        self._release_prefetched()

    def set_paused(self, paused: bool) -> None:
        """Pause delivery and requeue the prefetched messages, or resume delivery."""
        if paused == self._paused:
            return
        self._paused = paused
        if paused:
            self._release_prefetched()
        else:
            self._resume_delivery()

    def change_prefetch(self, prefetch: int) -> None:
        """Do nothing if the broker cannot change it now."""
        if prefetch != self.prefetch and self.confirmed and self.connection.supports(FEATURE_WORKERS):
            self.prefetch = prefetch
            self.connection.post(ChangePrefetch(self.tag, prefetch), ignore_reply)

    def release_waiting(self) -> None:
        """Requeue the prefetched messages, if there are any. Delivery resumes when the application next waits."""
        if self._ready or self._runs:
            self._release_prefetched()

    def _resume_delivery(self) -> None:
        if self._wants_messages:
            self._flow.clear()
        self._notify()

    def _release_prefetched(self) -> None:
        if (self._attached or self._gap is not None) and not self.closed:
            self._flow.pause()
            for message in self._take_current():
                self.release(message.lease, message.offset)
            while self._runs:
                lease, run = self._runs.popleft()
                for offset in range(run.first_offset, run.first_offset + run.count):
                    self.release(lease, offset)
        self._notify()

    def abandon(self) -> None:
        """Cancel a garbage-collected consumer once its yielded messages are settled or their leases expire."""
        if not self.closed and not self._abandoned:
            self._abandoned = True
            self._auto_extend = False
            self.drop_runs()
            self._end_if_abandoned()
            self.connection.timers.call_later(self.lease_ms / 1000, self.cancel_soon)

    # Leaving a host that is slow or stopping

    @property
    def may_move(self) -> bool:
        """Whether this consumer can safely detach, and attach again on another host.

        An exclusive consumer could lose its place to another, and a transaction needs its leases until it ends.
        """
        return self.confirmed and not self.options.get("exclusive") and not self.tracker.has_transactions

    @property
    def may_detach(self) -> bool:
        return not self.closed and (self._may_keep or self._is_settled)

    @property
    def _is_settled(self) -> bool:
        return not (self.tracker.open_records or self.tracker.has_unsent or self._in_flight)

    def suspend(self) -> None:
        self._suspended = True
        self._release_prefetched()

    def resume(self) -> None:
        self._suspended = False
        self._resume_delivery()

    def detach(self) -> None:
        """Cancel the registration, so that the deliveries on their way here do not count as failed."""
        if not self._is_settled:
            self._keep_leases()
            return
        self._postponed.release_all()
        self._collect()
        self.connection.post(self._cancel_request(), ignore_reply)
        self._detached()

    def on_connection_ending(self) -> None:
        if self.confirmed and self._pinned_name and not self.closed:
            self._keep_leases()

    def on_leases_kept(self) -> None:
        if not self.closed:
            gap = self._gap or self._begin_gap()
            gap.is_begun_by_broker = True
            self._release_prefetched()
            self._detached()

    def _keep_leases(self) -> None:
        """End the registration, but not the leases of the messages that the application has."""
        self._release_prefetched()
        self._postponed.release_all()
        if self._auto_extend:  # so that the gap may last a whole lease
            self.tracker.renew(self.connection.loop.time(), older_s=0.0, span_ms=self.lease_ms)
        self._collect()
        if self.closed:  # it was abandoned, and has now settled everything
            return
        request = KeepLeases(self.tag, self._last_unsettled())
        gap = self._begin_gap()

        def give_up() -> None:
            if self._gap is gap and not gap.is_begun_by_broker:
                self._forget_leases()

        def on_response(reply: Reply) -> None:
            if not isinstance(reply, Ok):
                self.connection.timers.call_later(UNCONFIRMED_GAP_S if reply.unknown else 0, give_up)

        self.connection.post(request, on_response)
        self._detached()

    def _last_unsettled(self) -> list[tuple[int, int, int]]:
        """Return `seen` for only the partitions with leases to keep, because the broker waits for each of them."""
        settling = {settlement.partition for settlement in self._in_flight}
        seen = {partition: last for partition, last in self._seen.items() if partition in settling}
        # `_seen` can lack a message that another thread is just taking.
        for partition, ranges in self.tracker.open_ranges().items():
            last_open = max((lease_id, last) for lease_id, _, last in ranges)
            seen[partition] = max(last_open, seen.get(partition, last_open))
        return [(partition, *last) for partition, last in sorted(seen.items())]

    def _begin_gap(self) -> Gap:
        gap = self._gap = Gap()
        # A transaction's ack may precede the next CONSUME, and a new queue of this name has the same lease ids.
        self.tracker.source = self._pinned_name

        def give_up() -> None:
            if self._gap is gap:
                self._forget_leases()

        self.connection.timers.call_later(self.lease_ms / 1000, give_up)
        return gap

    def _end_gap(self, gap: Gap) -> None:
        """Carry on with the kept leases, now that the consumer is attached again."""
        self._gap = None
        self.tracker.source = self.queue
        for settlement, request in gap.waiting:
            self._send(settlement, request)
        if self._auto_extend:
            self.tracker.renew(self.connection.loop.time(), older_s=0.0, span_ms=self.lease_ms)
        self._adoption = Adoption(self.connection, self.tag, self._resume_delivery)
        self._adoption.start(self.tracker.open_ranges())
        self._collect()

    def _fail_waiting(self, gap: Gap) -> None:
        for settlement, _ in gap.waiting:
            self._fail(settlement, _unsent_error())
        gap.waiting.clear()

    # Connection events

    def on_connect(self) -> None:
        if self._attached or self.closed:
            return
        # Another consumer could take the place of an exclusive one in the gap.
        keeps = self._auto_extend and not self.options.get("exclusive")
        if not self.connection.supports(FEATURE_KEEP):
            keeps = False
            self._forget_leases()
        if self._gap is not None and self._is_settled:
            self._forget_leases()  # there is nothing to carry on with
        is_ending = self._abandoned or self._stopped
        if is_ending and self._gap is None:
            self._close()
            return
        self._attached = True
        options = {**self.options, "probe": True}
        if keeps:
            options["keep"] = True
        if self._isolates and self.connection.supports(FEATURE_WORKERS):
            options["isolates"] = True
        if self._gap is not None:
            options["throttled"] = True
            self._flow.start_paused()
        prefetch = 0 if is_ending else self.prefetch
        request = Consume(self.tag, self.tracker.source, self._subscription, prefetch, self.lease_ms, options)
        self.connection.post(request, partial(self._on_consume_response, request))

    def on_disconnect(self) -> None:
        self._detached()
        if self.connection.closed or self.connection.fatal is not None:
            self._forget_leases()
        elif self._gap is not None and self.connection.outage_error is not None:
            self._fail_waiting(self._gap)
        self._notify()

    def _detached(self) -> None:
        """Discard buffered messages after the broker has dropped this consumer, and the leases unless kept."""
        if self.confirmed and self.options.get("exclusive"):
            self._reclaim_until_s = self.connection.loop.time() + self.lease_ms / 1000 + RECLAIM_S
        self._attached = False
        self.confirmed = False
        self._runs.clear()
        self._flow.clear()
        self.current = iter(())
        if self._gap is None:
            self._forget_leases()
        elif self._adoption is not None:
            self._adoption.cancel()

    def on_deliver(self, deliver: Deliver) -> None:
        if self._abandoned or self.error is not None or not (self._attached or self._gap):
            return  # CANCEL will requeue them
        now_s = self.connection.loop.time()
        if (
            not deliver.runs
        ):  # a lease has timed out or a message was cancelled, and the broker probes the consumer
            self._probed = True
            self.tracker.mark_unverified()
            if self._auto_extend and self.watches:  # the response says which lease it was
                self.tracker.renew(now_s, older_s=0.0, span_ms=self.lease_ms)
        for delivered in deliver.runs:
            run = delivered.run
            lease = self.tracker.grant(
                deliver.partition, delivered.lease_id, run.first_offset, run.count, delivered.deliveries, now_s
            )
            # The delivery may have waited in the socket since `_awake_s`; see `_tick`.
            lease.valid_until_s = lease.ends_s = self._awake_s + self.lease_ms / 1000
            self._runs.append((lease, run))
            self._flow.add(len(run.body))
        if self._stopped or self._suspended or self._paused or self._gap:
            self._release_prefetched()  # these were sent before the broker paused delivery
        self._notify()

    def on_gone(self, error: PlaitError) -> None:
        if error.retriable and not self._abandoned:  # the queue's leader is changing
            self._detached()
            self._attach_later()
        else:
            self.error = error
            self.drop_runs()
            self._forget_leases()
        self._notify()

    def _on_consume_response(self, consume: Consume, reply: Reply) -> None:
        if isinstance(reply, Ok):
            self._backoff.reset()
            self.subscribe_request = None
            self.confirmed = True
            self._pinned_name = ""
            self._may_keep = False
            if "keep" in consume.options:
                attached = read_result(Attached, reply)
                self._pinned_name = PinnedName(self.queue, self.connection.cluster_id, attached.topic_id).encode()
                self._may_keep = attached.may_keep
            if self._gap is not None:
                self._end_gap(self._gap)
            if self._paused and not self.closed:
                self._flow.pause()
            elif "throttled" in consume.options:
                self._resume_delivery()
            self._notify()
            return
        self._attached = False
        request = self.subscribe_request
        may_send = self.connection.up and not self.closed
        if isinstance(reply, NotFound) and consume.name != self.queue:
            # The source of the kept leases is gone, but there may be a new one of its name.
            self._forget_leases()
            self._attach_later()
        elif isinstance(reply, NotFound) and request is not None and may_send:
            # The shared subscription was deleted when its last consumer left, so create it again.
            self.connection.post(request, self._on_resubscribed)
        elif reply.retriable or (isinstance(reply, InUse) and self.connection.loop.time() < self._reclaim_until_s):
            self._attach_later()
        else:
            self.on_gone(reply)

    def _on_resubscribed(self, reply: Reply) -> None:
        if isinstance(reply, Ok) or reply.retriable:
            self._attach_later()
        else:
            self.on_gone(reply)

    def _attach_later(self) -> None:
        if self.connection.up:  # otherwise `on_connect` reattaches
            self.connection.timers.call_later(self._backoff.next_s(), self._reattach)

    def _reattach(self) -> None:
        if self.connection.ready:
            self.on_connect()

    # Settlements

    def _schedule_collect(self) -> None:
        if self._gap is None:
            self.connection.before_write(self._collect)
        else:  # without a connection, `before_write` would collect the settlement before it has its ranges
            self.connection.timers.call_later(0, self._collect)

    def _collect_unless_busy(self) -> None:
        if self._runs or self._ready:
            self.connection.timers.call_later(ACK_LINGER_S, self._collect)
        else:
            self._schedule_collect()

    def _collect(self) -> None:
        """Send the settlements that the tracker has batched."""
        for settlement in self.tracker.collect():
            if not self._attached and self._gap is None:
                self._fail(settlement, _unsent_error())
                continue
            self._in_flight[settlement] = None
            for frame in settlement.frames():
                ranges = [(lease_id, first, last) for lease_id, first, last in frame]
                request = Settle(
                    self.tag, settlement.partition, settlement.action, settlement.span_ms, ranges, settlement.error
                )
                self._send(settlement, request)
        self._end_if_abandoned()

    def _send(self, settlement: Settlement, request: Settle) -> None:
        if self._gap is not None:
            self._gap.waiting.append((settlement, request))
            if self.connection.outage_error is not None:
                self._fail_waiting(self._gap)
        elif request.action == "release" and request.span_ms:
            self._postpone(settlement, request)
        elif settlement.outcomes and self.connection.supports(FEATURE_JOBS):
            self._send_outcomes(settlement, request, settlement.outcomes)
        elif request.action == "progress" and not self.connection.supports(FEATURE_JOBS):
            self._in_flight.pop(settlement, None)
            settlement.on_response([])
        else:
            sent = replace(request, action=self._extension) if settlement.renews else request
            self.connection.post(sent, partial(self._on_settle_response, settlement, request))

    @property
    def _extension(self) -> str:
        """The action that extends leases, and tells of cancelled messages if the broker can."""
        return "renew" if self.connection.supports(FEATURE_JOBS) else "extend"

    def _send_outcomes(
        self, settlement: Settlement, request: Settle, outcomes: dict[tuple[int, int], bytes]
    ) -> None:
        """Settle jobs. A cluster that is still being upgraded stores no outcomes, and gets `request` instead."""
        on_settled = partial(self._on_settle_response, settlement, request)

        def on_response(reply: Reply) -> None:
            if not isinstance(reply, Ok) and reply.reason == FEATURE_LEVEL:
                self.connection.post(request, on_settled)
            else:
                on_settled(reply)

        jobs = SettleJobs(
            self.tag, request.partition, request.action, request.span_ms, request.ranges, request.error
        )
        payload = msgpack.encode([Raw(outcomes[job]) for job in sorted(outcomes)])  # in the order of the ranges
        self.connection.post(jobs, on_response, [payload])

    def _postpone(self, settlement: Settlement, request: Settle) -> None:
        """Send a release with a delay. If the broker cannot delay it, hold the messages for that time."""

        def hold() -> None:
            partition = request.partition
            if self.closed:
                instead = Settle(self.tag, partition, "release", 0, request.ranges)
            else:
                span_ms = self._postponed.hold(partition, request.ranges, request.span_ms)
                instead = Settle(self.tag, partition, "extend", span_ms, request.ranges)
            self.connection.post(instead, partial(self._on_settle_response, settlement, instead))

        def on_response(reply: Reply) -> None:
            if not isinstance(reply, Ok) and reply.reason == FEATURE_LEVEL:
                hold()
            else:
                self._on_settle_response(settlement, request, reply)

        if self.connection.supports(FEATURE_POSTPONE):
            self.connection.post(request, on_response)
        else:
            hold()

    def _on_settle_response(self, settlement: Settlement, request: Settle, reply: Reply) -> None:
        if isinstance(reply, Ok):
            settled = read_result(Settled, reply)
            if settled.lost and settlement.unknown_outcome is not None and request.action != "extend":
                self._fail(settlement, settlement.unknown_outcome)
                return
            settlement.on_response(settled.lost, settled.cancelled)
            if settlement.future.done:
                self._in_flight.pop(settlement, None)
                if settlement.renews and (settlement.lost or settlement.cancelled):
                    self.watches.check()
                if settlement.unawaited:
                    self.tracker.lost_records += sum(last - first + 1 for first, last in settlement.lost)
        elif self._gap is not None and (self._gap.is_begun_by_broker or reply.retriable):
            if reply.unknown and not self._gap.is_begun_by_broker:
                settlement.unknown_outcome = reply
            self._gap.waiting.append((settlement, request))
        else:
            # NotFound means that the broker ended this consumer and its notification has not arrived yet.
            ended = isinstance(reply, NotLeader | NotFound)
            self._fail(settlement, _leader_changed_error() if ended else reply)

    def _fail(self, settlement: Settlement, error: PlaitError) -> None:
        error = settlement.unknown_outcome or error
        self._in_flight.pop(settlement, None)
        settlement.future.reject(error)
        if settlement.unawaited:
            self.failure = error

    def _renew_leases(self) -> None:
        if self._auto_extend and not self.closed:
            interval_s = self.lease_ms / 1000 / EXTENSIONS_PER_LEASE
            # Leases that are younger than half an interval can wait for the next round.
            if self._gap is None:
                self.tracker.renew(anyio.current_time(), older_s=interval_s / 2, span_ms=self.lease_ms)
            self.connection.timers.call_later(interval_s, self._renew_leases)

    # Lease validity

    def _tick(self, awake_s: float) -> None:
        """Note that the event loop was running at `awake_s`, and schedule the next check.

        While the application blocks the loop, deliveries wait in the socket and their leases run down. So a new
        lease is counted from the last such time.
        """
        if not self.closed:
            self._awake_s = awake_s
            # This also runs while the connection is down, when nothing can be released.
            if self.connection.up and not self._auto_extend and not self.has_claimed:
                half_lease_s = self.lease_ms / 1000 / 2
                self._release_unseen(awake_s + half_lease_s)
            interval_s = max(TICK_MIN_S, self.lease_ms / 1000 / EXTENSIONS_PER_LEASE)
            late_s = awake_s + 2 * interval_s  # a whole interval after the check is due
            self.connection.timers.call_later(interval_s, partial(self._check_awake, late_s))

    def _release_unseen(self, before_s: float) -> None:
        """Requeue each message that is its partition's only prefetched one and may expire before `before_s`.

        When a lease expires, the broker counts a failed delivery only if the consumer held no other message of the
        partition. So it would blame such a lone message, although the application never saw it.
        """
        runs_by_partition = Counter(lease.partition for lease, _ in self._runs)
        expiring = [
            (lease, run)
            for lease, run in self._runs
            if run.count == 1 and runs_by_partition[lease.partition] == 1 and lease.valid_until_s < before_s
        ]
        for lease, run in expiring:
            self._runs.remove((lease, run))
            self._flow.remove(len(run.body))
            self.release(lease, run.first_offset)
        if expiring:
            self._flow.pause()  # otherwise the broker could deliver them here again at once

    def release(self, lease: Lease, offset: int) -> None:
        """Requeue a record without raising its delivery count."""
        self.tracker.settle(lease, offset, "release")

    def _check_awake(self, late_s: float) -> None:
        """Call `_tick`, but only after a ping if this timer fired after `late_s`.

        A late timer means that the event loop was blocked, so old deliveries may wait in the socket. They arrive
        before the ping's response, and so their leases are still counted from the earlier `_awake_s`.
        """
        now_s = anyio.current_time()
        if now_s > late_s and self.connection.up and not self.closed:
            self.connection.post(Ping(), lambda _: self._tick(now_s))
        else:
            self._tick(now_s)

    def _verify(self) -> None:
        """Extend the lease of the next messages to learn which of them this consumer still holds."""
        if self._verifying:
            return
        try:
            message = self._ready[0]
        except IndexError:  # another thread took it
            return
        self._verifying = True
        lease = message.lease
        ranges = [(lease.lease_id, message.offset, lease.last)]
        self.connection.post(
            Settle(self.tag, lease.partition, self._extension, self.lease_ms, ranges),
            partial(self._verified, lease, message.offset, anyio.current_time() + self.lease_ms / 1000),
        )

    def _verified(self, lease: Lease, first_verified: int, until_s: float, reply: Reply) -> None:
        """Handle the response to `_verify`: drop the messages whose lease was lost, and offer the others."""
        if not isinstance(reply, Ok):
            self.connection.timers.call_later(self._backoff.next_s(), self._end_verifying)
            return
        lost: set[int] = set()
        settled = read_result(Settled, reply)
        lease.cancelled = [*lease.cancelled, *settled.cancelled]
        for first, last in settled.lost:
            lost.update(range(first, last + 1))
        if lost:
            for message in self._take_current():
                if message.lease is lease and message.offset in lost:
                    self.tracker.untrack(lease, message.offset)
                else:
                    self._ready.append(message)
        lease.valid_until_s = until_s
        for offset in range(lease.first, first_verified):  # already yielded, and not extended
            lease.set_end(offset, lease.end_s(offset))
        lease.ends_s = until_s
        self._end_verifying()

    def _end_verifying(self) -> None:
        self._verifying = False
        self._notify()

    def _take_current(self) -> list[Leased]:
        """Remove and return the current lease's unread messages. Safe while another thread calls `take`."""
        messages = []
        with suppress(IndexError):
            while True:
                messages.append(self._ready.popleft())
        return [*messages, *self.current]

    # Shutdown

    def _cancel_request(self) -> Cancel:
        """Build a CANCEL that names the last message the application saw in each partition.

        Without that list, the broker assumes a crash and redelivers the messages singly to find a poison message.
        """
        self.drop_runs()
        self.watches.report_all()
        # If the application raised while it held several messages, any of them may be the poison message.
        is_culprit_unknown = self.failed and self.tracker.open_records > 1
        if is_culprit_unknown:
            return Cancel(self.tag)
        return Cancel(self.tag, [(partition, *last) for partition, last in sorted(self._seen.items())])

    def drop_runs(self) -> None:
        """Discard prefetched messages. The broker requeues them on CANCEL."""
        for lease, run in self._runs:
            self.tracker.release(lease, count=run.count)  # only stops tracking them, and sends nothing
        self._runs.clear()
        for message in self._take_current():
            self.tracker.release(message.lease, 1)
        self.current = iter(())

    def _forget_leases(self) -> None:
        self._ready.clear()
        self._seen.clear()
        self._postponed.forget()
        if self._adoption is not None:
            self._adoption.cancel()
        if self._gap is not None:
            self._fail_waiting(self._gap)
            self._gap = None
            self.tracker.source = self.queue
            self._notify()
        for settlement in self.tracker.forget():
            self._fail(settlement, _unsent_error())
        self.watches.check()

    def _end_if_abandoned(self) -> None:
        if self._abandoned and not self.tracker.open_records and self._gap is None:
            self.cancel_soon()

    def cancel_soon(self) -> None:
        """Cancel without waiting for the response. Unsettled messages are requeued."""
        if not self.closed:
            self.closed = True
            self._postponed.release_all()
            self._collect()
            if self.connection.up:
                future: Future[None] = Future()
                self.connection.cancellations[future] = None
                self.connection.post(self._cancel_request(), partial(self._on_cancelled, future))
            self._close()

    def _on_cancelled(self, future: Future[None], reply: Reply) -> None:
        del self.connection.cancellations[future]
        future.resolve(None)

    def _close(self) -> None:
        self.closed = True
        self._runs.clear()
        self.current = iter(())
        self.connection.listeners.pop(self, None)
        self.connection.receivers.pop(self.tag, None)
        self._forget_leases()
        self._notify()

    def _notify(self) -> None:
        if self._wake is not None:
            self._wake.set()


class Consumer:
    """An iterator of leased messages: `async for message in queue.consume()`.

    Consumers of one queue compete for its messages. Each holds up to `prefetch` leases, which `auto_extend` renews
    while the consumer is open. The consumer reattaches automatically after a lost connection. Its unacknowledged
    messages are then redelivered, and acknowledging the old copies raises LeaseLost. But with `auto_extend`, they
    keep their leases through a node's graceful restart, if the client reconnects before they time out.

    Leaving `async with queue.consume() as consumer:` requeues unsettled messages immediately. A consumer that is
    dropped without closing does so once the messages you received are settled. Prefetched messages that you never
    saw are requeued without counting as delivered.
    """

    def __init__(
        self,
        attach: Callable[..., Attachment],
        prefetch: int,
        partitions: int = 1,
        idle_timeout_s: Duration | None = None,
    ) -> None:
        self._idle_timeout_s = math.inf if idle_timeout_s is None else seconds(idle_timeout_s)
        if not isinstance(self._idle_timeout_s, int | float) or not self._idle_timeout_s > 0:
            raise SettingInvalid(f"idle_timeout_s must be above 0 seconds, or None, got {idle_timeout_s!r}.")
        self._stopped = False
        self._paused = False
        self._attach = attach
        self._partitions = partitions
        self._attachment: Attachment | None = None
        self._records_per_loop_turn = max(1, min(YIELD_RECORDS_MAX, prefetch // 4))
        self._left = self._records_per_loop_turn
        """How many more messages to return before the event loop gets a turn."""
        self._closed = False

    async def start(self) -> None:
        """Start receiving messages. Iteration calls this automatically. Raises Closed after `aclose`."""
        if self._closed:
            raise closed_error()
        if self._attachment is None:
            attachment = self._attachment = self._attach()
            finalizer = weakref.finalize(self, attachment.connection.schedule_cleanup, attachment.abandon)
            finalizer.atexit = False
            attachment.set_paused(self._paused)
            if self._stopped:
                attachment.stop()

    def stop(self) -> None:
        """End iteration after the current message. Safe to call from a signal handler or any thread.

        Messages already received keep their leases and can still be settled. Prefetched messages are requeued
        without counting as delivered. A stopped consumer cannot be restarted.
        """
        self._stopped = True
        attachment = self._attachment
        if attachment is not None:
            attachment.connection.timers.call_threadsafe(attachment.stop)

    def pause(self) -> None:
        """Stop deliveries until `resume`, also across reconnects. Iteration waits meanwhile.

        Messages already received keep their leases. Prefetched messages are requeued without counting as
        delivered.
        """
        self._set_paused(True)

    def resume(self) -> None:
        """Start deliveries again after `pause`."""
        self._set_paused(False)

    def _set_paused(self, paused: bool) -> None:
        self._paused = paused
        if self._attachment is not None:
            self._attachment.set_paused(paused)

    def _isolate_suspects(self) -> None:
        """Have crashes count only against messages that `_mark_alone` has named. Call this before `start`."""
        self._attach = partial(self._attach, isolates=True)

    async def _mark_alone(self, message: Leased, is_alone: bool) -> None:
        assert self._attachment is not None, "the message is from this consumer"
        await self._attachment.mark_alone(message, is_alone)

    def watch_lease(
        self, message: Leased, callback: Callable[[], None], on_cancel: Callable[[], None] | None = None
    ) -> Callable[[], None]:
        """Call `callback` once, on the event loop, if `message` loses its lease. Return a function that cancels.

        A lease is lost when the connection fails, the consumer ends or the broker refuses to renew it, or shortly
        before it times out. The callback does not run once this `message` is settled or a transaction has it.
        `on_cancel` is called in the same way if `Queue.cancel` names the message, which keeps its lease.
        """
        assert self._attachment is not None, "the message is from this consumer"
        return self._attachment.watch(message, callback, on_cancel)

    async def postpone(self, message: Leased, delay_s: Duration) -> None:
        """Requeue a message after `delay_s` seconds (at most 24 days), without counting this delivery.

        The message keeps its TTL and its place in its message group. Raises the same errors as `nack`.
        """
        await message._settle("release", delay_s)

    async def claim(
        self,
        *,
        idle_s: Duration | None = None,
        offsets: Iterable[tuple[int, int]] | None = None,
        limit: int = CLAIM_RECORDS,
        counts: bool = True,
    ) -> Sequence[tuple[int, int]]:
        """Take over up to `limit` messages from other consumers, and return their (partition, offset) pairs.

        `idle_s` is the minimum time held, in seconds. `offsets` selects (partition, offset) pairs; without it, the
        oldest deliveries are claimed first. Claimed messages arrive through normal iteration with a new lease, and
        their previous consumer gets LeaseLost when settling them. With `counts`, the claim counts as a delivery,
        and a message at `max_deliveries` is dead-lettered instead.

        Raises SettingInvalid if `limit` is below 1, or neither `idle_s` nor `offsets` is given.
        """
        await self.start()
        assert self._attachment is not None, "started"
        positions = None if offsets is None else list(offsets)
        if positions is None and idle_s is None:
            raise SettingInvalid("Specify which messages to claim with `idle_s`, `offsets` or both.")
        if limit < 1:
            raise SettingInvalid(f"limit must be at least 1, got {limit}.")
        if positions is None:
            attachment = self._attachment
            self._partitions = await current_partition_count(
                attachment.connection, attachment.queue, self._partitions
            )
        self._attachment.has_claimed = True
        connection = self._attachment.connection
        tag = self._attachment.tag
        return await claim(connection, tag, self._partitions, positions, seconds(idle_s or 0), limit, counts)

    async def flush(self) -> None:
        """Wait until all acks, nacks and rejects so far, including those from `ack_soon`, are durable.

        Raises LeaseLost or OutcomeUnknown if any failed; those messages may be redelivered.
        """
        if self._attachment is not None:
            await self._attachment.flush()

    async def aclose(self) -> None:
        """Send pending acks, nacks and rejects, requeue the remaining messages and close the consumer.

        A failed `ack_soon` is not reported here, and its message may be redelivered. Call `flush` first to check.
        """
        self._closed = True
        attachment = self._attachment
        if attachment is not None and not attachment.closed:
            attachment.drop_runs()
            await attachment.cancel()

    def release_soon(self, message: Leased) -> None:
        """Requeue an unprocessed message without waiting. This delivery does not count toward `max_deliveries`."""
        if self._attachment is not None and message.reserve_settlement():
            self._attachment.release(message.lease, message.offset)

    def take_ready(self, limit: int) -> list[Leased]:
        """Return up to `limit` prefetched messages without waiting."""
        return list(islice(iter(self._poll, None), limit))

    def _poll(self) -> Leased | None:
        return None if self._attachment is None or self._stopped else self._attachment.poll()

    def __aiter__(self) -> Consumer:
        return self

    async def __anext__(self) -> Leased:
        self._left -= 1
        attachment = self._attachment
        if self._left > 0 and attachment and not self._stopped:
            message = attachment.poll()
            if message is not None:
                return message
        while await self._wait_for_message():
            if self._attachment is not None:
                message = self._attachment.poll()
                if message is not None:
                    return message
        raise StopAsyncIteration

    async def __aenter__(self) -> Consumer:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._attachment is not None:
            self._attachment.failed = error is not None
        if is_orderly(error):  # not a cancellation or Ctrl-C, which must not wait
            await self.aclose()
        elif self._attachment is not None:
            self._closed = True
            self._attachment.cancel_soon()

    async def _wait_for_message(self) -> bool:
        """Yield to the event loop, then wait until a message is ready. Return False if iteration has ended."""
        self._left = self._records_per_loop_turn
        if self._attachment is None:
            if self._stopped:
                return False
            await self.start()
        attachment = self._attachment
        assert attachment is not None, "started"
        if not self._closed and not self._stopped:
            attachment.connection.check_usable()
        await checkpoint()
        clock = attachment.connection.loop.time
        idle_at_s = clock() + self._idle_timeout_s
        while not self._closed and not self._stopped:
            if attachment.has_message():
                return True
            if self._idle_timeout_s == math.inf or not attachment.is_receiving:
                await attachment.wait()
                idle_at_s = clock() + self._idle_timeout_s  # an outage is not an empty queue
                continue
            with anyio.CancelScope(deadline=idle_at_s) as idle:
                await attachment.wait()
            if idle.cancelled_caught and attachment.is_receiving and not attachment.has_message():
                self._stopped = True
        if self._stopped:
            attachment.stop()
        return False


def check_prefetch(prefetch: int) -> None:
    """Raise SettingInvalid unless `prefetch` is a non-negative integer."""
    if type(prefetch) is not int or prefetch < 0:
        raise SettingInvalid(f"prefetch must be an integer of at least 0, got {prefetch!r}.")


def _unsent_error() -> LeaseLost:
    return LeaseLost(
        "The connection was lost before this settlement was sent, so the messages may be redelivered. "
        "Make processing idempotent."
    )


def _leader_changed_error() -> LeaseLost:
    return LeaseLost(
        "The queue's leader changed or was lost before this settlement was applied, so the messages may be "
        "redelivered. Make processing idempotent."
    )
