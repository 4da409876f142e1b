"""The replicated state of Redis strings.

A small value is kept in memory, in the index. A large value stays in its log entry. Only a large `Value` has a
`size_bytes` and an `offset`. Both are 0 for a small one.

Storage keeps the log offsets that are *live*, and estimates their bytes from their number. So a large value takes
one offset per KiB.

Rule: when a large value is replaced, deleted or expired, and is not pinned, its offsets stop being live and
storage reclaims it.

Values precede their command in the log, and are *staged* until it is applied. A large value that a write returns,
as GETDEL does, is *pinned*: it stays live for a while, so that the response can still be loaded.

A *rewind* sets the log's time and the deadlines back after a clock error.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from io import BytesIO
from itertools import islice
from math import inf
from struct import Struct

from msgspec import Raw, msgpack, structs

from cluster.model.redis_key_commands import conditions_hold, new_deadline, stored_deadline
from cluster.model.time_shift import TimeShift
from node.redis_strings import numbers
from node.redis_strings.index import StringIndex, is_expired
from node.redis_strings.operations import (
    NAMES_MAX,
    PAGE_BYTES,
    READS,
    REPLY_BYTES_MAX,
    Command,
    Operation,
    Outcome,
    Outcomes,
    Value,
)
from node.state.redis.request_results import RequestResults
from node.structures.int_codec import pack, unpack
from node.structures.ranges import Range, Ranges, RangeSet
from plait.wire.errors import OutcomeUnknown
from replication.machine.interface import NewerVersion, RestoreCallback, Steps

KIND_VALUE = 3
KIND_STRING_COMMAND = 4
"""The kind of a log entry that holds the leader's time and a `Command`."""
TIME = Struct("<q")
SNAPSHOT_MAGIC = b"PSTR"
SNAPSHOT_FORMAT = 1
OFFSET_BYTES = 1_024
PINNED_MS = 30_000
"""How long a value that a logged command returned stays readable, for that request and its retries."""
BUCKETS_PER_STEP = 512

_decode_command = msgpack.Decoder(Command).decode
_decode_outcomes = msgpack.Decoder(Outcomes).decode


def offsets_of(size_bytes: int) -> int:
    """Return how many log offsets a value takes, rounded up."""
    return (size_bytes + OFFSET_BYTES - 1) // OFFSET_BYTES


