"""What happens in the history of one seed."""

from dataclasses import dataclass
from random import Random

TIMEOUT_S = 0.6
POSTPONE_S = 0.1
PROCESSES = 2
FAULTS = ("deploy", "terminate", "interrupt group", "kill", "signal twice", "pause", "kill node", "restart node")


@dataclass
class Handler:
    name: str
    runs_in: str
    """ "loop", "thread" or "process"."""
    is_subscription: bool
    partitions: int
    max_attempts: int
    has_timeout: bool


@dataclass
class Job:
    id: int
    handler: str
    steps: list[str]
    """What each attempt does."""
    work_s: float


@dataclass
class Deployment:
    """One worker's code and flags."""

    handlers: list[Handler]
    concurrency: dict[str, int]
    backend: str
    drains: bool
    """Whether the drain timeout is long enough for all jobs."""
    max_jobs_per_process: int


class Plan:
    def __init__(self, seed):
        self.random = random = Random(seed)
        self.handlers = [self._handler(f"h{number}") for number in range(random.randint(1, 3))]
        self.workers = random.randint(1, 2)
        self.faults = random.choices(FAULTS, k=random.randint(1, 4))
        self.jobs = []
        self._has_poison = random.random() > 0.2

    def deployment(self):
        random = self.random
        concurrency = {
            each.name: random.randint(1, PROCESSES if each.runs_in == "process" else 7) for each in self.handlers
        }
        backend = random.choice(["asyncio", "trio"])
        return Deployment(self.handlers, concurrency, backend, random.random() < 0.7, random.choice([30, 1_000]))

    def job(self, handler):
        steps = self.random.choices(*zip(*_step_weights(handler).items(), strict=True), k=handler.max_attempts)
        if not self._has_poison and handler.runs_in != "process":
            self._has_poison = True
            steps = ["crash"] * handler.max_attempts
        return self._add(handler, steps, self.random.choice([0, 0, 0.02, 0.2]))

    def instant_jobs(self, handler):
        """Half of the time, enough of them to make a worker fetch ahead."""
        count = self.random.choice([0, 40])
        return [self._add(handler, ["return"] * handler.max_attempts, 0) for _ in range(count)]

    def probe(self, handler):
        """A job that is long enough to overlap with those that are published with it."""
        return self._add(handler, ["return"] * handler.max_attempts, TIMEOUT_S / 2)

    def _add(self, handler, steps, work_s):
        self.jobs.append(Job(len(self.jobs), handler.name, steps, work_s))
        return self.jobs[-1]

    def _handler(self, name):
        random = self.random
        runs_in = random.choice(["loop", "thread", "process"])
        is_subscription, has_timeout = random.random() < 0.3, random.random() < 0.6
        return Handler(name, runs_in, is_subscription, random.choice([1, 2, 5]), random.randint(1, 3), has_timeout)


def _step_weights(handler):
    weights = {"return": 20, "raise": 6, "panic": 1, "group": 1, "reject": 2, "postpone": 3}
    if handler.has_timeout:
        weights["overrun"] = 1
    if handler.has_timeout and handler.runs_in == "thread":
        weights["stick"] = 1
    if handler.runs_in == "process":
        weights["exit"] = 1
    return weights
