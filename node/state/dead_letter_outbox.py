"""What a queue gives up goes to its dead-letter queue, exactly once through any crash.

    DEAD_LETTER ──> outbox (replicated, in order) ──publish, sequence = moved so far──> target ──> DEAD_LETTERED

The first range of the outbox stays the same until it is known to be moved. Its head is published with a producer
id of the group's own and a sequence that follows from the replicated count: whoever leads after a crash sends the
same batch again, and the target knows it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any, NamedTuple

import trio

from node.delivery.record_state import OVERFLOW, REASONS, GivenUp, RecordState
from node.records.cache import RecordSource
from plait.wire.batch import BatchBuilder, Record, RecordRun, iterate_run, positions
from plait.wire.checks import TIMESTAMP_MS_MAX
from plait.wire.dead_letters import SUBSCRIPTION, Death, died, unseen_deaths
from plait.wire.delivery import ONCE, read_delivery
from plait.wire.errors import BadRequest, BatchInvalid
from replication.machine.interface import Range

OUTBOX_PRODUCERS = 1 << 62
"""Producer ids from here on belong to groups' outboxes: this plus the group's number. Others of them are redrives'
(node/state/redrive.py)."""
REDIRECTED = 1 << 61
"""Added when dead letters have gone to another queue before, with the direction's number above the group's."""
GROUP_BITS = 32
"""Bits of a group's number in such an id."""
MOVE_RECORDS = 256
"""Records moved to the dead-letter queue in one batch."""
MOVE_BYTES = 1 << 20
"""Bytes from which a batch of dead letters is not filled up any more; one large record may exceed it."""
# What a batch holds follows from these two and the log, and nothing else: one that is sent again after a crash is
# known by its first and last sequence number.
YIELD_HEADERS_MIN = 32
"""Headers of a dead letter from which the event loop gets a turn after it is packed."""
EPOCHS = 1 << 15
"""Epochs of an outbox count up to here and begin again at 0: by then nobody remembers the first ones."""
SEQUENCES = 1 << 31
"""Sequences count up to here and begin again at 0 (KIP-98)."""


class Waiting(NamedTuple):
    """Records that were given up together."""

    first: int
    last: int
    why: int
    """One of node.delivery.record_state.REASONS."""
    stamp_ms: int
    """When."""


class Direction(NamedTuple):
    """Where dead letters go."""

    queue: str
    """"": as the settings say, since nothing was written down yet."""
    number: int
    """How often that has changed: to each new queue the outbox is another producer, or one that comes back to a
    queue would leave a gap in its numbers there."""
    version: int = 0
    """Of the catalogue whose settings say so, and all else that replicas go by."""


NOWHERE = Direction("", 0)


