"""Three broker processes that can be stopped, killed and restarted with the same addresses and data."""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import anyio

import plait
from plait.broker_process import BrokerProcess
from tests.integration.clusters import free_port

ROOT = Path(__file__).resolve().parents[2]
NODES = (1, 2, 3)
READY_LIMIT_S = 40.0
"""Timeout for a node to start or exit."""
PAGE_S = 20.0
"""Timeout for an HTTP request."""


class Brokers:
    def __init__(self, folder: Path) -> None:
        self.native = {node: f"127.0.0.1:{free_port()}" for node in NODES}
        self.http = {node: f"127.0.0.1:{free_port()}" for node in NODES}
        self.peers = {node: f"127.0.0.1:{free_port()}" for node in NODES}
        self.nodes = {node: BrokerProcess(folder / f"node-{node}") for node in NODES}
        self.python_arguments = ["-m", "plait"]
        self.secrets: dict[int, str] = {}
        """The cluster secret passed to each node."""

    @property
    def addresses(self) -> str:
        return ",".join(self.native.values())

    def begin(self, *nodes: int) -> None:
        """Start nodes without waiting for them."""
        for node in nodes:
            self.spawn(node)

    async def start(self, *nodes: int) -> None:
        """Start nodes and wait until they accept clients."""
        self.begin(*nodes)
        for node in nodes:
            await anyio.to_thread.run_sync(self.nodes[node].wait_ready, READY_LIMIT_S)
            assert self.nodes[node].node_id == node

    async def stop(self, node: int) -> str:
        """Stop a node gracefully and return its log."""
        await anyio.to_thread.run_sync(self.nodes[node].stop)
        return self.log(node)

    async def ended(self, node: int) -> int:
        """Wait for a node to exit and return its exit code."""
        return await ended(self.nodes[node].process)

    def log(self, node: int) -> str:
        """Return a node's log, across all restarts."""
        return self.nodes[node].log.read_text()

    async def page(self, node: int, path: str) -> tuple[int, Any]:
        """GET a path from a node. See `page`."""
        return await anyio.to_thread.run_sync(page, f"http://{self.http[node]}{path}")

    def kill(self, node: int) -> None:
        self.nodes[node].kill()

    def kill_all(self) -> None:
        for each in self.nodes.values():
            each.kill()
        for each in self.nodes.values():
            each.check_log()

    async def leader(self) -> int:
        """Return the leader of the first partition of "orders"."""
        async with plait.connect(self.addresses) as client:
            detail = (await client.describe("orders")).details["partitions_detail"][0]
        return int(detail["leader"])

    def spawn(self, node: int) -> subprocess.Popen[bytes]:
        broker, initial = self.nodes[node], ",".join(self.peers.values())
        broker.program = (sys.executable, *self.python_arguments)
        broker.variables = {"PLAIT_CLUSTER_SECRET": self.secrets[node]} if self.secrets.get(node) else {}
        addresses = ["--native", self.native[node], "--http", self.http[node], "--peer", self.peers[node]]
        broker.launch(*addresses, "--initial", initial)
        return broker.process


def page(address: str) -> tuple[int, Any]:
    """GET a URL and return (status, body), or (0, None) if the connection fails."""
    try:
        with urllib.request.urlopen(address, timeout=PAGE_S) as answer:
            status, body = answer.status, answer.read()
    except urllib.error.HTTPError as error:
        status, body = error.code, error.read()
    except OSError:
        return 0, None
    return status, json.loads(body) if body.startswith(b"{") else body.decode()


async def ended(process: subprocess.Popen[bytes]) -> int:
    """Wait for a process to exit and return its exit code."""
    with anyio.fail_after(READY_LIMIT_S):
        while process.poll() is None:  # noqa: ASYNC110 - a process sets no event
            await anyio.sleep(0.01)
    assert process.returncode is not None
    return process.returncode
