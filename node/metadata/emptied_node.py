"""Stops a member that has lost its data directory from serving as a new cluster.

A cluster's first node has neither --initial nor --join. Started on an empty directory, it cannot tell that it was
a member, and founds a cluster of its own. But the other members keep dialing its address. So a node that has just
founded a cluster listens for a moment before it serves, and stops whenever another cluster dials it in that run.

Rule: once the node serves, only an authenticated call stops it. A marker file then refuses every later start.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

import trio

from plait.wire.errors import AlreadyExists
from replication.peers.dialer import EAGER_REDIAL_MS
from replication.peers.peers import Peers
from replication.peers.protocol import Hello
from replication.runtime.environment import NS_PER_MS, Disk, Environment

MARKER = "second-cluster"
FIRST_NODE = 1
"""The id of a node that founds a cluster alone. The others dial it eagerly."""
LISTEN_MS = EAGER_REDIAL_MS + 50
"""How long a new cluster's node listens for peers before it serves."""


class EmptiedNodeWatch:
    """Create it just before a new cluster's only node starts to listen for peers."""

    def __init__(self, environment: Environment, peers: Peers, has_other_hosts: Callable[[], bool]) -> None:
        self._environment = environment
        self._has_other_hosts = has_other_hosts
        self._listening_since_ns = environment.clock.monotonic_ns()
        self._is_serving = False
        self._is_called = False
        peers.on_other_cluster = self._on_other_cluster

    async def wait(self) -> None:
        """Return when the node may serve. Never returns if another cluster has called."""
        await self._environment.clock.sleep_until(self._listening_since_ns + LISTEN_MS * NS_PER_MS)
        if self._is_called:
            await trio.Event().wait()  # `_stop` ends the node
        self._is_serving = True

    def _on_other_cluster(self, hello: Hello, is_authentic: bool) -> None:
        # An emptied node has lost a secret that it made itself, so the members may be unable to authenticate.
        is_ignored = self._is_serving and (not is_authentic or self._has_other_hosts())
        if not is_ignored and not self._is_called:
            self._is_called = True
            self._environment.tasks.spawn("emptied", self._stop, hello)

    async def _stop(self, hello: Hello) -> None:
        await self._environment.tasks.offload("identity", partial(_write_marker, self._environment.disk))
        caller = hello.identity.node_id
        raise AlreadyExists(
            _refusal(f"node {caller} of another cluster knows this address as its node {hello.target}")
        )


def check_not_second_cluster(disk: Disk) -> None:
    """Raise AlreadyExists if an earlier run was stopped by another cluster's call (blocking)."""
    if MARKER in disk.list(""):
        raise AlreadyExists(_refusal("another cluster knew this node's peer address as one of its members"))


def _write_marker(disk: Disk) -> None:
    with suppress(OSError):  # the node stops all the same
        with closing(disk.create(MARKER)) as file:
            file.sync()
        disk.sync_folder("")


def _refusal(cause: str) -> str:
    return (
        f"{cause}, but this data directory began empty, as a new cluster. Restore the member's directory or, if "
        "it is lost, drain that member with `plait node drain`, and start this node with an empty directory and "
        f"--join. To run this directory as a cluster of its own, delete its file {MARKER} and use other addresses"
    )