class Outbox:
    """Offsets on their way to the dead-letter queue, in the order of giving up; replicated state."""

    def __init__(self) -> None:
        self.epoch = 0  # another one since some were lost that may have been sent
        self.moved = 0  # records moved so far, in this epoch
        self.direction = NOWHERE
        self.records = 0  # records that wait; the sum over _waiting
        self._waiting: deque[Waiting] = deque()  # in order of giving up, not of offset; the first never grows

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, given_up: Iterable[GivenUp], stamp_ms: int) -> None:
        """These were given up at that time."""
        waiting = self._waiting
        for first, last, why in given_up:
            self.records += last - first + 1
            if len(waiting) > 1 and waiting[-1][1:] == (first - 1, why, stamp_ms):
                first = waiting.pop().first
            waiting.append(Waiting(first, last, why, stamp_ms))

    def direct(self, queue: str, version: int = 0) -> None:
        """What waits goes to that queue from now on; with "" nowhere: it is to be taken out."""
        before = self.direction
        if queue and queue == before.queue:
            self.direction = before._replace(version=version)
            return
        # the first queue that is named may be one that knows this outbox from before it was written down
        self.direction = Direction(queue, before.number + (1 if before.queue or not queue else 0), version)

    def take(self) -> Range:
        """The first ones do not wait any more, and go nowhere."""
        first, last, _, _ = self._waiting.popleft()
        self.records -= last - first + 1
        return first, last

    def first_offset(self, otherwise: int) -> int:
        """The lowest offset that waits."""
        return min((each.first for each in self._waiting), default=otherwise)

    def ranges(self) -> Iterator[Range]:
        """The offsets that wait, in the order of giving up."""
        return ((each.first, each.last) for each in self._waiting)

    def head(self) -> Waiting:
        """What is to be moved next, if it is not too large for one batch; the same until `done`."""
        head = self._waiting[0]
        return head._replace(last=min(head.last, head.first + MOVE_RECORDS - 1))

    def done(self, first: int, last: int, *, sent: bool = True) -> bool:
        """These are in the dead-letter queue, or were never `sent` and go nowhere; False, and nothing done, if the
        outbox does not begin with them."""
        if not self._waiting or self._waiting[0].first != first or not first <= last <= self._waiting[0].last:
            return False
        head = self._waiting.popleft()
        if last < head.last:
            self._waiting.appendleft(head._replace(first=last + 1))
        self.moved += last - first + 1 if sent else 0
        self.records -= last - first + 1
        return True

    def lose(self, before: int) -> None:
        """What waits below that offset goes nowhere any more, though the head may have arrived. The head goes
        whole or not at all: it was sent as one."""
        if not self._waiting:
            return
        whole, keeps_head = list(self._waiting), self.head().last >= before
        if not keeps_head:  # what follows must not be taken for it
            self.epoch, self.moved = (self.epoch + 1) % EPOCHS, 0
        cut = (each._replace(first=max(each.first, before)) for each in whole[keeps_head:] if each.last >= before)
        self._waiting = deque([*whole[:keeps_head], *cut])
        self.records = sum(each.last - each.first + 1 for each in self._waiting)

    def take_back(self, most: int, *, head: bool) -> list[Range]:
        """At most so many records are not on their way any more: these, the last ones first. Without the `head`,
        which may have been sent, unless it says so."""
        back: list[Range] = []
        while most > 0 and self._waiting:
            last = self._waiting.pop()
            first = max(last.first, last.last - most + 1)
            if not self._waiting and not head:
                first = max(first, last.first + MOVE_RECORDS)
            if last.first < first:
                self._waiting.append(last._replace(last=min(last.last, first - 1)))
            if first > last.last:
                break
            back.append((first, last.last))
            self.records -= last.last - first + 1
            most -= last.last - first + 1
        return back

    def snapshot(self) -> list[Any]:
        """Canonical plain lists."""
        return [self.moved, [list(each) for each in self._waiting], *([self.epoch] if self.epoch else ())]

    @classmethod
    def restored(cls, snapshot: list[Any]) -> Outbox:
        """What `snapshot` described; version 2 of a partition's snapshot, and older ones, knew one reason only."""
        outbox = cls()
        outbox.moved, waiting, *epoch = snapshot
        outbox.epoch = epoch[0] if epoch else 0
        for first, last, *rest in waiting:
            outbox._waiting.append(Waiting(first, last, *(rest or (OVERFLOW, 0))))
            outbox.records += last - first + 1
        return outbox


@dataclass(frozen=True, slots=True)
class Letter:
    """Where a batch of dead letters comes from."""

    queue: str
    group: int
    subscription: str = ""
    """Of a topic: which one has given them up."""


History = Callable[[int], RecordState]
"""What is known of a record that waits in the outbox, by its offset."""
Headers = Sequence[tuple[str, bytes | None]]


def kept(record: Record) -> Headers:
    """What it asked of its queue holds no more, but for its priority and group."""
    return [header for header in record.headers if header[0] not in ONCE and _means_something(header)]


def _means_something(header: tuple[str, bytes | None]) -> bool:
    """Topics take any header; a queue that refused one of these would hold up all that comes behind it."""
    try:
        read_delivery([header])
    except BadRequest:
        return False
    return True


def producer_of(group: int, direction: Direction) -> int:
    """The producer id of a group's outbox at the queue that it goes to now."""
    redirected = REDIRECTED + (direction.number << GROUP_BITS) if direction.number else 0
    return OUTBOX_PRODUCERS + redirected + group


