"""What the generators of all state machines share."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from random import Random

from cluster.model.features import FEATURES
from replication.machine.interface import Entry

START_MS = 1_800_000_000_000
STEPS_MS = (1, 1, 5, 20, 100, 400, 2_000)
JUMPS_MS = (70_000, 4_000_000, 8 * 86_400_000)
"""Each of these passes some timeouts: of a request, of a sender, and of committed offsets."""


class Skip(Exception):
    """The state has nothing for this step to act on."""


def step(weight: int = 1) -> Callable[[Callable], Callable]:
    """Mark a method that writes something to the log. `weight` says how often it is chosen."""

    def mark(method: Callable) -> Callable:
        method.weight = weight
        return method

    return mark


class LogGenerator:
    """A subclass has steps, `proposals`, which turns a step's result into entries, and their `level_of`."""

    def __init__(self, state, seed: int, level: int = FEATURES) -> None:
        """The log has only what a cluster of the feature level `level`, at least FLOOR, can hold."""
        self.level = level
        self.state = state
        self.random = Random(seed)
        self.now_ms = START_MS
        self.requests = 0
        """Counts the request numbers that the steps have used."""
        self.label = ""
        """Names the command in the latest entry, as `declared` does."""

    def entries(self, count: int) -> Iterator[Entry]:
        """Yield at least `count` entries. The caller applies each before it asks for the next."""
        steps = [getattr(self, name) for name in dir(self) if hasattr(getattr(type(self), name, None), "weight")]
        # Each seed favours other steps, so that some logs have long runs of rare ones.
        weights = [method.weight * self.random.choice((0.2, 1, 1, 4)) for method in steps]
        index = 0
        result = self.opening()
        while True:
            for proposal in self.proposals(result):
                if self.level_of(proposal) > self.level:
                    break
                index += 1
                yield Entry(index, 1, proposal.kind, proposal.base_offset, proposal.record_count, proposal.payload)
            if index >= count:
                return
            self._advance_time()
            result = self._next_result(steps, weights)

    def opening(self) -> object:
        """Return the first step's result."""
        return []

    def pick(self, *options):
        return self.random.choice(options)

    def one_of(self, options: Iterable):
        """Choose among things in the state. Raises Skip if there are none."""
        options = list(options)
        if not options:
            raise Skip
        return self.random.choice(options)

    def some_of(self, options: Iterable, most: int = 2) -> list:
        options = list(options)
        return self.random.sample(options, self.random.randint(0, min(most, len(options))))

    def number(self, low: int, high: int) -> int:
        if high < low:
            raise Skip
        return self.random.randint(low, high)

    def chance(self, probability: float = 0.5) -> bool:
        return self.random.random() < probability

    def require(self, condition: object) -> None:
        if not condition:
            raise Skip

    def _advance_time(self) -> None:
        if self.chance(0.01):
            self.now_ms += self.pick(*JUMPS_MS)
        elif self.chance():
            self.now_ms += self.pick(*STEPS_MS)

    def _next_result(self, steps: list[Callable], weights: list[float]) -> object:
        while True:
            (method,) = self.random.choices(steps, weights)
            try:
                return method()
            except Skip:
                continue