class StringState:
    def __init__(self) -> None:
        self.index = StringIndex()
        self.log_time_ms = 0
        self.next_offset = 1
        self.is_written = False
        """Whether a client has written. From then on, *imports* are ignored: the commands that bring in the
        strings that an older release stored in the cluster's metadata.
        """
        self.pinned: OrderedDict[int, tuple[int, int]] = OrderedDict()
        """Maps a pinned value's offset to (when the pin ends, the bytes to free then).

        The bytes are 0 while a string still has the value, because then there is nothing to free.
        """
        self.due_ms: float = inf
        """No string expires before this time, except after a rewind. Not replicated."""
        self.is_rewinding = False
        """Whether a rewind awaits `finish_rewind`. Not replicated."""
        self.freed_bytes = 0
        """The size of the values that have stopped being live. Not replicated."""
        self._live = RangeSet()
        self._staged: list[Range] = []  # the values since the last command
        self._results = RequestResults()

    def apply_value(self, offset: int, count: int) -> None:
        self.next_offset = offset + count
        self._staged.append((offset, self.next_offset - 1))
        self._live.add(offset, self.next_offset - 1)

    def apply_command(self, index: int, payload: bytes) -> Outcomes:
        """Apply a command with its staged values. Raises OutcomeUnknown for a request retried too late."""
        (leader_time_ms,) = TIME.unpack_from(payload)
        self.log_time_ms = max(self.log_time_ms, leader_time_ms)
        command = _decode_command(memoryview(payload)[TIME.size :])
        if command.rewind_to_ms:
            self._rewind(TimeShift.rewind(self.log_time_ms, command.rewind_to_ms))
        # `unused` maps each staged value's first offset to its last. `_execute` takes out the values that it
        # stores, and the others are freed below.
        unused = dict(self._staged)
        # Give each large value of the command its offset. They are the last staged values, so match them from the
        # end. Any earlier ones are from a leader that failed before their command was replicated.
        for operation in reversed(command.operations):
            for value in reversed(operation.values):
                if not value.size_bytes:  # a small value, which is in the command itself
                    continue
                if self._staged:
                    value.offset, _ = self._staged.pop()
                else:  # the value's entry was lost, and `plait recover` is replaying the log
                    value.offset = 0
        self._staged = []
        try:
            return self._run(command, unused)
        finally:
            for first, last in unused.items():
                self._live.remove(first, last)

    def read(self, operations: Sequence[Operation], now_ms: int) -> Outcomes:
        return self._outcomes(operations, max(now_ms, self.log_time_ms), unused={})

    def _run(self, command: Command, unused: dict[int, int]) -> Outcomes:
        now_ms = self.log_time_ms
        request = command.request  # None for the leader's own commands, such as an expiry
        if request is not None:
            recorded = self._results.result(request)
            if recorded is not None:  # a retry
                return _decode_outcomes(recorded)
            if self._results.may_be_applied(request):
                raise OutcomeUnknown("the request took too long and may have been applied", forgotten=True)
        self._expire(command.expired_buckets)
        if command.is_import and self.is_written:
            return Outcomes(now_ms, [Outcome(matched=0) for _ in command.operations])
        outcomes = self._outcomes(command.operations, now_ms, unused, pins=True)
        if request is not None:
            if not command.is_import:
                self.is_written = True
            self._results.record(request, msgpack.encode(outcomes), now_ms)
        return outcomes

    def _outcomes(
        self, operations: Sequence[Operation], now_ms: int, unused: dict[int, int], pins: bool = False
    ) -> Outcomes:
        """Run operations in order, until the returned values fill a page. `pins` keeps those values readable.

        `unused` has the staged values that no operation has stored yet; see `apply_command`.
        """
        outcomes = Outcomes(now_ms, [])
        size_bytes = 0
        for operation in operations:
            stored = [self._find(name, now_ms) for name in operation.names]
            returned = stored if operation.action == "get" or operation.wants_previous else []
            returned_bytes = sum(len(value) for value in returned if value is not None)
            if returned_bytes > REPLY_BYTES_MAX:
                outcomes.items.append(Outcome(matched=0, values=[], refusal="too_large"))
                continue
            size_bytes += returned_bytes
            if outcomes.items and size_bytes > PAGE_BYTES:  # the first operation always runs
                break
            if pins:
                for value in returned:
                    if value is not None and value.size_bytes:
                        self.pinned[value.offset] = now_ms + PINNED_MS, 0  # `_free` fills in the size
                        self.pinned.move_to_end(value.offset)
            outcome = self._execute(operation, stored, now_ms, unused)
            if returned:
                outcome.values = returned
            outcomes.items.append(outcome)
        return outcomes

    def _execute(
        self, operation: Operation, stored: list[Value | None], now_ms: int, unused: dict[int, int]
    ) -> Outcome:
        """Run one operation. `stored` has the current value of each of its names."""
        action = operation.action
        names = operation.names
        assert len(names) <= NAMES_MAX, "the sender splits large operations"
        if action in READS:
            sizes: list[Value | None] = []
            if action == "stat":  # returns sizes and deadlines without the data
                sizes = [None if value is None else Value(b"", value.deadline_ms, len(value)) for value in stored]
            return Outcome(len(stored) - stored.count(None), sizes)
        if action in ("add", "add_float"):
            return self._add(operation, stored[0])
        # "set", "delete" and "expire" check all conditions first, because a "set" changes all names or none.
        matched: dict[str, Value | None] = {}  # the new values; None deletes
        for position, (name, current) in enumerate(zip(names, stored, strict=True)):
            old_deadline_ms = inf if current is None or current.deadline_ms is None else current.deadline_ms
            new_deadline_ms = new_deadline(operation.deadline, operation.deadline_ms, old_deadline_ms, now_ms)
            equals_token = current is not None and current.equals(operation.token)
            value = operation.values[position] if action == "set" else current
            # `value` is None for a "delete" or "expire" of a missing key.
            if value is not None and conditions_hold(
                operation.conditions, current is not None, equals_token, old_deadline_ms, new_deadline_ms
            ):
                is_kept = action != "delete" and new_deadline_ms > now_ms
                matched[name] = (
                    structs.replace(value, deadline_ms=stored_deadline(new_deadline_ms)) if is_kept else None
                )
            elif action == "set":  # a condition has failed, so nothing is set
                return Outcome(0)
        for name, value in matched.items():
            self._put(name, value)
            if value is not None:
                unused.pop(value.offset, None)  # a stored value must not be freed
        return Outcome(len(matched))

    def _add(self, operation: Operation, current: Value | None) -> Outcome:
        if current is None:
            number = b"0"
        elif current.size_bytes:
            number = b""  # a large value is refused as not a number
        else:
            number = current.data
        # For these actions, `token` is the amount to add.
        add = numbers.add if operation.action == "add" else numbers.add_float
        total = add(number, operation.token)
        if isinstance(total, str):  # the reason for a refusal
            return Outcome(matched=0, values=[], refusal=total)
        value = Value(total, current.deadline_ms if current is not None else None)
        self._put(operation.names[0], value)
        return Outcome(1, [value])

    def _find(self, name: str, now_ms: int) -> Value | None:
        value = self.index.get(name)
        return None if value is None or is_expired(value, now_ms) else value

    def _put(self, name: str, value: Value | None) -> None:
        previous = self.index.put(name, value)
        # An "expire" stores the same value again, at the same offset, which must not be freed.
        if previous is not None and (value is None or value.offset != previous.offset):
            self._free(previous.offset, previous.size_bytes)
        if value is not None and value.deadline_ms is not None:
            self.due_ms = min(self.due_ms, value.deadline_ms)

    def _free(self, offset: int, size_bytes: int) -> None:
        """Let storage reclaim a value that has left the index: now, or when its pin ends."""
        if offset in self.pinned:
            until_ms, _ = self.pinned[offset]
            self.pinned[offset] = until_ms, size_bytes
        elif size_bytes:
            self._live.remove(offset, offset + offsets_of(size_bytes) - 1)
            self.freed_bytes += size_bytes

    def _rewind(self, shift: TimeShift) -> None:
        self.log_time_ms = shift.of(self.log_time_ms)
        self.index.shift_deadlines(shift)
        self.is_rewinding = True
        self.pinned = OrderedDict(
            (offset, (shift.of(at_ms), size)) for offset, (at_ms, size) in self.pinned.items()
        )

    def finish_rewind(self) -> Steps[None]:
        """Bring `due_ms` up to date. No result of a command or read depends on when this runs."""
        self.is_rewinding = False
        yield from self.index.finish_shifts()
        self.due_ms = min(self.index.earliest_ms.values(), default=inf)

    def _expire(self, buckets: list[int]) -> None:
        """Remove the expired strings of these buckets, and end a bounded number of expired pins."""
        for number in buckets:
            for value in self.index.expire(number, self.log_time_ms):
                self._free(value.offset, value.size_bytes)
        for _ in range(NAMES_MAX):
            if self.unpin_ms > self.log_time_ms:
                break
            offset, (_, size_bytes) = self.pinned.popitem(last=False)
            self._free(offset, size_bytes)

    @property
    def unpin_ms(self) -> float:
        """When the oldest pin ends."""
        if not self.pinned:
            return inf
        until_ms, _ = next(iter(self.pinned.values()))
        return until_ms

    def live_entries(self) -> Sequence[Range]:
        return self._live.frozen()

    def drop_staged(self) -> None:
        self._staged = []

    def discard_unreadable(self, readable: RangeSet) -> int:
        """Remove and count the strings whose values a salvaged log has lost."""
        self._live = RangeSet()
        self._staged = []
        self._results = RequestResults()
        self.pinned.clear()
        lost = 0
        for _, values in self.index.scan(0):
            for name, value in values.items():
                last = value.offset + offsets_of(value.size_bytes) - 1
                if value.size_bytes and readable.covers(value.offset, last):
                    self._live.add(value.offset, last)
                elif value.size_bytes:
                    self.index.put(name, None)
                    lost += 1
        return lost

    # Snapshots

    def snapshot(self) -> Steps[bytes]:
        head = [SNAPSHOT_FORMAT, self.log_time_ms, self.next_offset, self.is_written]
        tables = [
            self._staged,
            list(self.pinned.items()),
            pack(self._live.frozen().edges),
            self._results.snapshot(),
        ]
        return _encode_snapshot(head, self.index.copy(), [Raw(msgpack.encode(table)) for table in tables])

    def restore(self, state: bytes) -> Steps[RestoreCallback]:
        chunks = _chunks(memoryview(state)[len(SNAPSHOT_MAGIC) :])
        version, *head = msgpack.decode(next(chunks))
        if not state.startswith(SNAPSHOT_MAGIC) or version != SNAPSHOT_FORMAT:
            raise NewerVersion(f"a snapshot of strings of format {version}; this version reads {SNAPSHOT_FORMAT}")
        new = StringState()
        new.log_time_ms, new.next_offset, new.is_written, index, staged, pinned, live, results = head
        new.index = StringIndex(*index)
        new.due_ms = min(new.index.earliest_ms.values(), default=inf)
        new._staged = [(first, last) for first, last in staged]
        new.pinned = OrderedDict((offset, tuple(pin)) for offset, pin in pinned)
        new._live.fill(Ranges(unpack(live)))
        new._results = RequestResults.restored(results)
        for sizes in chunks:  # they alternate: the sizes of some buckets, then their contents
            data = BytesIO(next(chunks))
            new.index.buckets.update({number: data.read(size) for number, size in msgpack.decode(sizes).items()})
            yield

        def install() -> None:
            vars(self).update(vars(new))

        return install


_SIZE = Struct("<I")


def _encode_snapshot(fields: Sequence[int], index: StringIndex, tables: list[Raw]) -> Steps[bytes]:
    """Write chunks with their lengths: the head, then in turn the sizes of some buckets and their contents."""
    yield from index.finish_shifts()
    without_buckets = [{}, index.earliest_ms, index.counts, index.size_bytes]  # the arguments of `StringIndex`
    head = msgpack.encode([*fields, without_buckets, *tables])
    parts = [SNAPSHOT_MAGIC, _SIZE.pack(len(head)), head]
    items = iter(index.buckets.items())
    while chunk := dict(islice(items, BUCKETS_PER_STEP)):
        sizes = msgpack.encode({number: len(bucket) for number, bucket in chunk.items()})
        contents_bytes = sum(map(len, chunk.values()))
        parts += [_SIZE.pack(len(sizes)), sizes]
        parts += [_SIZE.pack(contents_bytes), *chunk.values()]
        yield
    return b"".join(parts)


def _chunks(data: memoryview) -> Iterator[memoryview]:
    while data:
        (length,) = _SIZE.unpack_from(data)
        end = _SIZE.size + length
        yield data[_SIZE.size : end]
        data = data[end:]
