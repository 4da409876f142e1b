"""One chaos host: its processes, disk, clock and peer proxy address."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from glob import glob
from pathlib import Path

import trio

from plait.broker_process import environment
from plait.common.child_process import kill_and_reap
from plait.common.ports import reserve_port
from tests.chaos.clocks.sitecustomize import OFFSET
from tests.chaos.disks import Disk
from tests.integration.clusters import free_port

CLOCKS = Path(__file__).parent / "clocks"
"""Added to a broker's PYTHONPATH to skew its wall clock. libfaketime makes brokers too slow."""
POLL_S = 0.02
READY_S = 60.0
"""Timeout for a node to start."""
STOP_S = 30.0
"""Timeout for a graceful stop."""
PORT_OFFSET = 1_000
"""The default of --shard-port-offset."""
SAID_BYTES = 4_000
"""Length of the log tail in error messages."""


class BoxFailed(Exception):
    """A node failed to start or stop. The message includes its log."""


def free_ports(count: int) -> list[int]:
    """Return unused ports, which no outgoing connection can take while a slow server starts."""
    return [free_port() for _ in range(count)]


_reserved: set[int] = set()


def reserve_ports(steps: Sequence[int]) -> list[socket.socket]:
    """Reserve a port, and those that are `steps` above it."""
    while True:
        found = [reserve_port()]
        first = found[0].getsockname()[1]
        ports = [first, *(first + step for step in steps)]
        with suppress(OSError, OverflowError):
            found += map(reserve_port, ports[1:])
            if _reserved.isdisjoint(ports):  # reservations do not exclude each other
                _reserved.update(ports)
                return found
        for each in found:
            each.close()


def children(pid: int) -> list[int]:
    """Linux lists a child under the thread that started it."""
    found: list[int] = []
    for path in glob(f"/proc/{pid}/task/*/children"):
        with suppress(OSError):
            found += map(int, Path(path).read_text().split())
    return found


def is_running(pid: int) -> bool:
    """Return False once all threads of a process have exited, even if no parent has reaped it."""
    with suppress(OSError):
        return (
            os.listdir(f"/proc/{pid}/task") != [str(pid)]
            or "zombie" not in Path(f"/proc/{pid}/status").read_text()
        )
    return False


