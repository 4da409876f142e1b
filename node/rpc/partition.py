"""What one node asks another about a partition that is led there.

    asked here:  question ──words, payload──> link                     link ──> read ──> result
    led there:   link ──> QUESTIONS[kind].read ──> question ──here()──> promise ──answer──> link

What is asked of coordinator partitions is in node/rpc/groups.py, with the table of all questions.
A question is the same whether it is answered on this node or on another one: `here` asks this node's own replica.

What clients and operators have done with the messages of a queue, as questions to whoever leads it.

Nodes that do not know a command do not know its question either, and refuse it: none is proposed that a replica
could not apply.

Whether whoever leads a partition has heard of what the catalogue says: asked when settings were changed.

change ──> catalogue, version 17 ──Heed(17)──> each partition's leader ──its node knows 17──> answered
                                                                       └──not yet──> asked again in a moment

What is asked of a partition about its topic's shared subscriptions (see node/rpc/partition.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields
from typing import Any, ClassVar, Generic, Protocol, Self, TypeVar

from cluster.catalogue.subscriptions import Subscription, subscription_from
from node.coordinator.group_coordinator import Coordinator
from node.delivery.record_state import CRASHED, Loss
from node.delivery.subscription import Settled
from node.partition.actor import Partition
from node.partition.describe import Figures, figures_of
from node.partition.fetch import Fetch, Fetched, Locate, Located
from node.partition.mailbox import ConsumersGone, Submit
from node.records.entries import Command
from plait.wire.errors import NotLeader, Overloaded, PlaitError, StorageDamaged, Unavailable
from plait.wire.frames import decode_plain, encode_plain
from replication.peers.channels import Answer
from replication.runtime.actor import MailboxFull, Promise
from replication.runtime.environment import Buffer

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
MAILBOX_RETRY_MS = 100
"""What is told to whoever meets a full mailbox."""


class Place(Protocol):
    """Where a question is answered: this node's replicas (node/replicas.py)."""

    @property
    def catalogue_version(self) -> int:
        """Of the catalogue that the replicas go by."""

    def partition_of(self, group: int) -> Partition | None:
        """This node's replica of a partition."""

    def coordinator(self, group: int) -> Coordinator | None:
        """This node's replica of a coordinator partition."""


class Question(Protocol[T]):
    """One kind of question, whose answer is a T."""

    KIND: ClassVar[int]
    REPEATS: ClassVar[bool]
    """Doing it twice is as good as doing it once: it may be asked again when no answer came."""
    READS: ClassVar[bool]
    """It changes nothing: when no answer came, nothing was done."""

    @property
    def wait_ms(self) -> int:
        """How long the answer may be held back on purpose."""

    def here(self, place: Place, group: int, promise: Promise[T]) -> None:
        """Have it answered by this node's replica of the group; the answer goes into the promise."""

    def words(self) -> list[Any]:
        """The question's fields, for the link."""

    def payload(self) -> Sequence[Buffer]:
        """And what is too large for a head."""

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> Question[T]:
        """The question that another node asks."""

    @staticmethod
    def answer(result: T) -> Answer:
        """An answer, for the link."""

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> T:
        """The answer that another node gave."""


class Plain:
    """What most of them have in common: the words are the fields, in their order, and the answer is plain data."""

    REPEATS: ClassVar[bool] = True
    READS: ClassVar[bool] = False

    @property
    def wait_ms(self) -> int:
        return 0

    def words(self) -> list[Any]:
        return [getattr(self, each.name) for each in fields(self)]  # type: ignore[arg-type]  # all are dataclasses

    def payload(self) -> Sequence[Buffer]:
        return ()

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> Self:
        return cls(*words)

    @staticmethod
    def answer(result: Any) -> Answer:
        return [], [encode_plain(list(result) if isinstance(result, tuple) else result)]

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Any:
        return decode_plain(bytes(payload))


class Done(Plain):
    """Those whose answer is only that it is done."""

    @staticmethod
    def answer(result: None) -> Answer:
        return [], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> None:
        return None


class OfCoordinator(Plain, Generic[T]):
    """Those that a coordinator answers."""

    def here(self, place: Place, group: int, promise: Promise[T]) -> None:
        coordinator = place.coordinator(group)
        if coordinator is None:
            promise.reject(not_here(group))
            return
        try:
            asked = self.act(coordinator)
        except PlaitError as error:  # it cannot be written down so
            promise.reject(error)
            return
        asked.then(promise.take)
        promise.when_abandoned(asked.abandon)

    def act(self, coordinator: Coordinator) -> Promise[T]:
        """Have it done."""
        raise NotImplementedError

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> T:
        found: T = decode_plain(bytes(payload))
        return found


