"""The leader assigns a batch's stream IDs when it assigns its offsets, so that IDs and offsets rise together.

A Redis stream ID, "milliseconds-sequence", is held as one integer. A batch stores its records' IDs in a `Stamp`.
Until a Redis client writes to the topic, batches have no stamp, and IDs are "implicit": derived from the log time
and the offset. An "append" is one XADD.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec import Struct

from node.records.redis.stream_ids import (
    EXHAUSTED,
    ID_MAX,
    NOT_ABOVE_TOP,
    SEQUENCE_BITS,
    SEQUENCE_MAX,
    Append,
    Stamp,
    Trim,
    implicit_id,
)
from node.state.commands.redis.runs import RunResult
from node.state.machine import PartitionState
from plait.wire.batch import BatchBuilder


class AppendRequest(Struct):
    """The appends that one node collected from its clients."""

    request: tuple[int, int]
    """(incarnation, number): the sending node's process, and its request counter."""
    appends: Sequence[Append]
    stamp: Stamp | None = None
    """Set once the IDs are assigned."""
    after: int = 0
    """If the node sent this request while another was in flight, that one's number, and otherwise 0.

    Such a "pipelined" request must be stored directly after its predecessor.
    """
    program: bytes = b""
    """If the appends are part of a run, its encoded steps, which have their trims."""
    result: RunResult | None = None
    """Set once such a run is applied."""

    def batch(self, timestamp_ms: int) -> bytes:
        """Encode the appends as a record batch, without those that the stamp skips."""
        skipped = {position for position, _ in self.stamp.skipped} if self.stamp else ()
        builder = BatchBuilder(timestamp_ms)
        for position, append in enumerate(self.appends):
            if position not in skipped:
                builder.append(append.value, append.key, append.headers, timestamp_ms)
        return builder.build()


class _ProposedBatch(Struct, frozen=True):
    end: int
    """The offset after the batch."""
    stamp: Stamp


