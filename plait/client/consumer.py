"""Consuming a queue: leased messages pushed by the broker, handed out one by one, settled in ranges.

    DELIVER ──> Attachment: leases, runs not handed out ──> Consumer (the program's) ──> Leased ── ack ──┐
       ^                                                                                                 v
       └──────────── credit freed by settled records ──────────── SETTLE, once a turn <────────── LeaseBook

The attachment is the part that the connection knows; the consumer is the part that the program holds. A program
that just drops its consumer (a `break` out of `async for`) leaves an attachment that cancels itself as soon as the
messages in the program's hands are settled, at the latest when their lease is over.
"""

from __future__ import annotations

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

from plait.client.backoff import Backoff
from plait.client.connection import Connection, Reply, closed_error
from plait.client.flow import PREFETCH_BYTES, FlowControl
from plait.client.future import Answer
from plait.client.leases import Lease, LeaseBook, Settling
from plait.client.messages import Leased
from plait.client.partitions import partitions_now
from plait.client.queue_admin import CLAIM_RECORDS, claim
from plait.wire.batch import RecordRun, iterate_run
from plait.wire.errors import LeaseLost, NotFound, NotLeader, PlaitError, SettingInvalid
from plait.wire.kinds import FEATURE_SEEN
from plait.wire.messages import Cancel, Consume, Deliver, Ok, Ping, Settle, Settled, read_result
from plait.wire.requests import Request

PREFETCH_RECORDS = 100
"""Default of the records that one consumer has on lease at a time."""
TURN_RECORDS_MAX = 128
"""Messages handed out before other tasks, and the acknowledgements on their way, have a turn."""
EXTENSIONS_PER_LEASE = 3
"""How often a lease is extended within its own time: two may be lost on the way."""
DECODE_RECORDS = 1_000
"""Messages decoded at a time; the blocking client takes these without a call into the event loop."""
TICK_MIN_S = 0.01
"""Shortest interval at which a consumer checks that its event loop runs."""
CANCEL_S = 5.0
"""Longest that leaving a consumer's block waits for the broker's word."""


