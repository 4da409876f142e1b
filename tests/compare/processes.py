"""Starts a group of processes, measures their CPU time and memory, and kills them. Linux only."""

from __future__ import annotations

import os
import resource
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from plait.tools.bench.harness.process_usage import memory_bytes

TIMEOUT_S = 180.0
POLL_S = 0.005
CLOCK_TICKS = os.sysconf("SC_CLK_TCK")
LOG_TAIL_CHARACTERS = 3_000
OPEN_FILES = 65_536
"""The limit that brokers and clients inherit, for many connections or partitions."""


class CompareFailed(Exception):
    """An installation, broker or client failed."""


def run_command(main: Callable[[], None]) -> None:
    """Run a benchmark's main function. A signal unwinds it, which kills the brokers."""
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most_files, OPEN_FILES), most_files))
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    try:
        main()
    except CompareFailed as error:
        sys.exit(f"scripts/compare: {error}")


def clean_environment() -> dict[str, str]:
    """Return this process's variables, without those that configure Python or a broker."""
    dropped = ("PLAIT_", "PYTHON", "RABBITMQ_", "ERL_")
    return {name: value for name, value in os.environ.items() if not name.startswith(dropped)}


def process_cpu_s(pid: int) -> float:
    # The clock of clock_getcpuclockid(3). It counts nanoseconds; /proc counts 10 ms ticks.
    return time.clock_gettime(~pid << 3 | 2)


class Processes:
    """Child processes that log into `folder` and end with the `with` block, or with this process."""

    def __init__(self, folder: Path, variables: Mapping[str, str] = {}) -> None:
        self.folder = folder
        self._variables = dict(variables)
        self.first_spawn_s = 0.0
        self._children: list[subprocess.Popen[str]] = []
        self._spawners: dict[int, Callable[[], subprocess.Popen[str]]] = {}
        """By process id: starts the same command again."""
        folder.mkdir(parents=True)

    def spawn(self, *command: object, variables: Mapping[str, str] = {}, **options) -> subprocess.Popen[str]:
        self.first_spawn_s = self.first_spawn_s or time.perf_counter()
        with (self.folder / f"{len(self._spawners)}.log").open("w") as log:
            child = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *map(str, command)],
                env=clean_environment() | self._variables | dict(variables),
                text=True,
                start_new_session=True,  # Ctrl-C reaches only this process, which then kills the children
                **{"cwd": self.folder, "stdin": subprocess.DEVNULL, "stdout": log, "stderr": log} | options,
            )
        self._children.append(child)
        self._spawners[child.pid] = partial(self.spawn, *command, variables=variables, **options)
        return child

    def kill_and_restart(self) -> None:
        """Do so to the process that was started last."""
        start_again = self.stop(self._children[-1].pid, signal.SIGKILL)
        start_again()

    def stop(self, pid: int, stop_signal: signal.Signals) -> Callable[[], subprocess.Popen[str]]:
        """Signal a child and wait for its exit. Return a function that starts it again."""
        child = next(child for child in self._children if child.pid == pid)
        child.send_signal(stop_signal)
        child.wait(TIMEOUT_S)
        self._children.remove(child)
        return self._spawners[pid]

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Poll `condition`. Raises CompareFailed after a timeout, or if a process exits."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while not condition():
            if any(child.poll() is not None for child in self._children):
                raise self.failure(f"a process exited while waiting for {what}")
            if time.monotonic() > deadline_s:
                raise self.failure(f"timed out waiting for {what}")
            time.sleep(POLL_S)

    def failure(self, cause: str) -> CompareFailed:
        logs = sorted(self.folder.glob("*.log"))
        tails = [f"--- {log.name}\n{log.read_text(errors='replace')[-LOG_TAIL_CHARACTERS:]}" for log in logs]
        return CompareFailed("\n".join([f"{self.folder.name}: {cause}", *tails]))

    def cpu_s(self) -> float:
        """Return the user and system time of all threads and descendants, including those that have exited."""
        return sum(self.cpu_s_by_child().values())

    def cpu_s_by_child(self) -> Counter[int]:
        """Like `cpu_s`, for each child with its descendants. Each node of a cluster is one child."""
        tree = self._tree()
        used_s: Counter[int] = Counter()
        for pid, stat in tree.items():
            child = pid
            while (parent := int(tree[child][1])) in tree:
                child = parent
            with suppress(OSError):  # it has just exited
                used_s[child] += process_cpu_s(pid)
                used_s[child] += (int(stat[13]) + int(stat[14])) / CLOCK_TICKS  # cutime and cstime
        return used_s

    def cpu_s_since(self, before_s: Counter[int]) -> tuple[float, float]:
        """Return the CPU time of all children, and of the busiest, since a call of `cpu_s_by_child`."""
        used_s = self.cpu_s_by_child() - before_s
        return sum(used_s.values()), max(used_s.values(), default=0)

    def memory_bytes(self) -> int:
        total = 0
        for pid in self._tree():
            with suppress(OSError):  # it has just exited
                total += memory_bytes(pid)
        return total

    def written_bytes(self) -> int:
        """Return the bytes that the processes have written to disks, or left in the page cache for them."""
        total = 0
        for pid in self._tree():
            with suppress(OSError):  # it has just exited
                counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
                total += int(counters["write_bytes"])
        return total

    def _tree(self) -> dict[int, list[str]]:
        """Map the children and their descendants to the fields of /proc/PID/stat that follow the name."""
        stats = {}
        for path in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # it has just exited
                stats[int(path.name)] = (path / "stat").read_text(errors="replace").rpartition(")")[2].split()
        pids = [child.pid for child in self._children]
        for parent in pids:
            pids.extend(pid for pid, stat in stats.items() if int(stat[1]) == parent)
        return {pid: stats[pid] for pid in pids if pid in stats}

    def __enter__(self) -> Processes:
        return self

    def __exit__(self, *_: object) -> None:
        for child in self._children:
            child.kill()  # Erlang's helper processes exit when their pipes close
        for child in self._children:
            child.wait()