class IdAssigner:
    """Assigns IDs during one Raft term, and remembers those that are proposed but not yet applied.

    In every method, `end` is the offset after the last proposed record.
    """

    __slots__ = ("_proposed", "_state", "proposed_id")

    def __init__(self, state: PartitionState) -> None:
        self._state = state
        self._proposed: list[_ProposedBatch] = []
        self.proposed_id: tuple[int, int] | None = None
        """For an XSETID in flight: (the `end` at which it was proposed, the last ID that it sets)."""

    @property
    def is_active(self) -> bool:
        """Whether every batch needs a stamp, because an explicit ID has been stored or proposed."""
        return self._state.stream_marks.last_id is not None or bool(self._proposed or self.proposed_id)

    def withdraw(self, end: int) -> None:
        """Forget the proposed batches that reach beyond `end`."""
        while self._proposed and self._proposed[-1].end > end:
            self._proposed.pop()

    def last_id(self, end: int, log_time_ms: int) -> int:
        """Return the last ID, counting proposals. For implicit IDs in flight, it is an upper bound."""
        proposed = self._proposed
        state = self._state
        while proposed and proposed[0].end <= state.next_offset:  # already applied
            proposed.pop(0)
        if self.proposed_id is not None:
            set_at_end, set_id = self.proposed_id
            if set_at_end == end:  # no record has been proposed since
                return set_id
        if proposed:
            return proposed[-1].stamp.last_id
        if end > state.next_offset:  # batches without a stamp are in flight
            return implicit_id(log_time_ms, end - 1)
        return state.stream.last_id

    def proposed_entries(self, first: int) -> Iterator[tuple[int, int]]:
        """Iterate over (ID, offset) of the stamped records in flight, from the offset `first` on."""
        for batch in self._proposed:
            if batch.end > first:
                start = batch.end - sum(count for _, count in batch.stamp.runs)
                if start != first:  # a batch without a stamp lies between
                    return
                ids = (
                    entry_id for lowest, count in batch.stamp.runs for entry_id in range(lowest, lowest + count)
                )
                yield from zip(ids, range(start, batch.end), strict=True)
                first = batch.end

    def stamp_records(self, count: int, end: int, log_time_ms: int) -> Stamp:
        """Assign IDs to a batch from another protocol. The caller must check that enough IDs are left."""
        first_id = max(self.last_id(end, log_time_ms) + 1, log_time_ms << SEQUENCE_BITS)
        stamp = Stamp([(first_id, count)])
        self._proposed.append(_ProposedBatch(end + count, stamp))
        return stamp

    def is_next(self, pipelined: AppendRequest) -> bool:
        """Return whether a pipelined request's predecessor is its sender's latest stored or proposed request."""
        incarnation, _ = pipelined.request
        stamps = [*self._state.stream.recent_requests(incarnation), *(batch.stamp for batch in self._proposed)]
        latest = 0
        for stamp in stamps:
            if stamp.request:  # empty for a batch from another protocol
                sender, number = stamp.request[:2]  # a pipelined request has its predecessor as a third item
                if sender == incarnation:
                    latest = max(latest, number)
        return latest == pipelined.after

    def stamp_appends(self, request: AppendRequest, end: int, log_time_ms: int) -> Stamp:
        """Assign or check the ID of each append. The stamp has no runs if all of them are skipped."""
        last_id = self.last_id(end, log_time_ms)
        first_id_of_now = log_time_ms << SEQUENCE_BITS
        stored = 0
        runs: list[list[int]] = []  # [first ID, count] of consecutive IDs
        skipped: list[tuple[int, int]] = []  # (position, the original's ID or an error code)
        trims: list[tuple[int, Trim]] = []  # (records stored before it, trim)
        tokens: list[tuple[bytes, bytes, int]] = []  # (producer, idempotence token, ID)
        uncommitted_ids: dict[tuple[bytes, bytes], int] = {}  # by (producer, token)
        for batch in self._proposed:
            for producer, token, entry_id in batch.stamp.tokens:
                uncommitted_ids[producer, token] = entry_id

        for position, append in enumerate(request.appends):
            original_id = self._find_repeated(append, uncommitted_ids, log_time_ms) if append.producer else None
            if original_id:
                skipped.append((position, original_id))
                continue
            entry_id = _choose_id(append, last_id, first_id_of_now)
            if entry_id < 0:  # an error code
                skipped.append((position, entry_id))
                continue
            if runs and entry_id == last_id + 1:
                runs[-1][1] += 1  # raise the count of the last [first ID, count]
            else:
                runs.append([entry_id, 1])
            last_id = entry_id
            stored += 1
            if append.producer:
                uncommitted_ids[append.producer, append.token] = entry_id
                tokens.append((append.producer, append.token, entry_id))
            if append.trim is not None and not request.program:
                if trims:
                    _, previous_trim = trims[-1]
                    if previous_trim == append.trim:
                        trims.pop()  # the later trim removes the same entries, and more
                trims.append((stored, append.trim))

        # The stamp names its request, so that a retry is recognized. A pipelined one also names its predecessor.
        identity = (*request.request, request.after) if request.after else request.request
        stamp = Stamp(runs, () if request.program else identity, skipped, trims, tokens, request.program)
        request.stamp = stamp
        if stored:
            self._proposed.append(_ProposedBatch(end + stored, stamp))
        return stamp

    def _find_repeated(
        self, append: Append, uncommitted_ids: dict[tuple[bytes, bytes], int], now_ms: int
    ) -> int | None:
        """Return the ID of the earlier append with the same producer and token, if there is one."""
        idempotence = self._state.stream.idempotence
        if (original_id := uncommitted_ids.get((append.producer, append.token))) is None:
            return idempotence.find(append.producer, append.token, now_ms)
        idempotence.duplicates += 1
        return original_id


def _choose_id(append: Append, last_id: int, first_id_of_now: int) -> int:
    """Return the ID for an append, or a negative error code."""
    if last_id == ID_MAX:
        return EXHAUSTED
    if append.id is None:
        return max(last_id + 1, first_id_of_now)
    if append.id > last_id:
        return append.id
    highest_in_millisecond = append.id | SEQUENCE_MAX
    if append.any_sequence and last_id < highest_in_millisecond:  # the client sent "milliseconds-*"
        return last_id + 1
    return NOT_ABOVE_TOP
