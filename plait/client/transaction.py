"""Transactions: publish to many places and acknowledge what was consumed, all or nothing.

    begin ──> publish, ack, commit_position: kept here ──commit──> bring it there ──> decide ──> everything counts
                                                        └─abort, error, time limit ─────────────> nothing does

What is published goes out in batches as soon as they are full, and is seen by nobody before the commit. What is
acknowledged is told right before it: until then the messages are on lease as all others are.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Unpack

import anyio

from plait.client.accumulator import Lane, Outbox, OutboxOptions
from plait.client.connection import Connection, Reply
from plait.client.delivery import DeliveryOptions
from plait.client.leaders import Leaders
from plait.client.leases import Settling, lease_lost
from plait.client.messages import Headers, Leased, header_pairs
from plait.client.subscription import Subscription
from plait.wire import Buffer
from plait.wire.errors import (
    BadRequest,
    Closed,
    LeaseLost,
    OutcomeUnknown,
    PlaitError,
    ProducerFenced,
    TransactionAborted,
)
from plait.wire.kinds import TAKE_RANGES_MAX
from plait.wire.messages import Commit, Described, MemberCommit, Nothing, ProducerMade, Settled
from plait.wire.partitioning import partition_for_key
from plait.wire.transactions import (
    BeginTransaction,
    CommitInTransaction,
    EndTransaction,
    JoinTransaction,
    TakeInTransaction,
)

if TYPE_CHECKING:
    from plait.client.client import Queue, Topic

TRANSACTION_S = 20.0
"""Default of the time after which the broker gives up a transaction that was not committed."""
ABORT_S = 2.0
"""Longest that leaving a transaction's block by an exception waits for the broker to give it up."""

Place = tuple[str, int]
"""A topic's or queue's name, and the number of a partition."""
Source = tuple[str, int, str]
"""The same, and of a topic the shared subscription."""


class TransactionOutbox(Outbox):
    """What a transaction publishes to one topic or queue: nothing goes out before it was brought there."""

    def __init__(
        self, connection: Connection, leaders: Leaders, name: str, partitions: int, options: OutboxOptions
    ) -> None:
        super().__init__(connection, leaders, name, partitions, options)
        self.joined: set[int] = set()
        """The partitions that the transaction was brought to."""
        self.chosen = connection.outside.random.randrange(partitions)
        """Where messages without a key go, all of them: the fewer partitions, the faster the commit."""

    def _change_over(self, lane: Lane) -> bool:
        return lane.partition in self.joined and super()._change_over(lane)