def certain(confirmed: Promise[int], look: Callable[[], T]) -> Promise[T]:
    """What is found here, once it is confirmed that this is not old."""
    found: Promise[T] = Promise()

    def heard(done: Promise[int]) -> None:
        if done.error is not None:
            found.reject(done.error)
            return
        try:
            found.resolve(look())
        except PlaitError as error:  # it is not known yet
            found.reject(error)

    confirmed.then(heard)
    return found


@dataclass(frozen=True, slots=True)
class FetchFrom(Plain):
    """Records from an offset on."""

    KIND: ClassVar[int] = 1
    READS: ClassVar[bool] = True
    offset: int
    max_bytes: int
    for_ms: int
    nearest: bool = False
    """A replica that only follows may answer; no question for another node."""

    @property
    def wait_ms(self) -> int:
        return self.for_ms

    def here(self, place: Place, group: int, promise: Promise[Fetched]) -> None:
        post(place, group, Fetch(self.offset, self.max_bytes, self.for_ms, self.nearest, promise), promise)

    def words(self) -> list[Any]:
        return [self.offset, self.max_bytes, self.for_ms]

    @staticmethod
    def answer(result: Fetched) -> Answer:
        lengths = [len(batch) for batch in result.batches]
        return [result.start_offset, result.end_offset, result.next_offset, lengths], result.batches

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Fetched:
        start, end, next_offset, lengths = words
        batches: list[Buffer] = []
        at = 0
        for length in lengths:
            batches.append(payload[at : at + length])
            at += length
        return Fetched(start, end, next_offset, batches)


@dataclass(frozen=True, slots=True)
class Find(Plain):
    """Where something is."""

    KIND: ClassVar[int] = 2
    READS: ClassVar[bool] = True
    at: str | int

    def here(self, place: Place, group: int, promise: Promise[Located]) -> None:
        post(place, group, Locate(self.at, promise=promise), promise)

    @staticmethod
    def answer(result: Located) -> Answer:
        return [result.offset, result.start, result.end], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Located:
        return Located(*words)


@dataclass(frozen=True, slots=True)
class Describe(Plain):
    """How a partition is doing now; one that nobody can serve is described as such."""

    KIND: ClassVar[int] = 3
    READS: ClassVar[bool] = True

    def here(self, place: Place, group: int, promise: Promise[Figures]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
            return

        def heard(done: Promise[int]) -> None:
            if done.error is None or isinstance(done.error, StorageDamaged):
                promise.resolve(figures_of(partition))
            else:
                promise.reject(done.error)

        partition.confirmed().then(heard)

    @staticmethod
    def answer(result: Figures) -> Answer:
        return [result.partition, {name: list(each) for name, each in result.shared.items()}], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Figures:
        partition, shared = words
        return Figures(partition, {name: (each[0], each[1], each[2]) for name, each in shared.items()})


@dataclass(frozen=True, slots=True)
class ApplyCommand(Plain):
    """One command (node/records/entries.py) for a partition's state; the answer is its result, as plain data."""

    KIND: ClassVar[int] = 13
    REPEATS: ClassVar[bool] = False
    command: list[Any]

    def here(self, place: Place, group: int, promise: Promise[Any]) -> None:
        post(place, group, Submit(self.command, promise=promise), promise)

    def words(self) -> list[Any]:
        return []

    def payload(self) -> Sequence[Buffer]:
        kind, *arguments = self.command
        return [encode_plain([int(kind), *arguments])]  # plain data knows no enumerations

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> Self:
        return cls(decode_plain(bytes(payload)))


@dataclass(frozen=True, slots=True)
class SettleLeases(ApplyCommand):
    """What became of leased records. Done twice, it says of the second time that the leases were lost."""

    KIND: ClassVar[int] = 4

    @staticmethod
    def answer(result: Settled) -> Answer:
        return [result.records], [encode_plain([list(lost) for lost in result.lost])]

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Settled:
        return Settled(words[0], [(first, last) for first, last in decode_plain(bytes(payload))])


@dataclass(frozen=True, slots=True)
class ReturnLeases(Done):
    """Consumers of the asking node are gone."""

    KIND: ClassVar[int] = 5
    consumers: list[str]
    cancelled: bool = False
    """Their clients have said so."""
    loss: Loss = CRASHED

    def here(self, place: Place, group: int, promise: Promise[None]) -> None:
        post(place, group, ConsumersGone(self.consumers, promise, self.cancelled, self.loss), promise)

    def words(self) -> list[Any]:
        return [self.cancelled, *map(int, self.loss)]  # older nodes ignore the fields that they do not know

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain(self.consumers)]

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> ReturnLeases:
        loss = Loss(*words[1:4]) if words[1:] else CRASHED
        return cls([str(each) for each in decode_plain(bytes(payload))], bool(words and words[0]), loss)


