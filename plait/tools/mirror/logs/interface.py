"""The interface through which a mirror reads and writes a broker's logs, such as Kafka's topics."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from plait.tools.mirror.link import Task
from plait.tools.mirror.records import Record


class Partition(NamedTuple):
    name: str
    number: int


class Bounds(NamedTuple):
    start: int
    end: int
    """The offset after the last record, including those of open transactions."""


@dataclass
class Chunk:
    """What one poll reads from a partition: all committed records from the reader's position to before `end`."""

    records: list[Record] = field(default_factory=list)
    end: int = 0
    is_out_of_range: bool = False
    """Whether the offset after these records is outside the log. The reader has then stopped."""
    problem: str = ""
    """A permanent error that follows these records, or ""."""


class AppendFailed(Exception):
    """Some records were not stored."""

    def __init__(self, refused: dict[Partition, str]) -> None:
        self.refused = refused
        """The cause, for each partition whose error is permanent."""


class Log(Protocol):
    def bounds(self, partitions: Collection[Partition]) -> dict[Partition, Bounds]:
        """Return the start and end offsets of those partitions that exist."""

    def stable_ends(self, partitions: Collection[Partition]) -> dict[Partition, int]:
        """Return the offsets up to which existing partitions can be read now: an open transaction ends that."""

    def identities(self, names: Collection[str]) -> dict[str, str]:
        """Return, by name, an ID that changes if the topic is recreated."""

    def read_from(self, positions: Mapping[Partition, int]) -> None: ...

    def stop_reading(self, partitions: Collection[Partition]) -> None: ...

    def poll(self) -> dict[Partition, Chunk]:
        """Return at most RECORDS_MAX records per partition. If there are none yet, wait briefly for some."""

    def append(self, records: Mapping[Partition, list[Record]]) -> dict[Partition, int]:
        """Store the records in order and at most once. Return each partition's new end. Raises AppendFailed."""

    def await_earlier_writes(self, partitions: Collection[Partition]) -> None:
        """Wait until `bounds` shows all that a stopped writer has sent. Raises Unavailable."""

    def content(self, record: Record) -> object:
        """Return the parts of a record that must be equal in the original and its copy."""


def partitions_of(task: Task) -> list[Partition]:
    return [Partition(task.name, number) for number in range(task.item.partitions)]
