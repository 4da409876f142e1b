"""Start the cluster benchmark's client processes and collect their results."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import msgspec

from plait.broker_process import environment
from plait.common.child_process import kill_and_reap
from plait.tools.bench.cluster.plan import Job, JobResult, ProgressSample
from plait.tools.bench.single.suite import LoadFailed

STDERR_TAIL_CHARACTERS = 4_000


class ClientProcess:
    """A client subprocess that runs one scenario.

    It prints lines of JSON: first {"ready": ...}, then any `ProgressSample`s, and last its `JobResult`.
    """

    def __init__(self, job: Job, profile: Path | None = None) -> None:
        command = [sys.executable, "-m", "plait.tools.bench.cluster.load", msgspec.json.encode(job).decode()]
        if profile is not None:
            command.append(str(profile))
        self.samples: list[ProgressSample] = []
        """Progress samples, complete once `wait_result` returns."""
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115 - closed by `close`
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._stderr, env=environment({})
        )

    @property
    def pid(self) -> int:
        return self._process.pid

    def wait_ready(self) -> None:
        """Wait until the client has connected and warmed up. Raises LoadFailed."""
        if not self._line().startswith(b'{"ready"'):
            raise self._failure()

    def start(self) -> None:
        """Signal the client to start the measured work. Raises LoadFailed."""
        assert self._process.stdin is not None, "the process was opened with pipes"
        try:
            self._process.stdin.write(b"go\n")
            self._process.stdin.flush()
        except BrokenPipeError:
            raise self._failure()

    def stop(self) -> None:
        """Signal the client to finish by closing its stdin."""
        assert self._process.stdin is not None, "the process was opened with pipes"
        self._process.stdin.close()

    def wait_result(self, advance: Callable[[int], None] = lambda more: None) -> JobResult:
        """Wait for the result, calling `advance` with each increment of progress. Raises LoadFailed."""
        done = 0
        while (line := self._line()).startswith(b'{"done"'):
            self.samples.append(msgspec.json.decode(line, type=ProgressSample))
            advance(self.samples[-1].done - done)
            done = self.samples[-1].done
        if not line or self._process.wait() != 0:
            raise self._failure()
        return msgspec.json.decode(line, type=JobResult)

    def close(self) -> None:
        """Kill the process if it is still running, and close its pipes."""
        kill_and_reap(self._process)
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None, "the process was opened with pipes"
            pipe.close()
        self._stderr.close()

    def _line(self) -> bytes:
        assert self._process.stdout is not None, "the process was opened with pipes"
        return self._process.stdout.readline()

    def _failure(self) -> LoadFailed:
        kill_and_reap(self._process)
        self._stderr.seek(0)
        return LoadFailed(self._stderr.read().decode(errors="replace")[-STDERR_TAIL_CHARACTERS:])


@contextmanager
def clients(jobs: Sequence[Job], profiles: Path | None = None) -> Iterator[list[ClientProcess]]:
    """Start one client per job, yield them once all are ready, and kill them on exit. Raises LoadFailed."""
    with ExitStack() as stack:
        processes = []
        for number, job in enumerate(jobs):
            profile = None if profiles is None else profiles / f"client-{job.scenario}-{job.name}-{number}.prof"
            processes.append(ClientProcess(job, profile))
            stack.callback(processes[-1].close)
        for client in processes:
            client.wait_ready()
        yield processes


def combined_rate(results: Sequence[JobResult]) -> float:
    """Return the clients' combined rate per second, from the earliest start to the latest end."""
    count = sum(result.count for result in results)
    elapsed_s = max(result.ended_s for result in results) - min(result.started_s for result in results)
    return count / elapsed_s


def cpu_cost(results: Sequence[JobResult], nodes_s: float) -> str:
    """Describe the CPU time per record used by the nodes and by the clients."""
    records = sum(result.count for result in results)
    clients_s = sum(result.cpu_s for result in results)
    nodes_us = nodes_s / records * 1e6
    clients_us = clients_s / records * 1e6
    return f"a record took {nodes_us:.1f} us of processor time of all nodes and {clients_us:.1f} us of its client"


def rate_between(samples: Sequence[ProgressSample], begin_s: float, end_s: float) -> float:
    """Return a client's rate per second within an interval, from its progress samples."""
    return (_done_at(samples, end_s) - _done_at(samples, begin_s)) / (end_s - begin_s)


def _done_at(samples: Sequence[ProgressSample], at_s: float) -> float:
    """Interpolate a client's progress at a given time."""
    # Before the first sample, the progress counts as 0.
    before = ProgressSample(done=0, at_s=at_s)
    for sample in samples:
        if sample.at_s >= at_s:
            span_s = sample.at_s - before.at_s
            fraction = (at_s - before.at_s) / span_s if span_s > 0 else 1
            return before.done + (sample.done - before.done) * fraction
        before = sample
    return before.done
