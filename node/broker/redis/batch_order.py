"""Decides in which order the calls of a pipeline or transaction go to their leaders.

A *lane* has the calls for one destination, such as a stream or the strings, and always keeps their order. A
*stage* takes some leading calls from each of several lanes. They run at the same time, after the stage before.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from enum import IntEnum
from math import inf
from typing import Any

from msgspec import Struct

from replication.runtime.promise import Promise

ORDERED_CALLS_MAX = 8
"""Up to this many calls, no two lanes run at the same time."""


class Destination(IntEnum):
    STREAM = 0
    STRINGS = 1
    EXPIRY = 2
    """A stream's deadline, which is in the catalogue."""
    ALONE = 3
    """A command that sends its own requests."""
    CHANNELS = 4


class Effect(IntEnum):
    OTHER = 0
    ADDS = 1
    """An XADD, or a write that can create a string."""
    REMOVES = 2
    """An ack, a delete or a trim."""


class Call(Struct):
    position: int
    effect: Effect
    request: Any
    result: Promise[Any]
    command: Promise[Any] | None = None
    """The reply of the command that has made the call, which may need further requests."""


class Lane:
    def __init__(self, destination: Destination, name: str) -> None:
        self.destination = destination
        self.name = name
        self.calls: deque[Call] = deque()
        self.adds: deque[int] = deque()
        """The positions of the calls that add data."""
        self.last_removal = -1

    def add(self, call: Call) -> None:
        self.calls.append(call)
        if call.effect is Effect.ADDS:
            self.adds.append(call.position)
        elif call.effect is Effect.REMOVES:
            self.last_removal = call.position

    @property
    def position(self) -> int:
        return self.calls[0].position

    def take(self) -> Call:
        call = self.calls.popleft()
        if call.effect is Effect.ADDS:
            self.adds.popleft()
        return call

    def take_all(self) -> list[Call]:
        calls = list(self.calls)
        self.calls.clear()
        self.adds.clear()
        return calls


Stage = list[tuple[Lane, list[Call]]]


class _Earliest:
    """The lowest of some lanes' positions, as seen from each lane, which ignores its own."""

    def __init__(self, positions: Sequence[tuple[int, Lane]]) -> None:
        self._lowest = sorted(positions, key=lambda each: each[0])[:2]

    def outside(self, lane: Lane) -> float:
        return next((position for position, owner in self._lowest if owner is not lane), inf)


def _first_adds(lanes: Sequence[Lane]) -> _Earliest:
    return _Earliest([(lane.adds[0], lane) for lane in lanes if lane.adds])


def pipeline_stages(lanes: Sequence[Lane], count: int, is_end: bool) -> Iterator[Stage]:
    """Order a pipeline's `count` calls. `is_end` says that no command follows them.

    No call overtakes an earlier XADD or string command of another lane, except that XADDs overtake each other.
    A message, a command that runs alone, the last command and all calls of a short pipeline overtake nothing.
    """
    ordered_from = 0 if count <= ORDERED_CALLS_MAX else count - 1 if is_end else count
    while lanes := [lane for lane in lanes if lane.calls]:
        first_call = _Earliest([(lane.position, lane) for lane in lanes])
        first_add = _first_adds(lanes)
        strings = [lane for lane in lanes if lane.destination is Destination.STRINGS]
        first_string = _Earliest([(lane.position, lane) for lane in strings])
        stage = []
        for lane in lanes:
            after_all = first_call.outside(lane)
            after_strings = first_string.outside(lane)
            after_adds = min(after_strings, first_add.outside(lane))
            calls = []
            while lane.calls:
                call = lane.calls[0]
                if call.position >= ordered_from or lane.destination >= Destination.ALONE:
                    limit = after_all
                elif call.effect is Effect.ADDS and lane.destination is Destination.STREAM:
                    limit = after_strings
                else:
                    limit = after_adds
                if call.position > limit:
                    break
                calls.append(lane.take())
            if calls:
                stage.append((lane, calls))
        yield stage


def transaction_stages(lanes: Sequence[Lane], count: int) -> Iterator[Stage]:
    """Order a transaction's `count` calls, so that each lane runs whole.

    Invariant: a call that removes something runs only after the earlier calls that add data in other lanes. If
    lanes wait for each other in that way, the one with the first such call gives up running whole.
    """
    while lanes := [lane for lane in lanes if lane.calls]:
        first_add = _first_adds(lanes)
        ready = [lane for lane in lanes if lane.last_removal < first_add.outside(lane)]
        adding = [lane for lane in lanes if lane.adds]
        if adding and not any(lane.adds for lane in ready):
            lane = min(adding, key=lambda lane: lane.adds[0])
            yield [(lane, _take_before_removal(lane, after=first_add.outside(lane)))]
        else:
            yield [(lane, lane.take_all()) for lane in _first_of(ready, count)]


def _take_before_removal(lane: Lane, after: float) -> list[Call]:
    calls = []
    while lane.calls and not (lane.calls[0].effect is Effect.REMOVES and lane.position > after):
        calls.append(lane.take())
    return calls


def _first_of(ready: Sequence[Lane], count: int) -> list[Lane]:
    """Choose the lanes to run next: those that only add, as they may be refused, and then the others."""

    def rank(lane: Lane) -> tuple[int, bool, bool]:
        return max(lane.destination, Destination.STRINGS), not lane.adds, lane.last_removal >= 0

    lowest = min(map(rank, ready))
    first, *others = sorted((lane for lane in ready if rank(lane) == lowest), key=lambda lane: lane.position)
    chosen = [first]
    if count > ORDERED_CALLS_MAX and first.destination is not Destination.STRINGS:
        for lane in others:
            if lane.destination is Destination.STRINGS:
                break
            chosen.append(lane)
    without_last = [lane for lane in chosen if lane.calls[-1].position < count - 1]
    return without_last or chosen
