"""Makes a change of the catalogue take effect on every node before its client gets the confirmation.

The node that makes a change waits until the others have applied it. So a node can read its own copy without asking
the leader (a read barrier), except in two cases:

- It has been unreachable or slow, so a change may have been confirmed without it.
- It does not find a name. The creation of a topic or queue does not wait for all nodes.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from cluster.catalogue.machine import Catalogue
from cluster.model.account_commands import AccountCommand
from cluster.model.commands import ChangeTopic, Command, ResizeTopic
from cluster.model.definition_commands import Bind, DeclareExchange, Definition
from plait.wire.errors import BadRequest, PlaitError
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.environment import NS_PER_MS
from replication.runtime.peer_messages import Message, acknowledged, parse
from replication.runtime.promise import Promise

CHANNEL = "catalogue-version"
CATCH_UP_MS = 5_000
"""Time limit for a node's catalogue to catch up with a version."""

ReadLocally = AccountCommand | Definition | ChangeTopic | ResizeTopic
"""The commands whose effects nodes read without a barrier, for logins, declarations and Kafka's Metadata.

A client's deletion of a topic or queue also waits for all nodes, although it is not listed here.
"""


class AwaitVersion(Message):
    """A node responds once it has applied this version of the catalogue."""

    version: int


class CatalogueVisibility:
    def __init__(self, peers: Peers, catalogue: Catalogue, reach_version: Callable[[int], Promise[None]]) -> None:
        self._peers = peers
        self._catalogue = catalogue
        self._reach_version = reach_version
        self._confirmed: dict[int, int] = {}  # the version that each node is known to have
        self.awaited_version = 0
        """The highest version that a peer has asked this node to reach.

        The peer may have timed out and confirmed the change, so an older local copy must not be trusted.
        """
        self._declared_ns: OrderedDict[str | None, int] = OrderedDict()
        """Maps the name of a recently declared exchange, or of a new binding's destination, to that time.

        The key None stands for an installed snapshot, which may have declared any name.
        """
        peers.serve(CHANNEL, self._serve)

    def on_applied(self, command: Command | None) -> None:
        """Note when an exchange or binding was declared. None is a snapshot, which may declare anything."""
        match command:
            case DeclareExchange():
                self._note_declared(command.name)
            case Bind():
                self._note_declared(command.destination)
            case None:
                self._note_declared(None)

    async def wait_if_recent(self, name: str) -> None:
        """Wait for all nodes if `name` was declared only just now.

        A repeated declaration changes nothing. But it must not be confirmed while the first one, from another
        client, has yet to reach some node.
        """
        self._forget_old()
        if name in self._declared_ns or None in self._declared_ns:
            await self.wait()

    def _note_declared(self, name: str | None) -> None:
        self._declared_ns[name] = self._peers.environment.clock.monotonic_ns()
        self._declared_ns.move_to_end(name)
        self._forget_old()

    def _forget_old(self) -> None:
        """Forget the declarations older than CATCH_UP_MS, whose wait for the other nodes has ended."""
        before_ns = self._peers.environment.clock.monotonic_ns() - CATCH_UP_MS * NS_PER_MS
        while self._declared_ns and next(iter(self._declared_ns.values())) < before_ns:
            self._declared_ns.popitem(last=False)

    async def wait(self) -> None:
        """Wait for every connected node. One that fails to answer is skipped, so it cannot block the cluster."""
        version = self._catalogue.version
        calls = {
            node: self._peers.call(node, CHANNEL, AwaitVersion(version).to_head(), timeout_ms=CATCH_UP_MS)
            for node in self._peers.nodes_up()
            if self._confirmed.get(node, 0) < version
        }
        for node, call in calls.items():
            with suppress(PlaitError):
                await call.wait()
                self._confirmed[node] = max(version, self._confirmed.get(node, 0))

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        request = parse(head, AwaitVersion)
        if request is None or isinstance(request.version, bool):  # Python counts a bool as an int
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")
        if self._catalogue.version >= request.version:
            return acknowledged()
        self.awaited_version = max(self.awaited_version, request.version)
        return self._reach_version(request.version).map(lambda _: ([], []))  # an empty response
