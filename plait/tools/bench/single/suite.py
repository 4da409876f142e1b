"""The single-broker benchmarks of `plait bench`."""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import msgspec

from plait.broker_process import BrokerProcess
from plait.common.child_process import kill_and_reap
from plait.common.progress import Progress
from plait.tools.bench.harness.process_usage import memory_bytes
from plait.tools.bench.harness.results import Measurement
from plait.tools.bench.single.load import Job, Result
from plait.tools.bench.single.plan import TARGETS, WORKLOAD
from plait.tools.bench.single.quota import measure_quota

SETTLE_S = 1.0
"""Wait for background work to finish before measuring an idle broker."""
MB = 10**6


class LoadFailed(Exception):
    """The load generator failed. The message is usually the end of the client's stderr."""


class Suite:
    """Benchmarks one broker, either a child process or an existing server."""

    def __init__(self, folder: Path, server: str = "", profiles: Path | None = None, scale: float = 1.0) -> None:
        self._folder = folder
        self._server = server
        self._profiles = profiles
        self._scale = scale
        self._broker: BrokerProcess | None = None
        self._number = 0

    def stream(self) -> Iterator[Measurement]:
        """Measure the publish and read throughput of a topic."""
        name = self._name("stream")
        records = self._records(WORKLOAD.stream)
        self._load("publish", "warming up", name=self._name("warm"), records=records // 20)
        done = self._load("publish", "publishing", name=name, records=records)
        yield Measurement(
            what="publish, one producer",
            measured=done.rate,
            unit="records/s",
            target=TARGETS.publish_rate,
            note=_cpu(done),
        )
        done = self._load("read", "reading", name=name, records=records)
        yield Measurement(
            what="read a stream", measured=done.rate, unit="records/s", target=TARGETS.read_rate, note=_cpu(done)
        )

    def queue(self) -> Iterator[Measurement]:
        """Measure the lease and acknowledgement throughput of ten consumers."""
        name = self._name("queue")
        records = self._records(WORKLOAD.queue)
        self._load("fill", "filling a queue", name=name, records=records)
        done = self._load("drain", "ten consumers", name=name, records=records)
        yield Measurement(
            what="queue, 10 consumers",
            measured=done.rate,
            unit="lease+ack/s",
            target=TARGETS.queue_rate,
            note=_cpu(done),
        )

    def sync(self) -> Iterator[Measurement]:
        """Measure single-publish latency and the disk's fdatasync time."""
        done = self._load(
            "sync",
            "single publishes",
            name=self._name("sync"),
            records=WORKLOAD.publishes,
            probe_file=str(self._folder / "probe"),
        )
        yield Measurement(what="fdatasync of the disk, median", measured=done.sync_median_s * 1000, unit="ms")
        yield Measurement(
            what="single publish, median",
            measured=done.publish_median_s * 1000,
            unit="ms",
            target=(TARGETS.publish_in_syncs * done.sync_median_s + TARGETS.publish_extra_s) * 1000,
            at_most=True,
        )

    def start(self) -> Iterator[Measurement]:
        """Measure startup time with an empty data directory, and idle memory."""
        self.close()
        seconds = []
        for number in range(WORKLOAD.starts + 1):  # one extra, because the first is not counted
            broker = BrokerProcess(self._folder / f"start-{number}")
            seconds.append(broker.start())
            if number == WORKLOAD.starts:
                time.sleep(SETTLE_S)
                idle_bytes = memory_bytes(broker.pid)
            broker.stop()
        del seconds[0]  # the first start may include compiling bytecode
        yield Measurement(
            what="ready after, median of 5",
            measured=median(seconds),
            unit="s",
            target=TARGETS.ready_s,
            at_most=True,
        )
        yield Measurement(
            what="idle memory", measured=idle_bytes / MB, unit="MB", target=TARGETS.idle_mb, at_most=True
        )

    def quota(self) -> Iterator[Measurement]:
        self.close()
        return measure_quota(self._folder / f"quota-{time.time_ns()}", self._scale)

    def backlog(self, waiting: int) -> Iterator[Measurement]:
        """Measure memory, throughput and startup time with a long backlog."""
        self.close()
        filled = self._load("fill", f"{waiting:,} waiting", name="long", records=waiting)
        yield Measurement(
            what=f"fill a queue, {waiting:,}", measured=filled.rate, unit="records/s", note=_cpu(filled)
        )
        time.sleep(SETTLE_S)
        yield Measurement(
            what=f"memory, {waiting:,} waiting",
            measured=self._memory_mb(),
            unit="MB",
            target=TARGETS.backlog_mb,
            at_most=True,
        )
        yield from self._speeds(waiting)
        yield from self._restarts(waiting)

    def _speeds(self, waiting: int) -> Iterator[Measurement]:
        """Compare median throughput at a short and a long backlog, alternating rounds to reduce noise.

        In the scenario "hold", a producer refills the queue as it is consumed, so the backlog stays constant.
        """
        results_by_length: dict[int, list[Result]] = {WORKLOAD.short_backlog: [], waiting: []}
        records = self._records(WORKLOAD.hold)
        for _ in range(WORKLOAD.hold_rounds):
            for length, results in results_by_length.items():
                name = "long" if length == waiting else "short"
                results.append(
                    self._load("hold", f"{length:,} waiting", name=name, records=records, waiting=length)
                )
        median_runs = {
            length: sorted(results, key=lambda result: result.rate)[len(results) // 2]
            for length, results in results_by_length.items()
        }
        for length, result in median_runs.items():
            yield Measurement(
                what=f"queue held at {length:,}", measured=result.rate, unit="lease+ack/s", note=_cpu(result)
            )
        yield Measurement(
            what="speed with the long backlog / the short",
            measured=median_runs[waiting].rate / median_runs[WORKLOAD.short_backlog].rate,
            unit="",
            target=TARGETS.backlog_speed,
        )

    def _restarts(self, waiting: int) -> Iterator[Measurement]:
        broker = self._running()
        for how, end in (("a clean stop", broker.stop), ("SIGKILL", broker.kill)):
            end()
            yield Measurement(
                what=f"start, {waiting:,} waiting, after {how}",
                measured=broker.start(),
                unit="s",
                target=TARGETS.backlog_ready_s,
                at_most=True,
            )
        time.sleep(SETTLE_S)
        yield Measurement(
            what="memory after that start",
            measured=self._memory_mb(),
            unit="MB",
            target=TARGETS.backlog_mb,
            at_most=True,
        )

    def close(self) -> None:
        if self._broker is not None:
            broker, self._broker = self._broker, None
            broker.stop()

    def broker_log_tail(self) -> str:
        return "" if self._broker is None else self._broker.log_tail()

    def kill(self) -> None:
        if self._broker is not None:
            self._broker.kill()

    def _running(self) -> BrokerProcess:
        """Return the child broker, and start one if there is none."""
        if self._broker is None:
            self._number += 1
            variables = {}
            if self._profiles is not None:
                variables["PLAIT_PROFILE"] = str(self._profiles / f"broker-{self._number}.prof")
            self._broker = BrokerProcess(self._folder / f"broker-{self._number}", (), variables)
            self._broker.start()
        return self._broker

    def _memory_mb(self) -> float:
        return memory_bytes(self._running().pid) / MB

    def _records(self, records: int) -> int:
        """Apply --scale to a record count, and round it to a multiple of the number of distinct payloads."""
        payloads = WORKLOAD.values
        multiple = max(1, round(records * self._scale / payloads))
        return multiple * payloads

    def _name(self, what: str) -> str:
        return f"bench-{what}-{time.time_ns()}"

    def _load(
        self, scenario: str, label: str, *, name: str, records: int, waiting: int = 0, probe_file: str = ""
    ) -> Result:
        """Run a scenario of load.py in a client process, with a progress bar."""
        server = self._server
        pid = 0
        if not server:
            broker = self._running()
            server = broker.address
            pid = broker.pid
        job = Job(scenario, server, name, records, waiting=waiting, broker_pid=pid, probe_file=probe_file)
        command = [sys.executable, "-m", "plait.tools.bench.single.load", msgspec.json.encode(job).decode()]
        if self._profiles is not None:
            command.append(str(self._profiles / f"client-{scenario}-{name}.prof"))
        with Progress(label, records) as bar:
            return _run_client(command, bar)


def _run_client(command: list[str], bar: Progress) -> Result:
    with tempfile.TemporaryFile() as stderr:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr)
        try:
            last = _follow_progress(process, bar)
            if process.wait() == 0 and last:
                return msgspec.json.decode(last, type=Result)
        finally:
            kill_and_reap(process)
        stderr.seek(0)
        raise LoadFailed(stderr.read().decode(errors="replace")[-4000:])


def _follow_progress(process: subprocess.Popen[bytes], bar: Progress) -> bytes:
    """Update the progress bar from the client's output and return its result line."""
    assert process.stdout is not None, "the process was opened with pipes"
    done = 0
    last = b""
    for line in process.stdout:
        if line.startswith(b'{"done"'):
            now = msgspec.json.decode(line)["done"]
            bar.advance(now - done)
            done = now
        else:
            last = line
    return last


def _cpu(done: Result) -> str:
    """Describe the CPU use of the broker and the client."""
    if not done.seconds or not done.broker_cpu_s:
        return ""
    broker = done.broker_cpu_s
    client = done.client_cpu_s
    return (
        f"broker {broker / done.records * 1e6:.2f} us a record ({broker / done.seconds:.0%} of a core), "
        f"client {client / done.records * 1e6:.2f} us ({client / done.seconds:.0%})"
    )
