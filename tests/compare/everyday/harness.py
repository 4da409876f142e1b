"""What a case is, and how it is timed."""

import contextlib
import http.client
import itertools
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import psutil

WAIT_S = 90
"""For a whole case, with its set-up."""
METRICS_CACHE_S = 0.2
HOST = "127.0.0.1"
BODY = os.urandom(50).hex().encode()
_names = itertools.count()


class Result(NamedTuple):
    """All but the rate are per operation."""

    rate: float
    broker_us: float
    syncs: float


@dataclass
class Case:
    title: str
    run: Callable
    """Takes the `Broker`, the size and an ExitStack for its cleanup, and returns a `Result`."""
    size: int | str | None
    has_peer: bool
    is_held_out: bool
    """Whether nothing may be tuned to it, so that it shows whether a gain is general."""


@dataclass
class Suite:
    cases: list[Case] = field(default_factory=list)

    def case(self, title, *sizes, peer=True, held_out=False):
        def register(run):
            self.cases += [Case(title.format(size), run, size, peer, held_out) for size in sizes or [None]]
            return run

        return register


@dataclass
class Broker:
    pid: int
    port: int
    """Of the suite's protocol."""
    folder: Path
    round_s: float
    plait_ports: dict[str, int]
    """Empty for a peer."""
    login: tuple[str, str] = ("guest", "guest")
    _scraped_s: float = 0

    @property
    def is_plait(self):
        return bool(self.plait_ports)

    @property
    def address(self):
        return f"{HOST}:{self.port}"

    def once(self, run, operations):
        """Time one call of `run`, which does that many operations."""

        def counted():
            run()
            return operations

        return self._time(counted)

    def repeat(self, step, operations=1, calls_max=sys.maxsize):
        """Warm up, and then call `step`, which does that many operations, for one round."""

        def loop(duration_s, limit):
            until_s, calls = time.monotonic() + duration_s, 0
            while calls == 0 or (calls < limit and time.monotonic() < until_s):
                step()
                calls += 1
            return calls

        warm_up_calls = loop(self.round_s / 2, calls_max // 5)
        return self._time(lambda: loop(self.round_s, calls_max - warm_up_calls) * operations)

    def _time(self, run):
        self._wait_until_quiet()
        syncs = self._syncs()
        cpu_s, began_s = self._cpu_s(), time.monotonic()
        count = run()
        elapsed_s = time.monotonic() - began_s
        cpu_s = self._cpu_s() - cpu_s
        return Result(count / elapsed_s, cpu_s / count * 1e6, (self._syncs() - syncs) / count)

    def _syncs(self):
        if not self.is_plait:
            return 0
        time.sleep(max(0, self._scraped_s + METRICS_CACHE_S - time.monotonic()))
        metrics = http_get(self.plait_ports["http"], "/metrics").decode()
        self._scraped_s = time.monotonic()
        return float(re.search(r"^plait_wal_syncs_total\S* (\S+)", metrics, re.MULTILINE)[1])

    def _wait_until_quiet(self):
        """Keep most of the set-up's background work out of the measurement."""
        for _ in range(30):
            before_s = self._cpu_s()
            time.sleep(0.05)
            if self._cpu_s() - before_s < 0.0125:
                return

    def _cpu_s(self):
        total_s = 0
        for process in psutil.Process(self.pid), *psutil.Process(self.pid).children(recursive=True):
            with contextlib.suppress(OSError):  # it has just exited
                total_s += time.clock_gettime(~process.pid << 3 | 2)  # the clock of clock_getcpuclockid(3)
        return total_s


def http_get(port, path, headers=None):
    with contextlib.closing(http.client.HTTPConnection(HOST, port)) as connection:
        connection.request("GET", path, headers=headers or {})
        response = connection.getresponse()
        expect(response.status, 200)
        return response.read()


def fresh_name():
    return f"n{next(_names)}"


def expect(actual, expected):
    if actual != expected:
        raise AssertionError(f"got {actual!r:.200}, not {expected!r:.200}")


def wait_until(condition, pause_s=0.01):
    while not condition():
        time.sleep(pause_s)


@contextlib.contextmanager
def background(*command, **variables):
    """Run a client program, which can import the modules beside this one."""
    process = subprocess.Popen(
        ["setpriv", "--pdeathsig", "KILL", *command],
        env=os.environ | variables,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