class Transaction:
    """All or nothing: `async with client.transaction("worker-7") as transaction:`. Made by `Client.transaction`.

    The block's end commits, and an exception gives everything up. Until the commit nobody sees what was published;
    messages that were acknowledged stay with their consumer, which must be open until then.
    """

    def __init__(self, connection: Connection, leaders: Leaders, name: str, timeout_s: float) -> None:
        self.name = name
        """Its id: of all that have the same one, only the newest can commit."""
        self._connection = connection
        self._leaders = leaders
        self._timeout_s = timeout_s
        self._key: tuple[str, int, int] | None = None
        self._over = False
        self._ending = False
        """Its commit was asked for: nothing more comes to it."""
        self._failure: PlaitError | None = None
        self._outboxes: dict[str, TransactionOutbox] = {}
        self._wanted: dict[Place, None] = {}
        self._acks: list[Leased] = []
        """Those that the broker does not hold yet."""
        self._acked: list[Leased] = []
        """All of them."""
        self._positions: list[tuple[Subscription, Commit | MemberCommit]] = []

    async def publish(
        self,
        to: Queue | Topic,
        value: Buffer | None,
        *,
        key: Buffer | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
        partition: int | None = None,
        **delivery: Unpack[DeliveryOptions],
    ) -> None:
        """Publish a message with the commit. Returns at once unless much is waiting to be stored.

        `value` None, with a key: a tombstone.

        `delivery`: see DeliveryOptions. Raises RecordTooLarge, NotFound, and what an earlier publish met.
        """
        self._check_open()
        outbox = self._outbox(to)
        pairs = header_pairs(headers, delivery)
        if partition is None:
            home = outbox.home_of(pairs) if key is None else bytes(key)
            partition = outbox.chosen if home is None else partition_for_key(home, outbox.partitions)
        outbox.add(value, key, pairs, timestamp_ms, partition)
        if partition not in outbox.joined:
            self._wanted[to.name, partition] = None
            if outbox.buffered_bytes:  # a batch is full: it need not wait for the commit
                await self._join()
        if outbox.is_full:
            await outbox.space()

    async def ack(self, message: Leased) -> None:
        """Acknowledge a message with the commit; if that does not come, the message comes again.

        Raises LeaseLost if its lease is known to have ended, as after a transaction that was given up; if that
        shows later, `commit` does.
        """
        self._check_open()
        if message.settle_elsewhere():
            if message.lease.life != message.lease.book.life:
                self._failure = lease_lost(message.partition, message.offset, "ack")
                raise self._failure
            self._acks.append(message)
            self._acked.append(message)
            self._wanted[message.lease.book.source, message.partition] = None
        elif not any(each is message for each in self._acks):  # else it comes again though its results are there
            self._failure = LeaseLost(
                f"The message at offset {message.offset} of partition {message.partition} was settled before, or "
                "is back in its queue since a transaction with it was given up; nothing of this one counts. Wait "
                "until it comes again.",
                partition=message.partition,
                offset=message.offset,
            )
            raise self._failure

    async def commit_position(self, subscription: Subscription) -> None:
        """Commit with the commit everything that a subscription has given out, the message in hand included.

        It must not commit by itself: `topic.subscribe(..., auto_commit_s=None)`. When the transaction fails, leave
        the subscription's block too and subscribe again: it goes on behind the last commit.

        Raises StaleGeneration if others have its partitions by now.
        """
        self._check_open()
        if subscription.commits_by_itself:
            raise BadRequest(
                "This subscription commits its positions by itself, in no transaction; nothing was done. "
                "Subscribe with auto_commit_s=None."
            )
        self._positions += [(subscription, request) for request in subscription.uncommitted()]

    async def commit(self) -> None:
        """Have everything count, at once. The end of the block does it by itself.

        Raises LeaseLost, StaleGeneration, TransactionAborted, ProducerFenced or what a publish met: nothing counts
        then. OutcomeUnknown: no broker has said until the deadline what has become of it.
        """
        if self._over or self._failure is None:
            self._check_open()
        try:
            self._check_open()  # what failed meanwhile gives up all the rest
            self._ending = True
            await self._bring()
        except PlaitError as error:
            explained = _explained(error, await self._give_up())
            if explained is error:
                raise
            raise explained from error
        except BaseException:  # cancelled
            self._drop()
            raise
        self._close()
        await self._decide()
        for subscription, request in self._positions:
            subscription.committed(request)

    async def abort(self) -> None:
        """Give everything up: nothing of it was ever there. Does nothing if it is over."""
        if not self._over and self._key is not None:
            await self._give_up()

    async def __aenter__(self) -> Transaction:
        if self._key is not None:
            raise Closed("This transaction was begun before; nothing was done. Make a new one for each.")
        timeout_ms = max(0, round(self._timeout_s * 1_000))
        begin = BeginTransaction(0, self.name, timeout_ms)
        made = await self._connection.request(lambda: begin, ProducerMade)
        self._key = (self.name, made.producer_id, made.epoch)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._over:
            return
        if error is None:
            await self.commit()
        elif isinstance(error, Exception):
            await self.abort()
        else:
            self._drop()

    # inside

    async def _give_up(self) -> dict[str, Any]:
        """What the broker says to that; {}: nothing in time."""
        assert self._key is not None, "begun"
        key = self._key
        self._close()
        self._return()
        with anyio.move_on_after(ABORT_S), suppress(PlaitError):  # the broker gives it up when its time is over
            found = await self._connection.request(lambda: EndTransaction(0, *key, False), Described)
            return found.description
        return {}

    def _drop(self) -> None:
        """Its program is cancelled: say so, and wait for nothing."""
        self._close()
        self._return()
        if self._key is not None and self._connection.up:
            self._connection.post(EndTransaction(0, *self._key, False), _ignore)

    async def _bring(self) -> None:
        """Have everything where it is to count. Raises PlaitError."""
        await self._join()
        for outbox in self._outboxes.values():
            outbox.flush()
        await self._take()
        await self._stage()
        for outbox in self._outboxes.values():
            for batch in outbox.unanswered():
                await batch.answer.settled()
        self._check_whole()

    def _check_open(self) -> None:
        self._check_whole()
        if self._ending:
            raise Closed("This transaction is being committed; nothing was done. Wait for all before the commit.")

    def _check_whole(self) -> None:
        if self._failure is not None:
            raise self._failure
        if self._over or self._key is None:
            raise Closed("This transaction is over, or was not begun; nothing was done. Use it inside its block.")

    def _outbox(self, to: Queue | Topic) -> TransactionOutbox:
        outbox = self._outboxes.get(to.name)
        if outbox is None:
            assert self._key is not None, "checked"
            _, producer_id, epoch = self._key
            # a message may have been here for the whole transaction when its batch goes out
            deadline_s = self._timeout_s + self._connection.deadline_s
            options = OutboxOptions(deadline_s=deadline_s, transaction=(producer_id, epoch), arranged=to.arranged)
            outbox = TransactionOutbox(self._connection, self._leaders, to.name, to.partitions, options)
            outbox.on_unwatched = self._failed
            self._outboxes[to.name] = outbox
        return outbox

    def _failed(self, error: PlaitError) -> None:
        """A batch could not be stored: the rest is worth nothing."""
        if self._failure is None:
            self._failure = error

    async def _join(self) -> None:
        """Bring the transaction to all partitions that it needs."""
        wanted, self._wanted = self._wanted, {}
        partitions: dict[str, list[int]] = {}
        for name, partition in wanted:
            partitions.setdefault(name, []).append(partition)
        if not partitions:
            return
        assert self._key is not None, "checked"
        join = JoinTransaction(0, *self._key, partitions)
        await self._connection.request(lambda: join, Nothing)
        for name, numbers in partitions.items():
            if (outbox := self._outboxes.get(name)) is not None:
                outbox.joined.update(numbers)
                outbox.pump()

    async def _take(self) -> None:
        """Have the broker hold what is acknowledged. Raises LeaseLost."""
        sources: dict[Source, list[Leased]] = {}
        for message in self._acks:
            book = message.lease.book
            if message.lease.life != book.life:  # a recreated queue may have issued the same lease id again
                raise lease_lost(message.partition, message.offset, "ack")
            sources.setdefault((book.source, message.partition, book.subscription), []).append(message)
        for source, messages in sources.items():
            settling = Settling(source[1], "ack")
            for message in messages:
                settling.add(message.lease.lease_id, message.offset, message.offset)
            for ranges in settling.frames(TAKE_RANGES_MAX):
                await self._take_ranges(source, [(each[0], each[1], each[2]) for each in ranges])
            for message in messages:
                message.lease.book.taken(message.lease, message.offset)
            taken = set(map(id, messages))
            self._acks = [message for message in self._acks if id(message) not in taken]

    async def _take_ranges(self, source: Source, ranges: Sequence[tuple[int, int, int]]) -> None:
        assert self._key is not None, "checked"
        take = TakeInTransaction(0, *self._key, *source, ranges)
        settled = await self._connection.request(lambda: take, Settled)
        if settled.lost:
            raise lease_lost(source[1], settled.lost[0][0], "ack")

    async def _stage(self) -> None:
        """Have the broker hold the positions."""
        assert self._key is not None, "checked"
        for subscription, request in self._positions:
            member, generation = "", 0
            if isinstance(request, MemberCommit):
                member, generation = request.member, request.generation
            commit = CommitInTransaction(
                0,
                *self._key,
                request.subscription,
                member,
                generation,
                request.name,
                request.positions,
                request.sought,
            )
            await self._connection.request(partial(subscription._pinned, commit), Nothing)

    async def _decide(self) -> None:
        """Ask for the commit until it is known what came of it."""
        assert self._key is not None, "checked"
        end = EndTransaction(0, *self._key, True)
        try:
            await self._connection.request(lambda: end, Described)
        except (TransactionAborted, ProducerFenced):
            self._return()
            raise
        except PlaitError as error:  # also that the client was closed: it may have been asked before
            raise OutcomeUnknown(
                f"No broker has said what became of the transaction {self.name} ({error.message}): everything of "
                "it counts, or nothing does. Look, or do it again if that does no harm."
            ) from error

    def _close(self) -> None:
        self._over = True
        for message in self._acks:
            message.lease.book.settle(message.lease, message.offset, "return")
        for outbox in self._outboxes.values():
            outbox.close()

    def _return(self) -> None:
        """It was given up: its messages come again, and nobody is to think that they are done."""
        for message in self._acked:
            message.came_back()


def _explained(error: PlaitError, found: dict[str, Any]) -> PlaitError:
    """Why a transaction could not be brought to its commit; a partition knows only that it is over."""
    if error.unknown:  # the commit was never asked for
        return TransactionAborted(
            f"The transaction was given up, as nobody has said whether all of it is stored ({error.message}); "
            "nothing of it was done.",
            why=error.message,
        )
    why = found.get("why")
    if not isinstance(error, TransactionAborted | ProducerFenced) or not why:
        return error
    kind = ProducerFenced if found.get("fenced") else TransactionAborted
    return kind(f"The transaction was given up before its commit ({why}); nothing of it was done.", why=why)


def _ignore(reply: Reply) -> None:
    """Nobody waits for it."""
