"""Declares a request path, and counts its calls."""

import sys
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass

from tests.tidy.repository import ROOT

WARM_UP_ROUNDS = 2
ROUNDS = 6
ROUNDS_MAX = 40
"""On a busy machine, timers fire in most rounds. A path above its cap gets more rounds."""
OWN_FILES = (
    "<string>",
    *(f"{ROOT}/{name}/" for name in ("plait", "server", "gateways", "node", "cluster", "replication")),
)
"""The constructors of dataclasses are in `<string>`."""
PER_RECORD = (":read_varint",) if sys.version_info >= (3, 12) else ()
"""Without the compiled codecs, a thread checks large batches. Its calls are counted only from Python 3.12."""


@dataclass(frozen=True)
class RequestPath:
    name: str
    setup: Callable
    calls_max: int
    tasks_max: float


def request_path(calls_max, tasks_max=0.0):
    """Declare a path, with the most calls and trio tasks that one of its requests may take on one node.

    The decorated generator takes a `Cluster`. It yields a function that runs a round and returns how many
    requests that was. Keep `calls_max` about a tenth above the measured count.
    """
    return lambda setup: RequestPath(setup.__name__, contextmanager(setup), calls_max, tasks_max)


@dataclass(frozen=True)
class Cost:
    """Per request."""

    by_function: dict[str, float]

    @property
    def calls(self):
        """Plait's own. Trio's depend on how often a node falls idle."""
        own = (name for name in self.by_function if name.startswith(OWN_FILES) and not name.endswith(PER_RECORD))
        return sum(self.by_function[name] for name in own)

    @property
    def tasks(self):
        return sum(count for name, count in self.by_function.items() if name.endswith(":Runner.spawn_impl"))

    def is_within(self, path):
        return self.calls <= path.calls_max and self.tasks <= path.tasks_max


def measure(cluster, path, rounds=ROUNDS):
    """Return the round that timers disturbed least: the cheapest of those within both caps, if any is."""
    costs = []
    with path.setup(cluster) as run_round:
        for _ in range(WARM_UP_ROUNDS):
            run_round()
        cluster.take_calls()
        while len(costs) < (rounds if any(cost.is_within(path) for cost in costs) else ROUNDS_MAX):
            requests = run_round()
            costs.append(Cost({name: count / requests for name, count in cluster.take_calls().items()}))
    within_caps = [cost for cost in costs if cost.is_within(path)]
    return min(within_caps or costs, key=lambda cost: cost.calls)


def repeat(times, request):
    """Return a round that makes requests one after another."""
    return lambda: len([request() for _ in range(times)])