PLAIN_QUESTIONS: tuple[type[Question[Any]], ...] = (
    FetchFrom,
    Find,
    Describe,
    SettleLeases,
    ApplyCommand,
    ReturnLeases,
)
"""Those of this module."""


def post(place: Place, group: int, message: Any, promise: Promise[T], *, always: bool = False) -> None:
    """Put a message, which will answer the promise, into the mailbox of this node's replica."""
    partition = place.partition_of(group)
    if partition is None:
        promise.reject(not_here(group))
        return
    try:
        partition.post(message, always=always)
    except MailboxFull as error:
        promise.reject(
            Overloaded(f"{error}; nothing was done; try again", reason="mailbox", retry_after_ms=MAILBOX_RETRY_MS)
        )
    if partition.stopped:
        promise.reject(partition.failure or not_here(group))


def not_here(group: int) -> NotLeader:
    """What is told of a group without a replica on this node."""
    return NotLeader(f"group {group} has no replica on this node; nothing was done; ask another", leader=0)


@dataclass(frozen=True, slots=True)
class ApplyAgain(ApplyCommand):
    """As ApplyCommand, for a command that does no harm when it is applied twice."""

    KIND: ClassVar[int] = 25
    REPEATS: ClassVar[bool] = True


@dataclass(frozen=True, slots=True)
class RedriveStatus(Plain):
    """How far the last redrive of a partition is, as a map; an empty one if there was none."""

    KIND: ClassVar[int] = 26
    READS: ClassVar[bool] = True

    def here(self, place: Place, group: int, promise: Promise[dict[str, Any]]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
            return

        def status() -> dict[str, Any]:
            redriving = partition.movers.redriving
            return redriving.status() if redriving is not None else {}

        certain(partition.confirmed(), status).then(promise.take)


ACTING_QUESTIONS: tuple[type[Question[Any]], ...] = (ApplyAgain, RedriveStatus)
"""Those of this module."""


@dataclass(frozen=True, slots=True)
class Heed(Done):
    """Answered by the leader as soon as it goes by that version of the catalogue, as all later ones will."""

    KIND: ClassVar[int] = 30
    version: int

    def here(self, place: Place, group: int, promise: Promise[None]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
            return
        if place.catalogue_version < self.version:
            promise.reject(Unavailable("this node has not heard of it yet; nothing was done; ask again"))
            return
        behind = Submit([Command.HEED, self.version])  # what was proposed by former settings is applied before
        behind.promise.then(promise.take)
        post(place, group, behind, promise)


CHANGE_QUESTIONS: tuple[type[Question[Any]], ...] = (Heed,)
"""Those of this module."""


@dataclass(frozen=True, slots=True)
class SubscribeTo(Plain):
    """Has the partition have a subscription, which its leader may not have heard of; whether it is new there."""

    KIND: ClassVar[int] = 35
    subscription: Subscription

    def here(self, place: Place, group: int, promise: Promise[bool]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
        else:
            partition.subscribing.subscribe(self.subscription).then(promise.take)

    def words(self) -> list[Any]:
        return []

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain(self.subscription.plain())]

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> SubscribeTo:
        return cls(subscription_from(decode_plain(bytes(payload))))

    @staticmethod
    def answer(result: bool) -> Answer:
        return [result], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> bool:
        return bool(words[0])


@dataclass(frozen=True, slots=True)
class SeekTo(Plain):
    """Has a subscription begin anew; the offset. Done twice, it would undo what was acknowledged in between."""

    KIND: ClassVar[int] = 36
    REPEATS: ClassVar[bool] = False
    name: str
    subscription_id: int
    start: str | int
    start_ms: int | None

    def here(self, place: Place, group: int, promise: Promise[int]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
            return
        sought = partition.subscribing.seek(self.name, self.subscription_id, self.start, self.start_ms)
        sought.then(promise.take)

    @staticmethod
    def answer(result: int) -> Answer:
        return [result], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> int:
        return int(words[0])


SUBSCRIPTION_QUESTIONS: tuple[type[Question[Any]], ...] = (SubscribeTo, SeekTo)
