"""Keeps the catalogue current, in memory, on a node whose disk is stalled or hung.

Raft cannot do that, because a follower must store entries before it acknowledges them. The node still needs the
catalogue to route its clients' requests, so it polls a peer for the commands that the peer has applied.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

import cbor2

from cluster.catalogue import look_ahead
from cluster.catalogue.machine import Catalogue
from plait.wire.errors import PlaitError
from replication.machine.interface import RestoreCallback, Steps
from replication.machine.time_slice import TimeSlice
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.environment import Environment
from replication.runtime.peer_messages import Message
from replication.runtime.promise import Promise, resolved

CHANNEL = "catalogue-copy"
POLL_INTERVAL_MS = 50
POLL_TIMEOUT_MS = 2_000
RECENT_BYTES = 256 * 1024
"""Size of the latest commands that each node keeps for polls. A node that is further behind gets a snapshot."""


class PollCatalogue(Message):
    """Asks for the changes after a log index. The response is CatalogueChanges."""

    IGNORES_EXTRA = True
    applied_index: int


class CatalogueChanges(Message):
    """The payload is a snapshot, or else a CBOR list of (log index, command)."""

    leader: int
    is_snapshot: bool


class CatalogueCopier:
    """Polls a peer while this node's disk is stalled, and answers the polls of other nodes."""

    def __init__(
        self,
        environment: Environment,
        peers: Peers,
        catalogue: Catalogue,
        raft_leader: Callable[[], int],
        apply: Callable[[int, bytes], object],
        restore: Callable[[bytes], Steps[RestoreCallback]],
    ) -> None:
        self.copied_index = 0
        """The catalogue has the commands up to this log index, even if the local Raft replica does not."""
        self._environment = environment
        self._peers = peers
        self._catalogue = catalogue
        self._raft_leader = raft_leader
        self._apply = apply
        self._restore = restore
        self._polling = False
        self._is_stalled = False
        self._reported_leader = 0  # the leader according to the last polled peer, or 0
        self._recent: deque[tuple[int, bytes]] = deque()  # (log index, command)
        self._recent_bytes = 0
        self._recent_after = 0  # `_recent` has every command after this index
        peers.serve(CHANNEL, self._serve)

    @property
    def leader(self) -> int:
        """The node that leads the catalogue, or 0 if that is unknown."""
        return self._reported_leader or self._raft_leader()

    @property
    def is_copying(self) -> bool:
        return self._polling

    def on_applied(self, index: int, command: bytes) -> None:
        """Keep an applied command for the peers' polls."""
        self._recent.append((index, command))
        self._recent_bytes += len(command)
        while self._recent_bytes > RECENT_BYTES:
            self._recent_after, oldest = self._recent.popleft()
            self._recent_bytes -= len(oldest)

    def on_installed(self) -> None:
        """Forget the kept commands, because a snapshot has replaced the catalogue."""
        self._recent.clear()
        self._recent_bytes = 0
        self._recent_after = self._catalogue.applied_index

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        applied_index = PollCatalogue.from_head(head).applied_index
        if applied_index < self._recent_after:
            return resolved(
                CatalogueChanges(self.leader, is_snapshot=True).to_response(self._catalogue.snapshot())
            )
        commands = [(index, command) for index, command in self._recent if index > applied_index]
        return resolved(CatalogueChanges(self.leader, is_snapshot=False).to_response(cbor2.dumps(commands)))

    def set_stalled(self, is_stalled: bool) -> None:
        self._is_stalled = is_stalled
        if is_stalled and not self._polling:
            self._polling = True
            self._environment.tasks.spawn("catalogue/copy", self._run)

    async def _run(self) -> None:
        peers = self._peers
        clock = self._environment.clock
        attempts = 0
        # After the disk has recovered, go on until the local Raft replica knows a leader again.
        while self._is_stalled or not self._raft_leader():
            attempts += 1
            sources = [node for node in peers.nodes_up() if node not in peers.withdrawn]
            if self.leader in sources:
                await self._poll(self.leader)
            elif sources:  # try them in turn
                await self._poll(sources[attempts % len(sources)])
            await clock.sleep_ms(POLL_INTERVAL_MS)
        self._polling = False
        self._reported_leader = 0

    async def _poll(self, node: int) -> None:
        catalogue = self._catalogue
        request = self._peers.call(
            node, CHANNEL, PollCatalogue(catalogue.applied_index).to_head(), timeout_ms=POLL_TIMEOUT_MS
        )
        try:
            head, payload = await request.wait()
        except PlaitError:
            self._reported_leader = 0
            return
        changes = CatalogueChanges.from_head(head)
        self._reported_leader = changes.leader if changes.leader != self._peers.identity.node_id else 0
        time_slice = TimeSlice(self._environment.clock)
        if changes.is_snapshot:
            install: RestoreCallback = await time_slice.finish(self._restore(bytes(payload)))
            self._copy(install)
            return
        for index, command in cbor2.loads(payload):
            await time_slice.finish(look_ahead.prepare(catalogue, index, command))
            if not self._copy(partial(self._apply, index, command)):
                return

    def _copy(self, change: Callable[[], object]) -> bool:
        """Apply a peer's snapshot or command. Return False if this node leads the catalogue."""
        if self._raft_leader() == self._peers.identity.node_id:
            return False  # a leader returns each command's result to its submitter, so it must apply them itself
        # Commands reach the catalogue both from Raft and from polls, and either way those up to `copied_index` are
        # skipped. Raft may have applied some during this poll, so raise the index before `change` repeats them.
        self.copied_index = self._catalogue.applied_index
        change()
        self.copied_index = self._catalogue.applied_index  # so that Raft later skips what `change` has applied
        return True
