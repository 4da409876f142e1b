"""The leader's assignment of stream IDs. It runs when a batch gets its offsets, so both rise together."""

from __future__ import annotations

from collections.abc import Sequence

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
from node.state.machine import PartitionState
from plait.wire.batch import BatchBuilder


class AppendRequest(Struct):
    """The appends that one node collected from its clients."""

    request: tuple[int, int]
    appends: Sequence[Append]
    stamp: Stamp | None = None
    """Set once the IDs are assigned."""
    after: int = 0
    """The number of the node's request that must be stored just before this one, or 0."""

    def batch(self, timestamp_ms: int) -> bytes:
        """Encode the appends as a record batch, without those that the stamp skips."""
        skipped = {position for position, _ in self.stamp.skipped} if self.stamp else ()
        builder = BatchBuilder(timestamp_ms)
        for position, append in enumerate(self.appends):
            if position not in skipped:
                builder.append(append.value, append.key, append.headers, timestamp_ms)
        return builder.build()


class IdAssigner:
    """Tracks the IDs that one term has proposed. `end` is always the offset after the last proposed record."""

    __slots__ = ("_proposed", "_state", "proposed_id")

    def __init__(self, state: PartitionState) -> None:
        self._state = state
        self._proposed: list[tuple[int, Stamp]] = []  # with each batch's end offset
        self.proposed_id: tuple[int, int] | None = None
        """(end, ID) of a STREAM_SET_ID command in flight."""

    @property
    def is_active(self) -> bool:
        """Whether every batch needs a stamp."""
        return self._state.stream_marks.last_id is not None or bool(self._proposed or self.proposed_id)

    def withdraw(self, end: int) -> None:
        while self._proposed and self._proposed[-1][0] > end:
            self._proposed.pop()

    def last_id(self, end: int, log_time_ms: int) -> int:
        """Return the last ID, counting proposals. For implicit IDs in flight, it is an upper bound."""
        proposed, state = self._proposed, self._state
        while proposed and proposed[0][0] <= state.next_offset:
            proposed.pop(0)
        if self.proposed_id is not None and self.proposed_id[0] == end:
            return self.proposed_id[1]
        if proposed:
            return proposed[-1][1].last_id
        return implicit_id(log_time_ms, end - 1) if end > state.next_offset else state.stream.last_id

    def stamp_records(self, count: int, end: int, log_time_ms: int) -> Stamp:
        """Assign IDs to a batch from another protocol. The caller must check that enough IDs are left."""
        stamp = Stamp([(max(self.last_id(end, log_time_ms) + 1, log_time_ms << SEQUENCE_BITS), count)])
        self._proposed.append((end + count, stamp))
        return stamp

    def is_next(self, pipelined: AppendRequest) -> bool:
        """Return whether the node's latest request that is stored or proposed is the one that `after` names."""
        incarnation, _ = pipelined.request
        stamps = [*self._state.stream.recent_requests(incarnation), *(stamp for _, stamp in self._proposed)]
        numbers = [each.request[1] for each in stamps if each.request and each.request[0] == incarnation]
        return max(numbers, default=0) == pipelined.after

    def stamp_appends(self, request: AppendRequest, end: int, log_time_ms: int) -> Stamp:
        """Assign or check the ID of each append. The stamp has no runs if all of them are skipped."""
        last_id, now_id, stored = self.last_id(end, log_time_ms), log_time_ms << SEQUENCE_BITS, 0
        runs: list[list[int]] = []
        skipped: list[tuple[int, int]] = []
        trims: list[tuple[int, Trim]] = []
        tokens: list[tuple[bytes, bytes, int]] = []
        recent = {(producer, token): each for _, stamp in self._proposed for producer, token, each in stamp.tokens}
        for position, append in enumerate(request.appends):
            if append.producer and (first_id := self._find_repeated(append, recent, log_time_ms)):
                skipped.append((position, first_id))
                continue
            entry_id = _choose_id(append, last_id, now_id)
            if entry_id < 0:
                skipped.append((position, entry_id))
                continue
            if runs and entry_id == last_id + 1:
                runs[-1][1] += 1
            else:
                runs.append([entry_id, 1])
            last_id = entry_id
            stored += 1
            if append.producer:
                recent[append.producer, append.token] = entry_id
                tokens.append((append.producer, append.token, entry_id))
            if append.trim is not None:
                if trims and trims[-1][1] == append.trim:
                    trims.pop()  # the later trim removes the same entries, and more
                trims.append((stored, append.trim))
        identity = (*request.request, request.after) if request.after else request.request
        request.stamp = stamp = Stamp(runs, identity, skipped, trims, tokens)
        if stored:
            self._proposed.append((end + stored, stamp))
        return stamp

    def _find_repeated(self, append: Append, recent: dict[tuple[bytes, bytes], int], now_ms: int) -> int | None:
        idempotence = self._state.stream.idempotence
        if (first_id := recent.get((append.producer, append.token))) is None:
            return idempotence.find(append.producer, append.token, now_ms)
        idempotence.duplicates += 1
        return first_id


def _choose_id(append: Append, last_id: int, now_id: int) -> int:
    if last_id == ID_MAX:
        return EXHAUSTED
    if append.id is None:
        return max(last_id + 1, now_id)
    if append.id > last_id:
        return append.id
    return last_id + 1 if append.any_sequence and last_id < append.id | SEQUENCE_MAX else NOT_ABOVE_TOP