class Attachment:
    """One consumer as the connection knows it; attaches again after every lost connection."""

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
    ) -> None:
        """`options`: of CONSUME. `subscription`: a shared one, of a topic."""
        self._subscription = subscription
        self.connection = connection
        self.queue = queue
        self.prefetch = prefetch
        self.lease_ms = lease_ms
        """As the broker has it; never 0."""
        self.options = options or {}
        self.book = LeaseBook(self._dirty)
        self.book.source, self.book.subscription = queue, subscription
        self.book.namespace = connection.namespace
        self.error: PlaitError | None = None
        """Why nothing more comes."""
        self._ready: deque[Leased] = deque()  # the next messages, all of one lease
        self.current: Iterator[Leased] = iter(())
        """The rest of that lease's run, not decoded yet."""
        self._seen: dict[int, tuple[int, int]] = {}  # by partition: (lease id, offset) last handed out
        self.failed = False
        """The program left the consumer's block with an exception."""
        self._awake_s = anyio.current_time()  # what is read from now on did not wait in the socket before this
        self.has_claimed = False
        self._verifying = False
        self._probed = False
        self.failure: PlaitError | None = None
        """What went wrong with settlements that nobody waits for."""
        self.closed = False
        self._auto_extend = auto_extend
        self.tag = connection.new_tag()
        self._flow = FlowControl(connection, self.tag, prefetch_bytes)
        self._runs: deque[tuple[Lease, RecordRun]] = deque()
        self._wake: anyio.Event | None = None
        self._settling: dict[Settling, None] = {}
        self._abandoned = False
        self._attached = False
        self.made: Request | None = None
        """Of a shared subscription: what makes it, as long as this has not consumed it."""
        self._backoff = Backoff(connection.outside.random)
        connection.listeners[self] = None
        connection.receivers[self.tag] = self
        if connection.ready:
            self.came_up()
        if auto_extend:
            self._extend_again()
        self._tick(self._awake_s)

    # towards the program

    def take(self, now_s: float) -> Leased | None:
        """Hand out the next decoded message if its lease is valid. May be called from another thread."""
        try:
            if self._ready[0].lease.valid_until_s <= now_s:
                return None
            message = self._ready.popleft()
        except IndexError:
            return None
        self._seen[message.partition] = message.lease.lease_id, message.offset
        return message

    def poll(self) -> Leased | None:
        """As `take`, decoding more messages as needed."""
        while not self._ready:
            self._ready.extend(islice(self.current, DECODE_RECORDS))
            if not self._ready and not self.next_run():
                return None
        return self.take(anyio.current_time())

    def next_run(self) -> bool:
        """Make the next run of messages current."""
        if not self._runs:
            return False
        lease, run = self._runs.popleft()
        self._flow.remove(len(run.body))
        self.current = _leased(run, lease)
        return True

    async def wait(self) -> None:
        """Wait for deliveries. Raises whatever ended this consumer, Unavailable, Closed."""
        error = self.error or self.connection.down_too_long
        if error is not None or self.closed:
            raise error or closed_error()
        if not self._runs:
            self._flow.clear()
        if self._attached and self._ready:
            self._verify()
        elif self._attached and self._probed:
            self._probed = False
            self.connection.post(Settle(0, self.tag, 0, "extend", self.lease_ms, []), _ignore)
        self._wake = anyio.Event()
        await self._wake.wait()

    async def flush(self) -> None:
        """Wait until all settlements are answered. Raises what went wrong with those that nobody waited for."""
        self._collect()
        for settling in list(self._settling):
            await settling.answer.settled()
        lost, self.book.lost_records = self.book.lost_records, 0
        failure, self.failure = self.failure, None
        if failure is not None:
            raise failure
        if lost:
            raise LeaseLost(
                f"The leases of {lost} messages had ended before they were settled: those messages are or were "
                "handed out again. Make processing idempotent, or lease for longer (lease_s, auto_extend).",
                records=lost,
            )

    async def cancel(self) -> None:
        """Settle what is settled, give back the rest, end the deliveries."""
        if self.closed:
            return
        answer: Answer[None] = Answer()
        with anyio.move_on_after(CANCEL_S):
            if self.connection.up:
                self._collect()
                if not self.closed:
                    self.closed = True  # nobody else cancels while this waits
                    self.connection.post(self._cancel_request(), lambda _: answer.resolve(None))
                    await answer.settled()
                for settling in list(self._settling):
                    await settling.answer.settled()
        self._close()

    def abandon(self) -> None:
        """The program has dropped its consumer: end when the messages in its hands are settled or lapsed."""
        if not self.closed and not self._abandoned:
            self._abandoned = True
            self._auto_extend = False
            self.drop_runs()
            self._end_if_abandoned()
            self.connection.timers.call_later(self.lease_ms / 1000, self.end_soon)

    # from the connection

    def came_up(self) -> None:
        if not self._attached and not self.closed:
            if self._abandoned:
                self._close()
                return
            self._attached = True
            options = {**self.options, "probe": True} if self._broker_knows_seen else self.options
            self.connection.post(
                Consume(0, self.tag, self.queue, self._subscription, self.prefetch, self.lease_ms, options),
                self._consume_answered,
            )

    def went_down(self) -> None:
        self._detached()
        self._notify()

    def _detached(self) -> None:
        """The broker has ended this attachment: everything it held goes back to the queue."""
        self._attached = False
        self._runs.clear()
        self._flow.clear()
        self.current = iter(())
        self._forget_leases()

    def delivered(self, deliver: Deliver) -> None:
        if self._abandoned or self.error is not None:
            return  # CANCEL will give them back
        now_s = anyio.current_time()
        if not deliver.runs:  # a lease has timed out, and the broker waits for a sign of life
            self._probed = True
            self.book.distrust()
        for each in deliver.runs:
            run = each.run
            lease = self.book.grant(
                deliver.partition, each.lease_id, run.first_offset, run.count, each.deliveries, now_s
            )
            lease.valid_until_s = self._awake_s + self.lease_ms / 1000
            self._runs.append((lease, run))
            self._flow.add(len(run.body))
        self._notify()

    def gone(self, error: PlaitError) -> None:
        if error.retriable and not self._abandoned:  # the queue is led by another broker now, or will be
            self._detached()
            self._attach_later()
        else:
            self.error = error
            self.drop_runs()
            self._forget_leases()
        self._notify()

    def _consume_answered(self, reply: Reply) -> None:
        if isinstance(reply, Ok):
            self._backoff.reset()
            self.made = None
            return
        self._attached = False
        made = self.made
        if isinstance(reply, NotFound) and made is not None and self.connection.up and not self.closed:
            self.connection.post(made, self._made_again)  # it has gone with its last consumer meanwhile
        elif not reply.retriable:
            self.gone(reply)
        else:
            self._attach_later()

    def _made_again(self, reply: Reply) -> None:
        if isinstance(reply, Ok) or reply.retriable:
            self._attach_later()
        else:
            self.gone(reply)

    def _attach_later(self) -> None:
        if self.connection.up:  # otherwise the next connection's `came_up` does it
            self.connection.timers.call_later(self._backoff.next_s(), self._attach_again)

    def _attach_again(self) -> None:
        if self.connection.ready:
            self.came_up()

    # settlements

    def _dirty(self) -> None:
        self.connection.soon(self._collect)

    def _collect(self) -> None:
        for settling in self.book.collect():
            if not self._attached:
                self._fail(settling, _never_sent())
                continue
            self._settling[settling] = None
            for ranges in settling.frames():
                self.connection.post(
                    Settle(
                        0,
                        self.tag,
                        settling.partition,
                        settling.action,
                        settling.span_ms,
                        [(lease_id, first, last) for lease_id, first, last in ranges],
                    ),
                    lambda reply, settling=settling: self._settled(settling, reply),  # type: ignore[misc]  # bound now
                )
        self._end_if_abandoned()

    def _settled(self, settling: Settling, reply: Reply) -> None:
        if isinstance(reply, Ok):
            settling.answered(read_result(Settled, reply).lost)
            if settling.answer.done:
                self._settling.pop(settling, None)
                if settling.unwatched:
                    self.book.lost_records += sum(last - first + 1 for first, last in settling.lost)
        else:
            # NotFound: the broker had ended this consumer, and its word of that is on the way
            ended = isinstance(reply, NotLeader | NotFound)
            self._fail(settling, _never_done() if ended else reply)

    def _fail(self, settling: Settling, error: PlaitError) -> None:
        self._settling.pop(settling, None)
        settling.answer.reject(error)
        if settling.unwatched:
            self.failure = error

    def _extend_again(self) -> None:
        if self._auto_extend and not self.closed:
            older_s = self.lease_ms / 1000 / EXTENSIONS_PER_LEASE
            self.book.renew(anyio.current_time(), older_s / 2, self.lease_ms)
            self.connection.timers.call_later(older_s, self._extend_again)

    # lease validity

    def _tick(self, awake_s: float) -> None:
        if not self.closed:
            self._awake_s = awake_s
            if not self._auto_extend and not self.has_claimed and self._broker_knows_seen:
                self._release_unseen(awake_s + self.lease_ms / 2000)
            interval_s = max(TICK_MIN_S, self.lease_ms / 1000 / EXTENSIONS_PER_LEASE)
            self.connection.timers.call_later(interval_s, partial(self._check_awake, awake_s + 2 * interval_s))

    def _release_unseen(self, before_s: float) -> None:
        """Requeue a partition's only prefetched message before it times out, which would count as its failure."""
        runs = Counter(lease.partition for lease, _ in self._runs)
        expiring = [
            (lease, run)
            for lease, run in self._runs
            if run.count == 1 == runs[lease.partition] and lease.valid_until_s < before_s
        ]
        for lease, run in expiring:
            self._runs.remove((lease, run))
            self._flow.remove(len(run.body))
            self.release(lease, run.first_offset)
        if expiring:
            self._flow.pause()

    def release(self, lease: Lease, offset: int) -> None:
        """Requeue a record, uncounted if the broker supports that."""
        self.book.settle(lease, offset, "release" if self._broker_knows_seen else "return")

    def _check_awake(self, late_s: float) -> None:
        """After the event loop was blocked, deliveries may be old until a round trip has emptied the socket."""
        now_s = anyio.current_time()
        if now_s > late_s and self.connection.up and not self.closed:
            self.connection.post(Ping(0), lambda _: self._tick(now_s))
        else:
            self._tick(now_s)

    def _verify(self) -> None:
        """Extend the lease of the next messages to learn which of them this consumer still holds."""
        for message in list(self._ready)[:1] if not self._verifying else ():
            self._verifying, lease = True, message.lease
            ranges = [(lease.lease_id, message.offset, lease.last)]
            self.connection.post(
                Settle(0, self.tag, lease.partition, "extend", self.lease_ms, ranges),
                partial(self._verified, lease, anyio.current_time() + self.lease_ms / 1000),
            )

    def _verified(self, lease: Lease, until_s: float, reply: Reply) -> None:
        if not isinstance(reply, Ok):
            self.connection.timers.call_later(self._backoff.next_s(), self._end_verifying)
            return
        lost = {offset for first, last in read_result(Settled, reply).lost for offset in range(first, last + 1)}
        for message in self._take_current() if lost else ():
            if message.lease is lease and message.offset in lost:
                self.book.taken(lease, message.offset)
            else:
                self._ready.append(message)
        lease.valid_until_s = until_s
        self._end_verifying()

    def _end_verifying(self) -> None:
        self._verifying = False
        self._notify()

    def _take_current(self) -> list[Leased]:
        """Remove the rest of the current run, one by one since another thread may be in `take`."""
        messages = []
        with suppress(IndexError):
            while True:
                messages.append(self._ready.popleft())
        return [*messages, *self.current]

    # the end

    @property
    def _broker_knows_seen(self) -> bool:
        return self.connection.welcome is not None and self.connection.welcome.has(FEATURE_SEEN)

    def _cancel_request(self) -> Cancel:
        """Without `seen` the broker assumes a crash, and finds the cause among the messages by isolating them."""
        self.drop_runs()
        if not self._broker_knows_seen or (self.failed and self.book.open_records > 1):
            return Cancel(0, self.tag)
        return Cancel(0, self.tag, [(partition, *last) for partition, last in sorted(self._seen.items())])

    def drop_runs(self) -> None:
        """Hand out nothing more of what is here. The broker has it back with CANCEL."""
        for lease, run in self._runs:
            self.book.release(lease, run.count)
        self._runs.clear()
        for message in self._take_current():
            self.book.release(message.lease, 1)
        self.current = iter(())

    def _forget_leases(self) -> None:
        self._ready.clear()
        self._seen.clear()
        for settling in self.book.forget():
            self._fail(settling, _never_sent())

    def _end_if_abandoned(self) -> None:
        if self._abandoned and not self.book.open_records:
            self.end_soon()

    def end_soon(self) -> None:
        """Cancel without waiting for the answer; what is not settled goes back to the queue."""
        if not self.closed:
            self.closed = True
            self._collect()
            if self.connection.up:
                self.connection.post(self._cancel_request(), _ignore)
            self._close()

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
    """Messages of a queue, on lease: `async for message in queue.consume()`.

    Several consumers of one queue share its messages. Up to `prefetch` messages are on lease at a time and wait
    here, so that the next one is there when you are done with one; the leases are extended while the consumer is
    open (`auto_extend`), however long the processing takes. After a lost connection the consumer attaches again by
    itself; messages that it had are handed out anew, and acknowledging the old ones raises LeaseLost.

    With `async with queue.consume() as consumer:` what is not settled at the end of the block goes back to the
    queue at once. A consumer that is simply dropped does the same once the messages in your hands are settled.
    Prefetched messages that you never saw go back without counting as delivered.
    """

    def __init__(self, attach: Callable[[], Attachment], prefetch: int, partitions: int = 1) -> None:
        self._attach = attach
        self._partitions = partitions
        self._attachment: Attachment | None = None
        self._turn_records = max(1, min(TURN_RECORDS_MAX, prefetch // 4))
        self._left = self._turn_records
        self._closed = False

    async def start(self) -> None:
        """Attach; iterating does it by itself."""
        if self._closed:
            raise closed_error()
        if self._attachment is None:
            attachment = self._attachment = self._attach()
            weakref.finalize(self, attachment.connection.orphaned, attachment.abandon).atexit = False

    async def claim(
        self,
        *,
        idle_s: float | None = None,
        offsets: Iterable[tuple[int, int]] | None = None,
        limit: int = CLAIM_RECORDS,
        counts: bool = True,
    ) -> Sequence[tuple[int, int]]:
        """Take over messages that other consumers hold: at most `limit`, held for at least `idle_s` seconds.

        `offsets`: only these, (partition, offset) each; without, those that were handed out first. Returns which
        they are, likewise. They come out of this consumer as all others do, under a new lease; whoever had them is
        told LeaseLost when settling them. `counts`: it is another delivery of them; a message that has had as many
        as its queue allows becomes a dead letter instead.
        """
        await self.start()
        assert self._attachment is not None, "started"
        places = None if offsets is None else list(offsets)
        if places is None and idle_s is None:
            raise SettingInvalid("Say which messages to claim: `idle_s`, or `offsets`, or both.")
        if limit < 1:
            raise SettingInvalid(f"limit is at least 1, not {limit}.")
        if places is None:
            attachment = self._attachment
            self._partitions = await partitions_now(attachment.connection, attachment.queue, self._partitions)
        self._attachment.has_claimed = True
        return await claim(self._attachment, self._partitions, places, idle_s or 0, limit, counts)

    async def flush(self) -> None:
        """Wait until everything settled so far, also by `ack_soon`, is on disk.

        Raises LeaseLost or OutcomeUnknown if some of it was not: those messages come again.
        """
        if self._attachment is not None:
            await self._attachment.flush()

    async def aclose(self) -> None:
        """Send what is settled, give back the rest, and end.

        What went wrong with settlements that nobody waited for is not raised here: those messages come again. Call
        `flush` before if you need to know.
        """
        self._closed = True
        attachment = self._attachment
        if attachment is not None and not attachment.closed:
            attachment.drop_runs()
            await attachment.cancel()

    def release_soon(self, message: Leased) -> None:
        """Requeue a message that the program could not start on, without counting it toward `max_deliveries`."""
        if self._attachment is not None and message.settle_elsewhere():
            self._attachment.release(message.lease, message.offset)

    def take_ready(self, limit: int) -> list[Leased]:
        """Messages that are here already, at most so many."""
        return list(islice(iter(self._attachment.poll, None), limit)) if self._attachment is not None else []

    def __aiter__(self) -> Consumer:
        return self

    async def __anext__(self) -> Leased:
        self._left -= 1
        attachment = self._attachment
        if self._left > 0 and attachment is not None and (message := attachment.poll()) is not None:
            return message
        return await self._next()

    async def __aenter__(self) -> Consumer:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._attachment is not None:
            self._attachment.failed = error is not None
        if error is None or isinstance(error, Exception):
            await self.aclose()
        elif self._attachment is not None:
            self._closed = True
            self._attachment.end_soon()

    async def _next(self) -> Leased:
        """The next message, after the other tasks had a turn."""
        self._left = self._turn_records
        if self._attachment is None:
            await self.start()
        attachment = self._attachment
        assert attachment is not None, "started"
        await checkpoint()
        while not self._closed:
            if (message := attachment.poll()) is not None:
                return message
            await attachment.wait()
        raise StopAsyncIteration


def check_prefetch(prefetch: int) -> None:
    """Raises SettingInvalid where a consumer cannot hold so many messages."""
    if type(prefetch) is not int or prefetch < 0:
        raise SettingInvalid(f"prefetch is a whole number, at least 0, not {prefetch!r}.")


def _leased(run: RecordRun, lease: Lease) -> Iterator[Leased]:
    return map(Leased, iterate_run(run), repeat(lease))


def _never_sent() -> LeaseLost:
    return LeaseLost(
        "The connection was lost before this settlement was sent, and the leases with it: the messages come "
        "again. Make processing idempotent."
    )


def _never_done() -> LeaseLost:
    return LeaseLost(
        "The broker had ended this consumer, as another leads the queue now: this settlement was not carried out, "
        "and the messages come again. Make processing idempotent."
    )


def _ignore(reply: Reply) -> None:
    """For a CANCEL that nobody waits for."""