class Box:
    """One machine of the fleet."""

    def __init__(self, name: str, folder: Path, disk: Disk, shards: int = 1) -> None:
        self.name = name
        self.folder = folder
        self.disk = disk
        self.node_id = 0
        """0 until an id is assigned."""
        self.node_ids: set[int] = set()
        """Of all shards that it has had."""
        self.shards = shards
        numbers = range(shards + 1 if shards > 1 else 0)  # a fault adds one
        self.peer_steps = [0, *(2 * PORT_OFFSET + number for number in numbers[1:])]
        """How far each shard's peer port is above the first one's."""
        own, peers = [PORT_OFFSET + number for number in numbers], self.peer_steps[1:]
        blocks = [reserve_ports(steps) for steps in (own, own, peers, peers, (), (), (), ())]
        self._reservations = [each for block in blocks for each in block]
        addresses = (f"127.0.0.1:{block[0].getsockname()[1]}" for block in blocks)
        self.native, self.kafka, self.peer, self.proxy, self.http, self.amqp, self.sqs, self.redis = addresses
        """`proxy` is the advertised peer address. See Wires."""
        self.busy = False
        """Reserved by a fault."""
        self.in_fleet = False
        """Expected to be up unless a fault has reserved it."""
        self.may_end = False
        """Allowed to exit, because its disk is full or broken."""
        self.log = folder / "broker.log"
        self.clock = folder / "clock"
        self._ready_file = folder / "ready.json"
        self._process: subprocess.Popen[bytes] | None = None
        folder.mkdir(parents=True)
        self.step_clock(0)

    def __str__(self) -> str:
        return self.name

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def is_up(self) -> bool:
        """Whether the process is running or paused."""
        return self._process is not None and self._process.poll() is None

    @property
    def ended(self) -> int | None:
        """The exit code, if the process exited by itself."""
        return None if self._process is None else self._process.poll()

    def launch(self, flags: Sequence[str], niceness: int = 0) -> None:
        """Start it, and do not wait."""
        assert not self.is_up, f"{self.name} runs"
        self._ready_file.unlink(missing_ok=True)
        if sys.platform != "linux":  # only Linux lets the broker listen on a reserved port
            self.release_ports()
        command = [sys.executable, "-m", "plait", "serve", "--native", self.native, "--peer", self.peer]
        command += ["--advertise-peer", self.proxy, "--data", str(self.disk.folder / "data"), "--name", self.name]
        command += ["--ready-file", str(self._ready_file), "--shards", str(self.shards), *flags]
        if niceness:
            command = ["nice", "-n", str(niceness), *command]
        variables = environment({"CHAOS_CLOCK": str(self.clock)})
        variables["PYTHONPATH"] = os.pathsep.join((str(CLOCKS), variables["PYTHONPATH"]))
        if self.disk.speed is not None:
            variables |= self.disk.speed.variables
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=variables
            )
        self.disk.hold(self._process.pid)

    async def ready(self) -> None:
        """Wait until the node accepts clients. Raises BoxFailed."""
        with trio.move_on_after(READY_S):
            while not self._ready_file.exists() or not all(map(is_running, self.shard_pids())):
                if self._process is None or self._process.poll() is not None:
                    raise BoxFailed(f"{self.name} did not start: {self.said()}")
                await trio.sleep(POLL_S)
            ready = json.loads(self._ready_file.read_bytes())
            self.node_id = ready["node_id"]
            self.node_ids.update(each["node_id"] for each in ready.get("shards", ()))
            return
        raise BoxFailed(f"{self.name} is not ready {READY_S:g} s after its start: {self.said()}")

    def shard_pids(self) -> list[int]:
        """The shards' processes as of the last time that all were ready."""
        with suppress(FileNotFoundError):
            return [each["pid"] for each in json.loads(self._ready_file.read_bytes()).get("shards", ())]
        return []

    def kill(self) -> None:
        """Send SIGKILL. Shards must end with their supervisor."""
        if self._process is not None:
            self._process.send_signal(signal.SIGSTOP)  # so that it starts no further one
            shards = children(self._process.pid)
            kill_and_reap(self._process)
            self._process = None
            deadline_s = time.monotonic() + STOP_S
            while any(map(is_running, shards)):
                assert time.monotonic() < deadline_s, f"a shard of {self.name} outlives its supervisor"
                time.sleep(POLL_S / 10)

    def release_ports(self) -> None:
        for reservation in self._reservations:
            reservation.close()

    async def stop(self) -> None:
        """Send SIGTERM and wait. Raises BoxFailed on a timeout or an unclean exit."""
        process = self._process
        assert process is not None, f"{self.name} does not run"
        process.send_signal(signal.SIGTERM)
        with trio.move_on_after(STOP_S):
            await until(lambda: process.poll() is not None)
        code = process.poll()
        if self._process is not process:
            return  # another fault killed it meanwhile
        if code is None:
            self.kill()
            raise BoxFailed(f"{self.name} did not end within {STOP_S:g} s of SIGTERM: {self.said()}")
        self._process = None
        if code:
            raise BoxFailed(f"{self.name} ended with code {code} when asked to end: {self.said()}")

    def pause(self) -> None:
        """SIGSTOP."""
        self._signal_all(signal.SIGSTOP)

    def resume(self) -> None:
        """SIGCONT."""
        self._signal_all(signal.SIGCONT)

    def _signal_all(self, number: int) -> None:
        if self._process is not None:
            self._process.send_signal(number)
            for pid in children(self._process.pid):
                with suppress(ProcessLookupError):
                    os.kill(pid, number)

    def step_clock(self, seconds: float) -> None:
        """Set the wall clock offset."""
        with self.clock.open("r+b" if self.clock.exists() else "wb") as file:
            file.write(OFFSET.pack(round(seconds * 1e9)))  # in place: the broker has mapped it

    def said(self) -> str:
        """The end of its log."""
        return self.log.read_text(errors="replace")[-SAID_BYTES:] if self.log.exists() else "nothing"

    def log_count(self, text: str) -> int:
        return self.log.read_bytes().count(text.encode()) if self.log.exists() else 0

    def locality_moves(self) -> int:
        """Return how many leaderships it has decided to move to their clients' rack."""
        lines = self.log.read_text(errors="replace").splitlines() if self.log.exists() else []
        moves = [line for line in lines if "their clients use other nodes" in line]
        return sum(int(count) for line in moves for count in re.findall(r"partitions\W+(\d+)", line))

    def complaints(self) -> list[str]:
        """Lines of its log that no fault explains: Python's tracebacks."""
        if not self.log.exists():
            return []
        lines = self.log.read_text(errors="replace").splitlines()
        return [line for line in lines if "Traceback (most recent call last)" in line]


async def until(true: Callable[[], bool]) -> None:
    """Poll until the condition is true."""
    while not true():  # noqa: ASYNC110 - processes set no events
        await trio.sleep(POLL_S)
