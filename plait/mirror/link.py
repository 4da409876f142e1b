"""What the engine needs from a protocol, and the records that they share."""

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
    """An operator must act."""

    code = "mirror_failed"


@dataclass(eq=False)
class Item:
    """A queue, topic or stream of the source."""

    name: str
    is_queue: bool
    """A queue is emptied. The others are only read."""
    partitions: int = 1
    identity: str = ""
    """See `Mirrored.identity`."""
    skipped: str = ""
    """Why it is not mirrored."""
    is_purged: bool = False
    """Whether its consumer deletes what it has processed, as Kafka Streams does, so that a gap is no loss."""


@dataclass
class Preview:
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
    """Of the mirror, on the same scale."""
    readers: str = ""
    """Describes the clients that are known to consume at the source."""
    reader_state: object = None
    """Changes when any do."""
    lag_cause: str = ""

    @classmethod
    def of_queue(cls, moved: int, waiting: int, readers: str = "") -> Level:
        return cls(waiting, (moved + waiting,), (moved,), readers)


@dataclass(eq=False)
class Task:
    """The work on one name. It outlives the connections."""

    item: Item
    key: str
    previous: Mirrored | None = None
    """The catalogue's record before this process claimed the name."""
    run: str = ""
    attempted_run: str = ""
    """Of the last claim, whose response may have been lost."""
    epoch: int = 0
    copied: int = 0
    lag: int | None = None
    copied_when_measured: int = 0
    problem: str = ""
    is_finished: bool = False

    @property
    def name(self) -> str:
        return self.item.name

    @property
    def estimated_lag(self) -> int:
        return max(0, (self.lag or 0) - (self.copied - self.copied_when_measured))

    @property
    def has_begun(self) -> bool:
        """A first copy begins wherever the source does. After that, even an empty copy can miss messages."""
        previous = self.previous
        return self.lag is not None or (previous is not None and previous.lag is not None)

    @property
    def is_active(self) -> bool:
        return not self.problem and not self.is_finished


class Link(ABC):
    """One protocol's connections to both brokers. After a transient error, the engine makes a new one."""

    ERRORS: ClassVar[tuple[type[Exception], ...]]
    """Those of the client library."""

    def __init__(self, context: Context) -> None:
        self.context = context

    @abstractmethod
    def connect(self) -> None:
        """Register what must be closed in `context.resources`."""

    @abstractmethod
    def translate(self, error: Exception) -> PlaitError:
        """Convert one of ERRORS into Unavailable if a retry may help, and otherwise into MirrorError."""

    @abstractmethod
    def survey(self) -> list[Item]:
        """List the wanted names of the source. Changes nothing."""

    @abstractmethod
    def preview(self, item: Item) -> Preview:
        """Changes nothing."""

    @abstractmethod
    def notes(self, items: list[Item]) -> list[str]:
        """Say what does not arrive as it is, for the whole broker."""

    @abstractmethod
    def create(self, tasks: list[Task]) -> None:
        """Create what the target lacks. What it has is not yet claimed, and must not change."""

    def add_partitions(self, task: Task) -> bool:
        """Give a claimed topic the source's number of partitions. Return whether it had fewer."""
        return False

    @abstractmethod
    def start(self, claimed: dict[Task, list[PartitionStatus]]) -> None:
        """Continue from what the target has."""

    @abstractmethod
    def stop(self, task: Task) -> None: ...

    @abstractmethod
    def copy(self) -> None:
        """Copy a bounded amount, or wait briefly for more."""

    @abstractmethod
    def measure(self, tasks: list[Task], with_readers: bool) -> dict[Task, Level]:
        """Leaves out the tasks that fail."""

    @abstractmethod
    def sync(self, tasks: list[Task], is_last: bool) -> None:
        """Copy all that is not a message: settings, deletions and consumers' positions."""

    def find_hidden(self, tasks: list[Task]) -> dict[Task, str]:
        """Describe messages of the source that `measure` cannot see. This may take seconds."""
        return {}

    def before_finish(self, task: Task) -> None:
        """The last step, once it is decided."""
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
        """Let a lasting error stop only this name."""
        try:
            with self.translating():
                yield
        except PlaitError as error:
            if error.retriable:
                raise
            task.problem = task.problem or error.message
