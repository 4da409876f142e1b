"""The consumers of one connection, identified by tag: CONSUME, DELIVER, SETTLE, FLOW, CLAIM and CANCEL.

All consumers pause while the write buffer is full. A consumer's leases are requeued when it ends, unless they are
*kept* for the client's next connection: by KEEP_LEASES, or by a shutdown if the consumer has the option `keep`.

An `Attachment` is the broker's handle for a consumer. Records arrive in *runs*, each a range of consecutive
offsets under one lease.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from gateways.native.context import SessionContext
from gateways.native.limits import FRAME_BYTES_MARGIN
from node.broker import Attachment, ConsumerOptions, Renewed, Settled
from plait.wire import Buffer
from plait.wire.batch import RecordRun, positions
from plait.wire.errors import (
    FEATURE_LEVEL,
    BadRequest,
    LimitReached,
    NotFound,
    PlaitError,
    Unavailable,
)
from plait.wire.native import responses
from plait.wire.native.declaration import Request
from plait.wire.native.features import PRIORITY_MAX
from plait.wire.native.fields import boolean, integer
from plait.wire.native.pinning import unpinned
from plait.wire.native.requests import core
from plait.wire.native.requests.jobs import SettleJobs
from plait.wire.native.requests.queue_admin import Claim
from plait.wire.native.requests.transactions import TakeInTransaction
from plait.wire.native.responses import DELIVER_RUNS_MAX, Delivered, Leased
from replication.runtime.promise import Promise, all_of

DELIVER_BYTES = 1024 * 1024
"""Target payload size of a DELIVER frame. Consecutive records from one large batch may exceed it."""


CONSUME_OPTIONS = {
    "priority": integer(-PRIORITY_MAX, PRIORITY_MAX),
    "exclusive": boolean,
    "probe": boolean,
    "keep": boolean,
    "throttled": boolean,
    "isolates": boolean,
}
"""Validators for the options of CONSUME."""


class _Consumer:
    """One consumer on a connection. `attachment` is None until the broker has accepted it."""

    __slots__ = (
        "_consumers",
        "attachment",
        "closed",
        "keeps_leases",
        "promise",
        "source",
        "starts_throttled",
        "supports_probes",
        "tag",
    )

    def __init__(self, consumers: SessionConsumers, tag: int, source: tuple[str, str]) -> None:
        self._consumers = consumers
        self.tag = tag
        self.source = source
        """The name of the queue or topic, and of the subscription."""
        self.promise: Promise[Attachment] | None = None
        """Completes when the broker accepts or refuses the consumer, and then calls `attached`."""
        self.attachment: Attachment | None = None
        self.closed = False
        self.supports_probes = False
        """Whether the client answers a *probe*, an empty DELIVER, once it is ready for more records."""
        self.keeps_leases = False
        """Whether the client will adopt the leases on its next connection, if this node stops."""
        self.starts_throttled = False

    @property
    def held(self) -> int:
        return self.attachment.held if self.attachment is not None else 0

    def attached(self, promise: Promise[Attachment]) -> None:
        attachment = promise.value
        if attachment is None:  # attaching failed
            self.closed = True
            self._consumers.forget(self)
        elif self.closed:
            attachment.detach()
        else:
            self.attachment = attachment
            attachment.on_timeout = lambda: self._consumers.stall(self, attachment)
            if self.starts_throttled:
                attachment.throttle(True)
            if self._consumers.paused:
                attachment.pause()

    def deliver(self, partition: int, runs: Sequence[Leased]) -> None:
        """Forward leased records to the client. Never raises."""
        if not self.closed:
            self._consumers.deliver(self.tag, partition, runs)

    def on_closed(self, error: PlaitError) -> None:
        """Notify the client that the broker ended this consumer. Never raises."""
        if not self.closed:
            self._consumers.on_closed(self, error)

    def detach(
        self,
        *,
        cancelled: bool = False,
        seen: dict[int, tuple[int, int]] | None = None,
        excused: bool = False,
        held_by_others: int = 0,
    ) -> Promise[None] | None:
        """End the consumer; see `Attachment.detach`. If it is still attaching, return None and detach later."""
        self.closed = True
        if self.attachment is not None:
            return self.attachment.detach(
                cancelled=cancelled, seen=seen, excused=excused, held_by_others=held_by_others
            )
        if self.promise is not None:
            self.promise.abandon()
        return None


class SessionConsumers:
    __slots__ = ("_by_tag", "_client", "_deliver_bytes_max", "_session", "_stalled", "paused")

    def __init__(self, session: SessionContext, client: str, max_frame_bytes: int) -> None:
        self._session = session
        self._client = client
        self._deliver_bytes_max = max_frame_bytes - FRAME_BYTES_MARGIN
        self._by_tag: dict[int, _Consumer] = {}
        self._stalled: dict[_Consumer, Attachment] = {}
        """The consumers that are paused after a lease timeout, until their client shows that it is alive."""
        self.paused = False

    def consume(self, request: core.Consume) -> None:
        """Attach a new consumer, then reply. Raises BadRequest or LimitReached."""
        limits = self._session.limits
        if request.tag in self._by_tag:
            raise BadRequest(f"tag {request.tag} is in use on this connection; choose another one")
        if len(self._by_tag) >= limits.consumers_max:
            raise LimitReached(
                f"this connection has {limits.consumers_max} consumers, which is its limit; nothing was done: "
                f"cancel one or open another connection",
                reason="connection_consumers",
            )
        if request.prefetch > limits.prefetch_records_max:
            raise BadRequest(f"CONSUME: prefetch must be at most {limits.prefetch_records_max}; nothing was done")
        session = self._session
        consumer = _Consumer(self, request.tag, (unpinned(request.name), request.subscription))
        options = dict(_options(request.options))
        consumer.supports_probes = options.pop("probe", False)
        consumer.keeps_leases = options.pop("keep", False)
        consumer.starts_throttled = options.pop("throttled", False)
        wanted = ConsumerOptions(request.prefetch, request.lease_ms, self._client, **options)
        promise = session.broker.consumers.attach(request.name, request.subscription, wanted, consumer)
        self._by_tag[request.tag] = consumer
        consumer.promise = promise
        promise.then(consumer.attached)

        def accepted(attachment: Attachment) -> list[Buffer]:
            fields = (attachment.topic_id, attachment.may_keep_leases) if consumer.keeps_leases else ()
            return responses.ok(request.correlation, *fields)

        session.reply_with(request.correlation, promise, accepted)

    def settle(self, request: core.Settle | SettleJobs, outcomes: Sequence[bytes] = ()) -> None:
        """Acknowledge, requeue or reject delivered records, or extend their leases. Raises NotFound."""
        attachment = self._attachment_of(request.tag, "settled")
        correlation = request.correlation

        def settled(value: Settled | Renewed) -> list[Buffer]:
            lost = [list(offsets) for offsets in value.lost]
            if request.action == "renew" and isinstance(value, Renewed):
                return responses.ok(correlation, value.records, lost, [list(each) for each in value.cancelled])
            return responses.ok(correlation, value.records, lost)

        self._session.counters.settles += 1
        items = list(request.ranges)
        action = "extend" if request.action == "renew" else request.action
        promise = attachment.settle(request.partition, action, request.span_ms, items, request.error, outcomes)
        self._session.reply_with(correlation, promise, settled)

    def on_acked_in_transaction(self, request: TakeInTransaction) -> None:
        """Tell the consumer whose records these are. The request has no tag, so its source must identify it."""
        source = unpinned(request.name), request.subscription
        consumers = [consumer for consumer in self._by_tag.values() if consumer.source == source]
        if len(consumers) == 1 and consumers[0].attachment is not None:
            consumers[0].attachment.on_acked_in_transaction(request.partition, request.ranges)

    def flow(self, request: core.Flow) -> None:
        """Pause or resume deliveries of further records to a consumer. Raises NotFound for an unknown tag."""
        attachment = self._attachment_of(request.tag)
        attachment.throttle(request.throttled)
        self._session.write_buffer.append(responses.ok(request.correlation))

    def change_prefetch(self, request: core.ChangePrefetch) -> None:
        """Raises BadRequest, or NotFound for an unknown tag."""
        limit = self._session.limits.prefetch_records_max
        if not 1 <= request.prefetch <= limit:
            raise BadRequest(f"CHANGE_PREFETCH: prefetch must be from 1 to {limit}; nothing was done")
        self._attachment_of(request.tag).set_prefetch(request.prefetch)
        self._session.write_buffer.append(responses.ok(request.correlation))

    def _attachment_of(self, tag: int, verb: str = "done") -> Attachment:
        attachment = self._find(tag).attachment
        if attachment is None:
            raise NotFound(f"the consumer with tag {tag} is not attached yet; nothing was {verb}")
        return attachment

    def claim(self, request: Claim) -> None:
        """Move records leased to other consumers to the consumer `request.tag`. Raises Unavailable."""
        consumer = self._by_tag.get(request.tag)
        if consumer is None or consumer.promise is None:
            raise Unavailable(f"there is no consumer with tag {request.tag} now; nothing was claimed; try again")

        # Resolves to (lease id, [(first offset, last offset, deliveries), ...]). The client gets only the offsets.
        claimed: Promise[tuple[int, list[tuple[int, int, int]]]] = Promise()

        def attached(attaching: Promise[Attachment]) -> None:
            attachment = attaching.value
            if attachment is None:
                claimed.reject(attaching.error or Unavailable("the consumer was cancelled"))
            elif not claimed.abandoned:
                attachment.claim(
                    request.partition, request.ranges, request.idle_ms, request.limit, request.counts
                ).then(claimed.complete_from)

        def encode(value: tuple[int, Sequence[Sequence[int]]]) -> list[Buffer]:
            _, ranges = value
            return responses.ok(request.correlation, {"ranges": [[first, last] for first, last, _ in ranges]})

        self._session.reply_with(request.correlation, claimed, encode)
        consumer.promise.then(attached)  # the consumer may still be attaching

    def cancel(self, request: core.Cancel) -> None:
        """End a consumer, and reply once its leases are requeued. Raises NotFound."""
        consumer = self._find(request.tag)
        self.forget(consumer)
        # `seen` has the last record that the application saw in each partition. Later records were only
        # prefetched, so their delivery is not counted.
        seen = None
        if request.seen is not None:
            seen = {partition: (lease_id, offset) for partition, lease_id, offset in request.seen}
        promise = consumer.detach(cancelled=True, seen=seen)
        if promise is None:
            self._session.write_buffer.append(responses.ok(request.correlation))
        else:
            self._session.reply_empty(request.correlation, promise)

    def keep_leases(self, request: core.KeepLeases) -> None:
        """End a consumer, and reply once its leases no longer depend on this node. Raises PlaitError."""
        consumer = self._find(request.tag)
        attachment = self._attachment_of(request.tag)
        if not attachment.may_keep_leases:
            raise Unavailable(
                "keeping leases needs feature level 11; nothing was done: upgrade all nodes", reason=FEATURE_LEVEL
            )
        consumer.closed = True
        self.forget(consumer)
        seen = {partition: (lease_id, offset) for partition, lease_id, offset in request.seen}
        self._session.reply_empty(request.correlation, attachment.keep_leases(seen))

    def adopt_leases(self, request: core.AdoptLeases) -> None:
        """Raises NotFound."""
        attachment = self._attachment_of(request.tag, "adopted")

        def adopted(value: Settled) -> list[Buffer]:
            return responses.ok(request.correlation, value.records, [list(lost) for lost in value.lost])

        promise = attachment.adopt(request.partition, request.ranges)
        self._session.reply_with(request.correlation, promise, adopted)

    @property
    def has_leases_to_keep(self) -> bool:
        return bool(self._keeping())

    def keep_all_leases(self) -> Promise[None]:
        """End the consumers with the option `keep`, and tell the client of each whose leases were kept."""

        def notify(tag: int, kept: Promise[None]) -> None:
            if kept.error is None:
                self._session.write_buffer.append(responses.ok(0, responses.LEASES_KEPT, tag))

        promises = []
        for consumer, attachment in self._keeping():
            consumer.closed = True
            self.forget(consumer)
            promise = attachment.keep_leases(seen=None)
            promise.then(partial(notify, consumer.tag))
            promises.append(promise)
        return all_of(promises)

    def _keeping(self) -> list[tuple[_Consumer, Attachment]]:
        return [
            (consumer, consumer.attachment)
            for consumer in self._by_tag.values()
            if consumer.keeps_leases and consumer.attachment is not None and consumer.attachment.may_keep_leases
        ]

    def deliver(self, tag: int, partition: int, runs: Sequence[Leased]) -> None:
        """Queue DELIVER frames without copying the records. Never raises."""
        session = self._session
        try:
            for chunk in self._chunks(runs):
                session.counters.deliveries += 1
                session.write_buffer.append(responses.deliver(tag, partition, chunk))
            for leased in runs:
                session.counters.records_delivered += leased.run.count
        except Exception as error:  # this runs in the partition actor, which a gateway bug must not stop
            session.fail(error)

    def on_closed(self, consumer: _Consumer, error: PlaitError) -> None:
        """Free a consumer's tag and tell the client why the consumer ended. Never raises."""
        consumer.closed = True
        self.forget(consumer)
        try:
            self._session.write_buffer.append(
                responses.consumer_gone(consumer.tag, self._session.broker.names.error(error))
            )
        except Exception as unexpected:  # as in `deliver`
            self._session.fail(unexpected)

    def stall(self, consumer: _Consumer, attachment: Attachment) -> bool:
        """Handle a lease timeout. Return True to pause the consumer until `on_request` sees a sign of life.

        A client that supports probes is sent one, and is always paused. Any other client may send nothing until
        its next PING, so a pause could last long. It is paused only if its messages have a `max_deliveries`, which
        further timeouts could use up.
        """
        if consumer.supports_probes:
            self._session.write_buffer.append(responses.deliver(consumer.tag, 0, []))  # the probe: no records
        elif not attachment.limits_deliveries:
            return False
        self._stalled[consumer] = attachment
        return True

    def on_request(self, request: Request) -> None:
        """Resume consumers that were paused after a lease timeout, if `request` shows that they are alive."""
        if not self._stalled:
            return
        for consumer in list(self._stalled):
            # A consumer that got a probe must respond under its own tag. For the others, any request counts.
            if consumer.supports_probes:
                is_alive = isinstance(request, core.Settle | SettleJobs | Claim) and request.tag == consumer.tag
            else:
                is_alive = True
            if is_alive:
                self._stalled.pop(consumer).alive()

    def may_reattach(self) -> bool:
        """Return whether all consumers could reconnect without harm, such as the deletion of their queue."""
        return all(
            consumer.attachment is not None and consumer.attachment.may_reattach
            for consumer in self._by_tag.values()
        )

    def forget(self, consumer: _Consumer) -> None:
        self._stalled.pop(consumer, None)
        if self._by_tag.get(consumer.tag) is consumer:
            del self._by_tag[consumer.tag]

    def pause(self) -> None:
        self.paused = True
        for consumer in self._by_tag.values():
            if consumer.attachment is not None:
                consumer.attachment.pause()

    def resume(self) -> None:
        self.paused = False
        for consumer in list(self._by_tag.values()):  # a delivery can happen synchronously and end a consumer
            if consumer.attachment is not None:
                consumer.attachment.resume()

    def detach_all(self, *, excused: bool = False) -> None:
        """End all consumers and requeue their records. If `excused`, this does not use up `max_deliveries`."""
        consumers = self._by_tag
        self._by_tag = {}
        # Any message of any consumer may have crashed the client.
        held = sum(consumer.held for consumer in consumers.values())
        for consumer in consumers.values():
            consumer.detach(excused=excused, held_by_others=held - consumer.held)

    def _find(self, tag: int) -> _Consumer:
        consumer = self._by_tag.get(tag)
        if consumer is None:
            raise NotFound(f"there is no consumer with tag {tag} on this connection; nothing was done")
        return consumer

    def _chunks(self, runs: Sequence[Leased]) -> list[list[Leased]]:
        """Group leased records into chunks that each fit in one DELIVER frame."""
        target_bytes = min(DELIVER_BYTES, self._deliver_bytes_max)
        chunks: list[list[Leased]] = []
        size_bytes = 0
        for whole in runs:
            fits = len(whole.run.body) <= self._deliver_bytes_max
            parts = [whole] if fits else split_run(whole, self._deliver_bytes_max)
            for leased in parts:
                length = len(leased.run.body)
                if not chunks or size_bytes + length > target_bytes or len(chunks[-1]) == DELIVER_RUNS_MAX:
                    chunks.append([])
                    size_bytes = 0
                chunks[-1].append(leased)
                size_bytes += length
        return chunks


def _options(options: dict[str, Any]) -> dict[str, Any]:
    """Validate the options of CONSUME. Raises BadRequest."""
    for name, value in options.items():
        check = CONSUME_OPTIONS.get(name)
        if check is None:
            raise BadRequest(f"CONSUME has no option {name!r:.60}; nothing was done")
        try:
            check(value)
        except ValueError as error:
            raise BadRequest(f"CONSUME: option {name} {error}; nothing was done") from None
    return options


def split_run(leased: Leased, max_bytes: int) -> Iterator[Leased]:
    """Split leased records into parts of at most `max_bytes`, never splitting a record. Raises BatchInvalid."""
    run = leased.run
    starts = positions(run.body)  # where each record starts, and then where the last one ends
    body = memoryview(run.body)
    first = 0
    while first < run.count:
        end = first + 1  # exclusive
        # Add the next record while the part still fits.
        while end < run.count and starts[end + 1] - starts[first] <= max_bytes:
            end += 1
        chunk = RecordRun(
            run.base_offset,
            run.base_timestamp_ms,
            run.append_time,
            run.first_delta + first,
            end - first,
            body[starts[first] : starts[end]],
        )
        yield Delivered(leased.lease_id, leased.deliveries, chunk)
        first = end
