"""Start, call, kill and restart the Raft benchmark's node processes."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any

import msgspec
import trio

from plait.broker_process import environment
from plait.tools.bench.harness.process_usage import memory_bytes
from plait.tools.bench.raft.plan import NodeConfig, Request, Response

START_TIMEOUT_S = 120.0
STOP_TIMEOUT_S = 30.0
"""A node that is still running this long after its stdin closes is killed."""
READ_BYTES = 64 * 1024
LOG_TAIL_CHARACTERS = 4_000
READY_RESPONSE_ID = 0
"""The ID of the response in which a node sends its port, without a request, once it listens."""


class NodeFailed(Exception):
    """A node exited, returned an error or timed out. The message includes the end of its log."""


class NodeProcess:
    """A node subprocess that can be restarted with the same directory and port."""

    def __init__(self, node: int, folder: Path, profiles: Path | None = None) -> None:
        self.node = node
        self.port = 0
        """Assigned at the first start and reused on restarts."""
        self._folder = folder
        self._log = folder / "node.log"
        self._profiles = profiles
        self._starts = 0
        self._process: trio.Process | None = None
        self._send_lock = trio.Lock()
        self._request_ids = count(1)
        self._waiting: dict[int, Any] = {}  # by request ID, the event that wakes the caller
        self._responses: dict[int, Response] = {}
        self._stdout_closed = trio.Event()

    @property
    def memory_bytes(self) -> int:
        assert self._process is not None, "not started"
        return memory_bytes(self._process.pid)

    async def start(self, nursery: trio.Nursery) -> None:
        """Start the node and wait until it listens. Raises NodeFailed."""
        self._folder.mkdir(parents=True, exist_ok=True)
        self._starts += 1
        profile = ""
        if self._profiles is not None:
            name = f"{self._folder.parent.name}-{self.node}-{self._starts}.prof"
            profile = str((self._profiles / name).resolve())
        config = NodeConfig(self.node, str(self._folder / "data"), self.port, profile)
        (self._folder / "data").mkdir(exist_ok=True)
        command = [sys.executable, "-m", "plait.tools.bench.raft.node", msgspec.json.encode(config).decode()]
        with self._log.open("ab") as log:
            self._process = await trio.lowlevel.open_process(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=environment({}),
                start_new_session=True,  # only the parent should receive Ctrl-C
            )
        self._stdout_closed = trio.Event()
        ready = self._waiting[READY_RESPONSE_ID] = trio.Event()
        nursery.start_soon(self._read_responses, self._process)
        self.port = await self._wait_response(READY_RESPONSE_ID, ready, START_TIMEOUT_S)

    async def call(self, method: str, timeout_s: float = 60.0, **args: Any) -> Any:
        """Call a method on the node and return its result. Raises NodeFailed."""
        assert self._process is not None, "not started"
        assert self._process.stdin is not None, "the process was opened with pipes"
        request_id = next(self._request_ids)
        event = self._waiting[request_id] = trio.Event()
        try:
            async with self._send_lock:
                await self._process.stdin.send_all(msgspec.json.encode(Request(request_id, method, args)) + b"\n")
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise self._failure("no longer accepts requests")
        return await self._wait_response(request_id, event, timeout_s)

    async def stop(self) -> None:
        """Stop the node gracefully. Raises NodeFailed."""
        if self._process is None:
            return
        assert self._process.stdin is not None, "the process was opened with pipes"
        await self._process.stdin.aclose()
        with trio.move_on_after(STOP_TIMEOUT_S):
            await self._stdout_closed.wait()
            code = await self._process.wait()
            self._process = None
            if code != 0:
                raise self._failure(f"exited with code {code}")
            return
        await self.kill()
        raise self._failure(f"did not exit within {STOP_TIMEOUT_S:g} s")

    async def kill(self) -> None:
        """Kill the node with SIGKILL and reap the process."""
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(signal.SIGKILL)
            with trio.CancelScope(shield=True):  # the wait is short after SIGKILL
                await process.wait()

    def pause(self) -> None:
        """Freeze the process with SIGSTOP. Its connections stay open."""
        assert self._process is not None, "not started"
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        assert self._process is not None, "not started"
        self._process.send_signal(signal.SIGCONT)

    async def _wait_response(self, request_id: int, event: trio.Event, timeout_s: float) -> Any:
        try:
            with trio.fail_after(timeout_s):
                await event.wait()
        except trio.TooSlowError:
            raise self._failure(f"did not respond within {timeout_s:g} s")
        finally:
            del self._waiting[request_id]
        response = self._responses.pop(request_id, None)
        if response is None:  # the event was set because the process exited
            raise self._failure("ended")
        if response.error:
            raise self._failure(f"returned an error: {response.error}")
        return response.value

    async def _read_responses(self, process: trio.Process) -> None:
        """Dispatch responses until the process exits, then wake all remaining callers."""
        assert process.stdout is not None, "the process was opened with pipes"
        rest = b""
        while data := await process.stdout.receive_some(READ_BYTES):
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                response = msgspec.json.decode(line, type=Response)
                if response.id in self._waiting:
                    self._responses[response.id] = response
                    self._waiting[response.id].set()
        self._stdout_closed.set()
        for event in self._waiting.values():
            event.set()

    def _failure(self, what: str) -> NodeFailed:
        log_tail = self._log.read_text(errors="replace")[-LOG_TAIL_CHARACTERS:] if self._log.exists() else ""
        return NodeFailed(f"node {self.node} {what}" + (f"; log:\n{log_tail}" if log_tail else ""))


class Cluster:
    """A set of fully connected node processes."""

    def __init__(self, folder: Path, size: int, nursery: trio.Nursery, profiles: Path | None = None) -> None:
        self.nodes = {node: NodeProcess(node, folder / str(node), profiles) for node in range(1, size + 1)}
        self._nursery = nursery

    async def start(self) -> None:
        await self._on_all_nodes(lambda node: node.start(self._nursery))
        await self._on_all_nodes(self._connect)

    async def restart(self, node: NodeProcess) -> None:
        await node.start(self._nursery)
        await self._connect(node)

    async def stop(self) -> None:
        await self._on_all_nodes(lambda node: node.stop())

    async def kill(self) -> None:
        for node in self.nodes.values():
            await node.kill()

    async def call(self, method: str, timeout_s: float = 60.0, **args: Any) -> dict[int, Any]:
        """Call a method on all nodes concurrently and return the results by node ID."""
        responses: dict[int, Any] = {}

        async def call_node(node: NodeProcess) -> None:
            responses[node.node] = await node.call(method, timeout_s, **args)

        await self._on_all_nodes(call_node)
        return {node: responses[node] for node in self.nodes}

    async def _connect(self, node: NodeProcess) -> None:
        ports = {str(other.node): other.port for other in self.nodes.values() if other is not node}
        await node.call("connect", ports=ports)

    async def _on_all_nodes(self, work: Any) -> None:
        async with trio.open_nursery() as nursery:
            for node in self.nodes.values():
                nursery.start_soon(work, node)


@asynccontextmanager
async def cluster(folder: Path, size: int, profiles: Path | None = None) -> AsyncIterator[Cluster]:
    """Run a cluster for the duration of the block."""
    async with trio.open_nursery() as nursery:
        nodes = Cluster(folder, size, nursery, profiles)
        try:
            await nodes.start()
            yield nodes
            await nodes.stop()
        finally:
            await nodes.kill()
            nursery.cancel_scope.cancel()