def is_outbox_of_queue(producer_id: int) -> bool:
    """Whether that is the outbox of a queue's dead letters: no client's, no redrive's, and no topic's."""
    number = (producer_id - OUTBOX_PRODUCERS) >> GROUP_BITS
    return producer_id >= OUTBOX_PRODUCERS and (number == 0 or bool(producer_id & REDIRECTED))


async def pack(source: RecordSource, outbox: Outbox, letter: Letter, history: History) -> tuple[bytes, Range]:
    """The head of the outbox as a batch for the dead-letter queue, and which records that is.

    An empty batch: these would go round for ever. They died where they are to go, and no consumer has had them
    since. Raises StorageDamaged.
    """
    head, target = outbox.head(), outbox.direction.queue

    def postmarked(record: Record) -> Headers | None:
        state = history(record.offset)
        why, times = REASONS[head.why], (head.stamp_ms, state.first_delivery_ms if state.deliveries else 0)
        death = Death(why, letter.queue, record.offset, state.deliveries, *times)
        was_seen = state.deliveries > 0 or letter.subscription  # a topic's are given up by consumers alone
        came_unseen = not was_seen and is_outbox_of_queue(source.producer_id(record.offset))
        unseen = unseen_deaths(record.headers) if came_unseen else []
        if not was_seen and target in (death.queue, *(each.queue for each in unseen)):
            return None
        headers = died(kept(record), death, len(unseen))
        return [*headers, (SUBSCRIPTION, letter.subscription.encode())] if letter.subscription else headers

    return await pack_head(source, outbox, producer_of(letter.group, outbox.direction), postmarked)


async def pack_head(
    source: RecordSource, outbox: Outbox, producer_id: int, headers: Callable[[Record], Headers | None]
) -> tuple[bytes, Range]:
    """The head of an outbox as the next batch of its producer, which has sent its target nothing else, and which
    records that is. Where `headers` gives none for the first ones, these are not to be sent: the batch is empty.
    Raises StorageDamaged."""
    head = outbox.head()
    first = head.first
    goes = True
    builder = BatchBuilder(
        producer_id=producer_id, producer_epoch=outbox.epoch, base_sequence=outbox.moved % SEQUENCES
    )
    while first <= head.last and builder.size_bytes < MOVE_BYTES:
        records, following = _at_hand(source, first, head.last)
        for record in records:
            told = headers(record)
            if first == head.first:
                goes = told is not None
            elif goes is (told is None):
                return builder.build() if goes else b"", (head.first, first - 1)
            if told is not None:
                builder.append(record.value, record.key, told, timestamp_ms=record.timestamp_ms)
                if len(told) >= YIELD_HEADERS_MIN:
                    await trio.lowlevel.checkpoint()
            first = record.offset + 1
            if builder.size_bytes >= MOVE_BYTES:
                break
        else:
            if following <= head.last:
                await source.load(following)
    return builder.build() if goes else b"", (head.first, first - 1)


def _at_hand(source: RecordSource, first: int, last: int) -> tuple[Iterable[Record], int]:
    """As `RecordSource.runs`. Of a batch that nobody can open there are empty records."""
    try:
        runs, following = source.runs(first, last)
    except BatchInvalid:
        following = min(last, source.end_of(first)) + 1
        return (Record(offset, -1, None, b"") for offset in range(first, following)), following
    return chain.from_iterable(map(_legible, runs)), following


def _legible(run: RecordRun) -> Iterator[Record]:
    """The records of a run, all of which can be packed: older brokers stored batches unchecked, and one record
    that nobody can read must not hold up those behind it."""
    at = positions(run.body)
    for place in range(run.count):
        piece = memoryview(run.body)[at[place] : at[place + 1]]
        delta = run.first_delta + place
        one = RecordRun(run.base_offset, run.base_timestamp_ms, run.append_time, delta, 1, piece)
        try:
            (record,) = iterate_run(one)
        except BatchInvalid:  # whoever gets it sees what there was
            record = Record(run.base_offset + delta, -1, None, bytes(piece))
        try:
            _ = record.headers
        except BatchInvalid:
            record = Record(record.offset, record.timestamp_ms, record.key, record.value)
        if not -1 <= record.timestamp_ms <= TIMESTAMP_MS_MAX:
            record.timestamp_ms = -1
        yield record
