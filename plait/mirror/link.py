"""The interface that the mirror's engine needs from each protocol, and the records that they share.

A "name" is a queue, topic or stream. A mirror claims a name in Plait before it copies, which fences other mirrors.
It finishes the name at the cutover.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import ClassVar

from plait.mirror.context import Context
from plait.mirror_protocol.operations import PartitionStatus
from plait.mirror_protocol.registry import Mirrored
from plait.wire.errors import PlaitError


class MirrorError(PlaitError):
    """An error that a retry does not help: an operator must act."""

    code = "mirror_failed"


@dataclass(eq=False)
class Item:
    """A queue, topic or stream of the source."""

    name: str
    is_queue: bool
    """The mirror removes a queue's messages from the source, but only reads a topic or stream."""
    partitions: int = 1
    identity: str = ""
    """An ID that changes if the other broker's topic is recreated. Empty if that broker has none."""
    skipped: str = ""
    """Why it is not mirrored."""
    is_purged: bool = False
    """Whether its consumer deletes what it has processed, as Kafka Streams does, so that a gap is no loss."""


@dataclass
class Preview:
    """What a dry run reports for one name."""

    messages: int
    size_bytes: int | None = None
    """An estimate."""
    notes: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Level:
    """How far one name is copied."""

    lag: int
    ends: tuple[int, ...]
    """For each partition, a number that grows when the source is written to."""
    positions: tuple[int, ...]
    """For each partition, how far the mirror has copied, on the same scale as `ends`."""
    readers: str = ""
    """Describes the clients that are known to consume at the source."""
    reader_state: object = None
    """A value that changes whenever a client consumes at the source. It is only compared for equality."""
    lag_cause: str = ""
    """Why the remaining messages cannot be copied yet, if that is known."""

    @classmethod
    def of_queue(cls, moved: int, waiting: int, readers: str = "") -> Level:
        """Describe a queue as a single partition, which ends at the total of moved and waiting messages."""
        return cls(lag=waiting, ends=(moved + waiting,), positions=(moved,), readers=readers)


@dataclass(eq=False)
class Task:
    """The work on one name. It outlives the connections."""

    item: Item
    key: str
    """The full name in Plait, with its namespace."""
    previous: Mirrored | None = None
    """Plait's record of an earlier mirror of the name, as it was before this process claimed it."""
    run: str = ""
    """The *run* that has claimed the name: the ID of one connection of this mirror. Empty before any claim."""
    attempted_run: str = ""
    """The run in the last claim that was sent. That claim may have succeeded although its response was lost."""
    epoch: int = 0
    """The claim's fencing token."""
    copied: int = 0
    lag: int | None = None
    """The messages left to copy at the last measurement, or None before the first."""
    copied_when_measured: int = 0
    """The value of `copied` when `lag` was measured."""
    problem: str = ""
    """The permanent error that has stopped this task, or ""."""
    is_finished: bool = False

    @property
    def name(self) -> str:
        return self.item.name

    @property
    def estimated_lag(self) -> int:
        return max(0, (self.lag or 0) - (self.copied - self.copied_when_measured))

    @property
    def has_begun(self) -> bool:
        """Whether the copy has begun, which it has once this mirror or an earlier one has measured its lag.

        Messages that the source deleted before then are no loss: the copy starts at the oldest remaining one.
        Those that it deletes later, before they are copied, count as lost, even if nothing has been copied yet.
        """
        previous = self.previous
        return self.lag is not None or (previous is not None and previous.lag is not None)

    @property
    def is_active(self) -> bool:
        return not self.problem and not self.is_finished


class Link(ABC):
    """One protocol's connections to both brokers. After a transient error, the engine makes a new one."""

    ERRORS: ClassVar[tuple[type[Exception], ...]]
    """The exceptions that the protocol's client library raises."""

    def __init__(self, context: Context) -> None:
        self.context = context

    @abstractmethod
    def connect(self) -> None:
        """Connect to both brokers, and register what must be closed in `context.resources`."""

    @abstractmethod
    def translate(self, error: Exception) -> PlaitError:
        """Convert one of ERRORS into Unavailable if a retry may help, and otherwise into MirrorError."""

    @abstractmethod
    def survey(self) -> list[Item]:
        """List the wanted names of the source. Changes nothing."""

    @abstractmethod
    def preview(self, item: Item) -> Preview:
        """Estimate what is left to copy of a name. Changes nothing."""

    @abstractmethod
    def notes(self, items: list[Item]) -> list[str]:
        """Return the dry run's general warnings: what this protocol's mirror alters or leaves out."""

    @abstractmethod
    def create(self, tasks: list[Task]) -> None:
        """Create the names that the target lacks. Existing ones are not yet claimed, so they must not change."""

    def add_partitions(self, task: Task) -> bool:
        """Give a claimed topic the source's number of partitions. Return whether it had fewer."""
        return False

    @abstractmethod
    def start(self, claimed: dict[Task, list[PartitionStatus]]) -> None:
        """Start to copy the claimed names, continuing after what the target has."""

    @abstractmethod
    def stop(self, task: Task) -> None: ...

    @abstractmethod
    def copy(self) -> None:
        """Copy a bounded amount, or wait briefly for more."""

    @abstractmethod
    def measure(self, tasks: list[Task], with_readers: bool) -> dict[Task, Level]:
        """Return the progress of each task, except those that fail. `with_readers` also looks for consumers."""

    @abstractmethod
    def sync(self, tasks: list[Task], is_last: bool) -> None:
        """Copy all that is not a message: settings, deletions and consumers' positions.

        `is_last` is set just before a cutover.
        """

    def find_hidden(self, tasks: list[Task]) -> dict[Task, str]:
        """Describe messages of the source that `measure` cannot see. This may take seconds."""
        return {}

    def before_finish(self, task: Task) -> None:
        """Do any last work on a name, once the cutover is decided."""
        return

    @abstractmethod
    def compare(self, task: Task) -> list[str]:
        """Describe the differences between the brokers. Changes nothing."""

    @contextmanager
    def translating(self) -> Iterator[None]:
        try:
            yield
        except self.ERRORS as error:
            translated = self.translate(error)
            raise type(translated)(self.context.without_secrets(translated.message)) from None

    @contextmanager
    def guard(self, task: Task) -> Iterator[None]:
        """Store a permanent error in `task.problem`, which stops only this task. Transient errors propagate."""
        try:
            with self.translating():
                yield
        except PlaitError as error:
            if error.retriable:
                raise
            task.problem = task.problem or error.message
