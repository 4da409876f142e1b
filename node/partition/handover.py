"""A partition's part in a planned change of leader (replication/group/handover.py).

Both leaders hold requests for a moment. The predecessor does so until it steps down, and its clients' nodes then
send them to the successor. The successor does so until the predecessor's consumers have attached again, so that it
chooses among the same consumers. docs/internals/replication.md lists all the state that only a leader has.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec import DecodeError, Struct, field, msgpack

from node.partition.mailbox import Alarm, Attach, ConsumersGone, Detach, Exclusive, Poll
from node.partition.reading.fetch import Fetch, Locate
from node.state.machine import PartitionState
from replication.runtime.environment import NS_PER_MS

REATTACH_WAIT_MS = 500
"""How long a successor holds requests for consumers that have yet to attach again."""

_NEVER_HELD = (Fetch, Locate, Detach, Poll)
_REATTACHING = (Attach, ConsumersGone)


class QueueTimes(Struct, frozen=True):
    """The timers of `QueueLifecycle`. Times that end in `_ms` are log times."""

    idle_since_ms: int
    keep_until_ms: int
    counted_ms_at_cancel: int | None
    reattach_wait_ns: int


class StreamPoll(Struct, frozen=True, array_like=True):
    group: bytes
    consumer: bytes
    polled_ms: int


class SavedBuckets(Struct, frozen=True, array_like=True):
    """The token buckets of a delivery rate limit."""

    subscription: str
    is_per_key: bool
    ages_ns: dict[bytes, int]
    """By key, how long ago its bucket was empty."""


class PartitionNote(Struct, omit_defaults=True):
    """What only a partition's leader knows. A reader ignores the fields that it does not know."""

    consumers: list[str] = field(default_factory=list)
    receive_attempts: dict[str, int] = field(default_factory=dict)
    """By receive request, the first attempt that has not been cancelled or replaced."""
    rate_buckets: list[SavedBuckets] = field(default_factory=list)
    stream_polls: list[StreamPoll] = field(default_factory=list)
    stream_duplicates: int = 0
    queue_times: QueueTimes | None = None

    def encode(self) -> bytes:
        return msgpack.encode(self)

    @classmethod
    def decode(cls, encoded: bytes) -> PartitionNote | None:
        """Return None if there is no note, or it cannot be read."""
        try:
            return msgpack.decode(encoded, type=cls) if encoded else None
        except DecodeError:
            return None

    def save_stream(self, state: PartitionState) -> None:
        self.stream_duplicates = state.stream_marks.duplicates
        self.stream_polls = [
            StreamPoll(group_name, name, consumer.polled_ms)
            for group_name, group in state.stream_groups.groups.items()
            for name, consumer in group.consumers.items()
            if consumer.polled_ms > consumer.seen_ms
        ]

    def restore_stream(self, state: PartitionState) -> None:
        if self.stream_duplicates:
            state.stream_marks.idempotence.duplicates = self.stream_duplicates
        for poll in self.stream_polls:
            group = state.stream_groups.groups.get(poll.group)
            if group is not None and poll.consumer in group.consumers:
                group.consumers[poll.consumer].polled_ms = poll.polled_ms


class HeldRequests:
    """The mailbox messages that a leader has set aside, in order of arrival."""

    def __init__(self) -> None:
        self.messages: list[Any] = []
        self.missing: set[str] = set()
        """The consumers of an earlier leader that have yet to attach again."""

    def hold(self, messages: list[Any]) -> list[Any]:
        """Set messages aside, and return those to handle now. An alarm is dropped, so post one afterwards."""
        passing = []
        for message in messages:
            if self._passes(message):
                passing.append(message)
            elif not isinstance(message, Alarm):
                self.messages.append(message)
        return passing

    def _passes(self, message: object) -> bool:
        return isinstance(message, _NEVER_HELD)


class HeldForOne(HeldRequests):
    """The requests that wait while one other has the partition to itself; see `Exclusive`."""

    def __init__(self, request: Exclusive) -> None:
        super().__init__()
        self.request = request


class AwaitedConsumers(HeldRequests):
    """A successor's held requests, and the consumers for which they wait."""

    def __init__(self, consumers: Iterable[str], now_ns: int) -> None:
        super().__init__()
        self.missing = set(consumers)
        self.until_ns = now_ns + REATTACH_WAIT_MS * NS_PER_MS

    def _passes(self, message: object) -> bool:
        return isinstance(message, _NEVER_HELD + _REATTACHING)
