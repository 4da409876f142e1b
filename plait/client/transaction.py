"""Transactions: atomic publishes, acks and offset commits across topics and queues.

Full batches are sent early but stay invisible until the commit. Acks and offsets are sent just before the commit,
so acknowledged messages keep their ordinary leases until then.

A partition must "join" the transaction before its first publish or ack, like AddPartitionsToTxn in Kafka.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, Literal, Unpack

import anyio

from plait.client.messages.delivery import DeliveryOptions
from plait.client.messages.leases import Settlement, lease_lost
from plait.client.messages.types import HeaderPairs, Headers, Leased, encode_message
from plait.client.messages.values import Text, Value
from plait.client.network.connection import Connection, Reply
from plait.client.publishing.accumulator import Accumulator, AccumulatorOptions, PartitionBuffer
from plait.client.publishing.leaders import LeaderPool
from plait.client.queues.queue import Queue
from plait.client.queues.receive import ReceivedMessage
from plait.client.runtime.durations import Duration, seconds
from plait.client.topics.subscription import Subscription
from plait.client.topics.topic import Topic
from plait.wire.errors import (
    BadRequest,
    Closed,
    LeaseLost,
    OutcomeUnknown,
    PlaitError,
    ProducerFenced,
    TransactionAborted,
    cause_of,
)
from plait.wire.native.features import ATTEMPT_BITS, TAKE_RANGES_MAX
from plait.wire.native.requests.core import Commit, MemberCommit
from plait.wire.native.requests.transactions import (
    BeginTransaction,
    CommitInTransaction,
    EndTransaction,
    JoinTransaction,
    TakeInTransaction,
)
from plait.wire.native.responses import Described, Empty, ProducerCreated, Settled
from plait.wire.partitioning import partition_for_key, partitioning_key

TRANSACTION_S = 20.0
"""Default timeout after which the broker aborts an uncommitted transaction."""
ABORT_S = 2.0
"""Maximum wait for the broker to confirm an abort."""

Outcome = Literal["committed", "aborted", "unknown"]
TopicPartition = tuple[str, int]
"""(topic or queue name, partition)."""
Source = tuple[str, int, str]
"""(topic or queue name, partition, shared subscription name or "")."""


class TransactionAccumulator(Accumulator):
    """An accumulator that holds back batches until their partition has been added to the transaction."""

    def __init__(
        self, connection: Connection, leaders: LeaderPool, name: str, partitions: int, options: AccumulatorOptions
    ) -> None:
        super().__init__(connection, leaders, name, partitions, options)
        self.joined: set[int] = set()
        """The partitions added to the transaction."""
        self.keyless_partition = connection.environment.random.randrange(partitions)
        """The partition for all keyless messages, since fewer partitions make the commit faster."""

    def _select_connection(self, buffer: PartitionBuffer) -> bool:
        return buffer.partition in self.joined and super()._select_connection(buffer)


class Transaction:
    """An atomic set of publishes and acks: `async with client.transaction("worker-7") as transaction:`.

    Leaving the block commits, and an exception aborts. Published messages are invisible until the commit.
    Acknowledged messages stay leased to their consumer, which must remain open until then.
    """

    def __init__(self, connection: Connection, leaders: LeaderPool, name: str, timeout_s: Duration) -> None:
        self.name = name
        """The transactional id. Only the newest transaction with this id can commit."""
        self._connection = connection
        self._leaders = leaders
        self._timeout_s = seconds(timeout_s)
        self._key: tuple[str, int, int] | None = None
        """The transactional id, producer id and epoch, once the transaction has begun."""
        self._ended = False
        self._committing = False
        """Whether the commit has started, after which no operation may be added."""
        self._is_locking = False
        """Whether acks have been sent, so that an abort may requeue their messages."""
        self._outcome: Outcome | None = None
        self._concluded = anyio.Event()
        self._was_taken_over = False
        """Whether a worker has aborted it, which the code in its block does not know."""
        self._failure: PlaitError | None = None
        self._accumulators: dict[str, TransactionAccumulator] = {}
        self._to_join: dict[TopicPartition, None] = {}
        self._unsent_acks: list[Leased | ReceivedMessage] = []
        """Acks not yet sent to the broker."""
        self._all_acks: list[Leased | ReceivedMessage] = []
        """All messages acknowledged in this transaction."""
        self._positions: list[tuple[Subscription, Commit | MemberCommit]] = []
        """The offset commits that `commit_position` has added, each with its subscription."""

    async def publish(
        self,
        to: Queue | Topic,
        value: Value | None,
        *,
        key: Text | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
        partition: int | None = None,
        **delivery: Unpack[DeliveryOptions],
    ) -> None:
        """Publish a message that becomes visible on commit. Waits only when a batch or the buffer is full.

        The other arguments are those of `Queue.publish`. Raises RecordTooLarge, NotFound, or the error of an
        earlier publish in this transaction.
        """
        await self._add(to, *encode_message(value, key, headers, delivery), timestamp_ms, partition)

    async def _add(
        self,
        to: Queue | Topic,
        data: bytes | None,
        key: bytes | None,
        pairs: HeaderPairs,
        timestamp_ms: int | None,
        partition: int | None,
    ) -> None:
        self._check_open()
        accumulator = self._accumulator(to)
        if partition is None:
            routing_key = partitioning_key(key, pairs) if pairs else key
            partition = (
                accumulator.keyless_partition
                if routing_key is None
                else partition_for_key(routing_key, accumulator.partitions)
            )
        accumulator.add(data, key, pairs, timestamp_ms, partition)
        if partition not in accumulator.joined:
            self._to_join[to.name, partition] = None
            # Joining can wait for the commit, unless a full batch is ready to be sent earlier.
            has_full_batch = accumulator.buffered_bytes > 0  # batches that are still filling are not counted
            if has_full_batch:
                await self._join()
        if accumulator.is_full:
            await accumulator.wait_for_space()

    async def ack(self, message: Leased | ReceivedMessage) -> None:
        """Acknowledge a message on commit. If the transaction aborts, the message is redelivered.

        Raises LeaseLost if the lease is known to have ended, for example after an earlier abort. A loss that is
        detected later raises from `commit`.
        """
        self._check_open()
        # The reservation fails if the message has already been acked, nacked or rejected.
        may_join = not isinstance(message, Leased) or message._join(self)
        if may_join and message.reserve_settlement():
            # The tracker holds a consumer's leases. Its incarnation changes when the broker drops the consumer,
            # which ends them all.
            if message.lease.incarnation != message.lease.tracker.incarnation:
                self._failure = lease_lost(message.partition, message.offset, "ack")
                raise self._failure
            message.lease.tracker.has_transactions = True
            self._unsent_acks.append(message)
            self._all_acks.append(message)
            self._to_join[message.lease.tracker.source, message.partition] = None
        elif any(acked is message for acked in self._unsent_acks):
            return  # this transaction has already acknowledged it
        else:
            # The message was settled outside this transaction, so a commit could repeat its work.
            self._failure = LeaseLost(
                f"The message at offset {message.offset} of partition {message.partition} was already "
                "settled, or was requeued by an aborted transaction, so this transaction cannot commit. "
                "Wait for its redelivery.",
                partition=message.partition,
                offset=message.offset,
            )
            raise self._failure

    async def commit_position(self, subscription: Subscription) -> None:
        """Commit a subscription's offsets, including its current message, as part of this transaction.

        If the transaction fails, close the subscription and subscribe again to resume from the last commit. Raises
        BadRequest unless the subscription has `auto_commit_s=None`, and StaleGeneration if its partitions were
        reassigned.
        """
        self._check_open()
        if subscription.auto_commits:
            raise BadRequest(
                "A subscription with auto-commit cannot be used in a transaction. Subscribe with "
                "auto_commit_s=None."
            )
        self._positions += [(subscription, request) for request in subscription.uncommitted()]

    async def commit(self) -> None:
        """Commit the transaction. Leaving the block calls this automatically.

        Raises LeaseLost, StaleGeneration, TransactionAborted, ProducerFenced or a publish error if the transaction
        was aborted. Raises OutcomeUnknown if no broker reported the outcome before the deadline.
        """
        must_abort = not self._ended and self._failure is not None
        if not must_abort:
            self._check_open()  # misuse, such as a second commit, raises without aborting anything
        try:
            if self._failure is not None:  # an earlier operation has failed, so abort below
                self._connection.check_usable()
                raise self._failure
            self._committing = True
            await self._prepare()
        except PlaitError as error:
            explained = _commit_error(error, await self._abort())
            if explained is error:
                raise
            raise explained from error
        except BaseException:  # cancelled
            self._abort_soon()
            raise
        self._close()
        try:
            await self._send_commit()
            self._note_outcome("committed")
        finally:
            self._note_outcome("unknown")
        for subscription, request in self._positions:
            subscription.committed(request)

    async def abort(self) -> None:
        """Discard the publishes and requeue the acknowledged messages. Does nothing if already ended."""
        if not self._ended and self._key is not None:
            await self._abort()

    async def __aenter__(self) -> Transaction:
        if self._key is not None:
            raise Closed("This transaction was already started. Create a new one with `client.transaction`.")
        producer = await self._connection.request(self._begin_request, ProducerCreated)
        self._key = (self.name, producer.producer_id, producer.epoch)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._ended:
            if error is None and self._was_taken_over:
                self._check_active()
            return
        if error is None:
            await self.commit()
        elif isinstance(error, Exception):
            await self.abort()
        else:  # cancelled or interrupted
            self._abort_soon()

    def _begin_request(self) -> BeginTransaction:
        """Build the request to begin.

        Attempts are numbered, so that a delayed one cannot fence a later transaction.
        """
        connection = self._connection
        timeout_ms = max(0, round(self._timeout_s * 1_000))
        is_first_attempt = not connection.begin_attempt
        if is_first_attempt:
            # The random high bits identify this client, and the low bits count its attempts.
            connection.begin_attempt = connection.environment.random.randrange(1 << 30) << ATTEMPT_BITS
        connection.begin_attempt += 1
        return BeginTransaction(self.name, timeout_ms, connection.begin_attempt)

    async def _abort(self) -> dict[str, Any]:
        """Abort, and return the broker's description of the transaction, or {} if the request fails."""
        assert self._key is not None, "begun"
        key = self._key
        self._close()
        self._mark_requeued()
        with anyio.move_on_after(ABORT_S), suppress(PlaitError):  # otherwise the broker aborts on timeout
            response = await self._connection.request(lambda: EndTransaction(*key, committed=False), Described)
            return response.description
        return {}

    def _abort_soon(self) -> None:
        """Abort without waiting for the response, for use on cancellation."""
        self._close()
        self._mark_requeued()
        if self._key is not None and self._connection.up:
            self._connection.post(EndTransaction(*self._key, committed=False), _ignore)

    async def _prepare(self) -> None:
        """Send all publishes, acks and offsets, and wait until they are stored. Raises PlaitError."""
        await self._join()
        for accumulator in self._accumulators.values():
            accumulator.flush()
        if any(message.deliveries > 1 for message in self._unsent_acks):
            # A message was redelivered, so an earlier attempt has failed, and the publishes may fail again. Wait
            # for them before `_lock_acks`. Once a message is locked, an abort requeues it without a retry delay,
            # so a publish that keeps failing would cause a tight loop of redeliveries.
            await self._wait_for_publishes()
        await self._lock_acks()
        await self._stage_offsets()
        await self._wait_for_publishes()

    async def _wait_for_publishes(self) -> None:
        for accumulator in self._accumulators.values():
            for batch in accumulator.unacknowledged():
                await batch.future.wait_done()
        self._check_active()

    def _check_open(self) -> None:
        self._connection.check_usable()
        self._check_active()
        if self._committing:
            raise Closed(
                "This transaction is being committed; nothing was done. Await all its operations before "
                "committing."
            )

    def _check_active(self) -> None:
        if self._failure is not None:
            raise self._failure
        if self._ended or self._key is None:
            raise Closed("This transaction has ended or has not started. Use it inside its `with` block.")

    def _accumulator(self, to: Queue | Topic) -> TransactionAccumulator:
        accumulator = self._accumulators.get(to.name)
        if accumulator is None:
            assert self._key is not None, "checked"
            _, producer_id, epoch = self._key
            # A message may be buffered for the whole transaction before its batch is sent.
            deadline_s = self._timeout_s + self._connection.deadline_s
            options = AccumulatorOptions(
                deadline_s=deadline_s, transaction=(producer_id, epoch), group_by_priority=to.group_by_priority
            )
            accumulator = TransactionAccumulator(self._connection, self._leaders, to.name, to.partitions, options)
            accumulator.on_unawaited_error = self._record_failure
            self._accumulators[to.name] = accumulator
        return accumulator

    def _record_failure(self, error: PlaitError) -> None:
        """Record a failed batch, which prevents the commit."""
        if self._failure is None:
            self._failure = error

    async def _join(self) -> None:
        """Add the newly used partitions to the transaction."""
        to_join, self._to_join = self._to_join, {}
        partitions: dict[str, list[int]] = {}
        for name, partition in to_join:
            partitions.setdefault(name, []).append(partition)
        if not partitions:
            return
        assert self._key is not None, "checked"
        join = JoinTransaction(*self._key, partitions)
        try:
            await self._connection.request(lambda: join, Empty)
        except BaseException:  # the caller may go on to commit, which must then ask again
            self._to_join |= to_join
            raise
        for name, numbers in partitions.items():
            accumulator = self._accumulators.get(name)
            if accumulator is not None:
                accumulator.joined.update(numbers)
                accumulator.pump()

    async def _lock_acks(self) -> None:
        """Send the acks to the broker, which locks their messages until commit or abort. Raises LeaseLost."""
        sources: dict[Source, list[Leased | ReceivedMessage]] = {}
        for message in self._unsent_acks:
            tracker = message.lease.tracker
            # The broker cannot check this: a recreated queue may have issued the same lease id again.
            if message.lease.incarnation != tracker.incarnation:
                raise lease_lost(message.partition, message.offset, "ack")
            sources.setdefault((tracker.source, message.partition, tracker.subscription), []).append(message)
        for source, messages in sources.items():
            _, partition, _ = source
            settlement = Settlement(partition, "ack")  # only to merge the offsets into ranges
            for message in messages:
                settlement.add(message.lease.lease_id, message.offset, message.offset)
            self._is_locking = True
            for ranges in settlement.frames(TAKE_RANGES_MAX):
                await self._lock_ranges(source, [(lease_id, first, last) for lease_id, first, last in ranges])
            for message in messages:
                message.lease.tracker.untrack(message.lease, message.offset)
            locked = set(map(id, messages))
            self._unsent_acks = [message for message in self._unsent_acks if id(message) not in locked]

    async def _lock_ranges(self, source: Source, ranges: Sequence[tuple[int, int, int]]) -> None:
        assert self._key is not None, "checked"
        take = TakeInTransaction(*self._key, *source, ranges)
        settled = await self._connection.request(lambda: take, Settled)
        if settled.lost:
            _, partition, _ = source
            first_lost, _ = settled.lost[0]
            raise lease_lost(partition, first_lost, "ack")

    async def _stage_offsets(self) -> None:
        """Send the subscription offsets to the broker, which applies them only if the transaction commits."""
        assert self._key is not None, "checked"
        for subscription, request in self._positions:
            member = ""
            generation = 0
            if isinstance(request, MemberCommit):
                member = request.member
                generation = request.generation
            commit = CommitInTransaction(
                *self._key,
                request.subscription,
                member,
                generation,
                request.name,
                request.positions,
                request.sought,  # identifies the last seek that the subscription has seen
            )
            # `_pinned` adds the topic's id, so that the broker refuses the offsets if the topic was recreated.
            await self._connection.request(partial(subscription._pinned, commit), Empty)

    async def _send_commit(self) -> None:
        """Request the commit, retrying until the outcome is known or the deadline passes."""
        assert self._key is not None, "checked"
        end = EndTransaction(*self._key, committed=True)
        try:
            await self._connection.request(lambda: end, Described)
        except (TransactionAborted, ProducerFenced):
            self._mark_requeued()
            raise
        except PlaitError as error:  # includes Closed, since the request may already have been sent
            raise OutcomeUnknown(
                f"The outcome of transaction {self.name} is unknown ({cause_of(error)}): it either "
                "committed or aborted as a whole. Check with `describe_transaction`, or retry if "
                "duplicates are acceptable."
            ) from error

    def _close(self) -> None:
        """End the transaction in this client, and nack the messages whose acks were never sent."""
        self._ended = True
        for message in self._unsent_acks:
            # `keep_after_abort` is True for a `Worker`'s message. The worker nacks it, with its own retry delay.
            if isinstance(message, Leased) and not self._is_locking and message.keep_after_abort():
                self._all_acks = [acked for acked in self._all_acks if acked is not message]
            else:
                message.lease.tracker.settle(message.lease, message.offset, "return")
        self._unsent_acks = []
        for accumulator in self._accumulators.values():
            accumulator.close()

    async def _conclude(self) -> Outcome:
        """Abort, unless the commit has started. Return the outcome once it is there."""
        if self._outcome is None and not self._committing:
            self._was_taken_over = True
            self._failure = TransactionAborted(
                "The transaction was aborted, because the attempt whose message it was to acknowledge has ended."
            )
            await self._abort()
        await self._concluded.wait()
        assert self._outcome is not None, "set with the event"
        return self._outcome

    def _note_outcome(self, outcome: Outcome) -> None:
        self._outcome = self._outcome or outcome
        self._concluded.set()

    def _mark_requeued(self) -> None:
        self._note_outcome("aborted")
        for message in self._all_acks:
            message.mark_requeued()


def _commit_error(error: PlaitError, response: dict[str, Any]) -> PlaitError:
    """Return the error for a failed commit, adding the abort reason from the coordinator's `response`."""
    if error.unknown:  # a write's outcome is unknown, but no commit was requested, so the abort is certain
        return TransactionAborted(
            f"The transaction was aborted because a write was not confirmed ({error.message}); it had no effect.",
            why=error.message,
        )
    reason = response.get("why")
    if not isinstance(error, TransactionAborted | ProducerFenced) or not reason:
        return error
    kind = ProducerFenced if response.get("fenced") else TransactionAborted
    return kind(f"The transaction was aborted before its commit ({reason}); it had no effect.", why=reason)


def _ignore(reply: Reply) -> None:
    """Discard a response."""
