"""Topics with one partition as Redis streams: entries that are addressed by rising IDs.

An ID is one integer, with the milliseconds above SEQUENCE_BITS and the sequence number below.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Protocol, TypeVar

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import record_limit_bytes
from node.broker.redis.overload import through_overload
from node.broker.service import BrokerContext, BrokerService
from node.partition.reading.waiter import Waiter as Waiter
from node.partition.redis.stream_group_reads import Wakeup
from node.partition.redis.stream_reader import StreamInfo as StreamInfo
from node.partition.stream_runs import RunReply
from node.records.redis.stream_ids import EXHAUSTED as EXHAUSTED
from node.records.redis.stream_ids import ID_MAX as ID_MAX
from node.records.redis.stream_ids import NOT_ABOVE_TOP as NOT_ABOVE_TOP
from node.records.redis.stream_ids import SEQUENCE_BITS as SEQUENCE_BITS
from node.records.redis.stream_ids import SEQUENCE_MAX as SEQUENCE_MAX
from node.records.redis.stream_ids import Append as Append
from node.records.redis.stream_ids import StreamEntry as StreamEntry
from node.records.redis.stream_ids import Trim as Trim
from node.routing.publish_forwarder import PublishForwarder
from node.routing.redis.stream_appender import OnAdded, StreamAppenders
from node.rpc.base import Rpc
from node.rpc.redis.runs import RunRpc
from node.rpc.redis.stream_groups import WaitForGroupRpc
from node.rpc.redis.streams import Glance as Glance
from node.rpc.redis.streams import GlanceRpc, TrimStreamRpc
from node.rpc.redis.streams import StreamPage as StreamPage
from node.state.commands.redis.runs import Step
from node.state.forward_dedup import ForwardId
from plait.wire.batch.checks import NO_KEY, too_large
from plait.wire.errors import BadRequest, BatchInvalid, Overloaded, PlaitError, WrongKind
from replication.runtime.promise import Promise, rejected

T = TypeVar("T")
WAIT_MS_MAX = 10_000
"""How long one wait lasts. A blocked read then checks its permissions, its groups and their leaders again."""


class EntryMeter(Protocol):
    """What a writer needs of node/broker/access/meter.py."""

    @property
    def is_active(self) -> bool: ...

    def admit(self, key: str, size_bytes: int) -> None: ...


class StreamWriter:
    """Adds entries to one stream. It may be used until the catalogue changes."""

    __slots__ = ("_appenders", "_limit_bytes", "_meter", "_needs_key", "group", "topic")

    def __init__(
        self, topic: Topic, appenders: StreamAppenders, max_record_bytes: int, meter: EntryMeter | None
    ) -> None:
        self.group = topic.groups[0]
        self._meter = meter
        self.topic = topic
        self._appenders = appenders
        self._limit_bytes = record_limit_bytes(topic.settings, max_record_bytes)
        self._needs_key = "compact" in getattr(topic.settings, "cleanup", "")

    def add(self, append: Append, on_added: OnAdded) -> None:
        """Queue an entry, and call `on_added` with its outcome later. Raises PlaitError if it is refused at once.

        `append.trim`, if set, must be a trim that is atomic with the append (`Trim.is_atomic`).
        """
        self._appenders.add(self.group, append, self.admit(append), on_added)

    def admit(self, append: Append) -> int:
        """Check an entry, count it toward the quotas, and return its size. Raises PlaitError."""
        if append.id is not None:
            _check_ids_left(self.topic, append.id)
        size_bytes = len(append.value or b"") + len(append.key or b"") + len(append.headers)  # `size_of`, inlined
        if size_bytes > self._limit_bytes:
            raise too_large("entry", size_bytes, self._limit_bytes)
        if self._needs_key and append.key is None:
            raise BatchInvalid(f"the entry for {self.topic.name} {NO_KEY}; nothing was stored")
        if self._meter is not None and self._meter.is_active:
            self._meter.admit(self.topic.name, size_bytes)
        return size_bytes


def size_of(append: Append) -> int:
    return len(append.value or b"") + len(append.key or b"") + len(append.headers)


class Streams(BrokerService):
    """Sends stream requests to the partition's leader (`Broker.streams`)."""

    def __init__(self, context: BrokerContext, forwarder: PublishForwarder) -> None:
        super().__init__(context)
        self.fence = context.rpc.fence
        self.max_batch_bytes = context.limits.max_batch_bytes
        self._incarnation = forwarder.incarnation
        self._numbers = count(1)
        self._appenders = StreamAppenders(forwarder, context.tasks, context.rpc, context.limits.max_batch_bytes)

    @property
    def has_runs(self) -> bool:
        return self._catalogue.features >= RunRpc.SINCE

    def next_request(self) -> ForwardId:
        """Return a request id that is unique in the cluster. The *incarnation* identifies this run of the node."""
        return self._incarnation, next(self._numbers)

    async def run(self, name: str, steps: Sequence[Step], appends: Sequence[Append]) -> RunReply:
        """Apply the steps as one log entry. Raises PlaitError."""
        rows = [step.encode() for step in steps]
        return await through_overload(
            self._clock, lambda: self.call(name, RunRpc(self.next_request(), rows, appends))
        )

    def append_all(self, name: str, appends: Sequence[Append]) -> list[Promise[int]]:
        """Queue entries that a `StreamWriter` has admitted, and whose trims are atomic. Raises PlaitError."""
        group = self._find(name).groups[0]
        outcomes: list[Promise[int]] = []
        for append in appends:
            outcomes.append(Promise())
            try:
                self._appenders.add(group, append, size_of(append), partial(_complete, outcomes[-1]))
            except Overloaded as error:
                outcomes[-1].reject(error)
        return outcomes

    def call(self, name: str, request: Rpc[T]) -> Promise[T]:
        def send() -> Promise[T]:
            try:
                return self._rpc.call(self._find(name).groups[0], request)
            except PlaitError as error:
                return rejected(error)

        return self._resolver.retry_if_stale(send)  # if the name is unknown, updates the catalogue and retries

    async def glance(self, groups: Sequence[int], request: GlanceRpc) -> list[Glance | None]:
        """Learn which streams a read may skip, given their Raft groups. None means that a stream must be read."""
        if self._catalogue.features < request.SINCE:
            return [None] * len(groups)
        if len(groups) == 1 and not (
            (partition := self._replicas.partition_of(groups[0])) and partition.is_current
        ):
            return [None]  # reading it takes no more round trips
        return [call.value for call in await self._rpc.call_each(groups, request)]

    def watch(self, waiter: Waiter, index: int, group: int, wakeup: Wakeup, for_groups: bool) -> None:
        """Let a stream end a wait once it has changed. A change of its consumer groups counts `for_groups`."""
        partition = self._replicas.partition_of(group)
        if partition is not None and partition.failure is None:
            version = wakeup.version if for_groups else None
            waiter.watch(
                partition.fetches, partial(partition.stream.has_changed, wakeup.end_offset, version), index
            )
        else:
            waiter.poll(
                self._rpc.call(group, WaitForGroupRpc(wakeup.end_offset, wakeup.version, WAIT_MS_MAX)), index
            )

    def append(self, name: str, append: Append, meter: EntryMeter | None = None) -> Promise[int]:
        """Add an entry, and resolve to its ID. Raises PlaitError.

        It resolves to NOT_ABOVE_TOP instead if the given ID is too low, or to EXHAUSTED if no ID is left. The
        local catalogue must know the topic. A trim by length is atomic with the append. Other trims follow it.
        """
        writer = self.writer(name, meter)
        trim = append.trim
        added: Promise[int] = Promise()
        on_added = partial(_complete, added)
        if trim is None or trim.is_atomic:
            writer.add(append, on_added)
            return added
        writer.add(append._replace(trim=None), on_added)
        return self._spawn("append", self._trim_after(added, writer.group, trim))

    def writer(self, name: str, meter: EntryMeter | None = None) -> StreamWriter:
        """Return a writer for a stream. Raises PlaitError. The local catalogue must know the topic."""
        return StreamWriter(self._find(name), self._appenders, self._limits.max_record_bytes, meter)

    def check_last_id(self, name: str, last_id: int) -> None:
        """Raise PlaitError unless XSETID may set this ID. The local catalogue must know the topic."""
        _check_ids_left(self._find(name), last_id)

    async def _trim_after(self, added: Promise[int], group: int, trim: Trim) -> int:
        entry_id = await added.wait()
        if entry_id > 0:  # neither NOT_ABOVE_TOP nor EXHAUSTED
            with suppress(PlaitError):  # an error would make the client add the stored entry again
                await self._rpc.call(group, TrimStreamRpc(trim)).wait()
        return entry_id

    def _find(self, name: str) -> Topic:
        topic = self._resolver.find(name, "topic")
        if len(topic.groups) != 1:
            raise WrongKind(f"{topic.name} has {len(topic.groups)} partitions, and a stream needs exactly one")
        return topic


def _complete(added: Promise[int], outcome: int | Exception) -> None:
    if isinstance(outcome, Exception):
        added.reject(outcome)
    else:
        added.resolve(outcome)


def may_exhaust_ids(entry_id: int | None) -> bool:
    """Return whether an ID has the highest possible time. Any lower ID leaves room for 2**64 entries."""
    # Setting all sequence bits leaves only the time to be compared.
    return entry_id is not None and (entry_id | SEQUENCE_MAX) == ID_MAX


def _check_ids_left(topic: Topic, entry_id: int | None) -> None:
    """Refuse an ID near the maximum, unless Redis created the topic. Other protocols' records need IDs too."""
    if may_exhaust_ids(entry_id) and not topic.settings.rules.by_redis:
        raise BadRequest(
            f"an ID with the time {ID_MAX >> SEQUENCE_BITS} could leave no IDs for other publishers to "
            f"{topic.name}, which Redis did not create; nothing was changed: use a lower ID"
        )
