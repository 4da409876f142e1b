"""Incoming peer connections: accepts them, and runs the acceptor's side of the handshake or of a join.

dialer.py has the other side, and the rules for two nodes that dial each other at once.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol

import structlog
import trio

from replication.peers.auth import ACCEPTOR, Authenticator
from replication.peers.connection import Connection, receive_handshake, send_handshake, send_refusal
from replication.peers.counters import Counters
from replication.peers.join import Join, Joined, challenge_header, is_join, read_join
from replication.peers.link import PeerLink
from replication.peers.protocol import (
    HandshakeReader,
    Hello,
    Identity,
    Refusal,
    RemoteRefusal,
    Welcome,
    read_confirm,
    read_hello,
)
from replication.peers.settings import PeerSettings
from replication.runtime.environment import Environment, Stream, TlsRequired

_logger = structlog.get_logger("plait.peers")

ACCEPT_BACKOFF_MS = 100
"""Pause after accept() fails, for example for lack of file descriptors or memory."""


class AcceptorOwner(Protocol):
    """The part of `Peers` that the acceptor uses."""

    environment: Environment
    identity: Identity
    process: int
    settings: PeerSettings
    counters: Counters
    on_join: Callable[[Join], Awaitable[Joined]]
    on_other_cluster: Callable[[Hello, bool], None]

    def authenticator(self, role: str) -> Authenticator: ...

    def admit(self, hello: Hello) -> int:
        """Check that the sender may connect, and return the protocol version to use. Raises Refusal."""

    async def persist_incarnation(self, identity: Identity) -> None: ...

    def adopt(self, stream: Stream, hello: Hello, reader: HandshakeReader) -> tuple[PeerLink, Connection]:
        """Give a confirmed connection to its node's link. Raises Refusal."""

    def wake_dialer(self, node: int, kind: str) -> None:
        """Have a dialer recheck whether a connection is needed."""


class Acceptor:
    def __init__(self, owner: AcceptorOwner) -> None:
        self._owner = owner
        self._listeners: list[trio.abc.Listener[Stream]] = []
        self._accepting = trio.CancelScope()
        self._handshakes: OrderedDict[int, trio.CancelScope] = OrderedDict()  # oldest first
        self._accepted = 0
        self._awaiting_confirm: dict[tuple[int, str], int] = {}  # (node, kind) -> handshakes awaiting CONFIRM

    def start(self, listeners: Sequence[trio.abc.Listener[Stream]]) -> None:
        self._listeners += listeners
        for listener in listeners:
            self._owner.environment.tasks.spawn("peers accept", self._accept, listener)

    async def close(self) -> None:
        """Close the listeners, and cancel the handshakes in progress."""
        self._accepting.cancel()
        with trio.CancelScope(shield=True):  # closing does not block, and every listener must be closed
            for listener in self._listeners:
                await listener.aclose()
        for scope in list(self._handshakes.values()):
            scope.cancel()

    def awaits_confirm(self, node: int, kind: str) -> bool:
        return (node, kind) in self._awaiting_confirm

    async def _accept(self, listener: trio.abc.Listener[Stream]) -> None:
        clock = self._owner.environment.clock
        with self._accepting:
            while True:
                try:
                    stream = await listener.accept()
                except OSError as error:  # out of resources; pending connections stay in the listen backlog
                    self._owner.counters.accept_errors += 1
                    _logger.warning("cannot accept a node", error=str(error))
                    await clock.sleep_ms(ACCEPT_BACKOFF_MS)
                    continue
                except trio.ClosedResourceError:
                    return
                self._accepted += 1
                scope = trio.CancelScope()
                self._handshakes[self._accepted] = scope
                if len(self._handshakes) > self._owner.settings.handshakes_max:
                    self._evict_oldest_handshake()
                self._owner.environment.tasks.spawn(
                    "peer knocks", self._serve_connection, stream, self._accepted, scope
                )

    def _evict_oldest_handshake(self) -> None:
        """Cancel the oldest pending handshake, since legitimate peers finish quickly."""
        _, scope = self._handshakes.popitem(last=False)
        scope.cancel()

    async def _serve_connection(self, stream: Stream, number: int, scope: trio.CancelScope) -> None:
        accepted: tuple[PeerLink, Connection] | None = None
        try:
            with scope, trio.move_on_after(self._owner.settings.handshake_ms / 1_000) as limit:
                accepted = await self._handshake(stream)
            if scope.cancelled_caught or limit.cancelled_caught:
                self._owner.counters.handshakes_late += 1
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass  # the peer disconnected
        finally:
            self._handshakes.pop(number, None)
            if accepted is None:
                await trio.aclose_forcefully(stream)
        if accepted is not None:
            link, connection = accepted
            await link.run(connection)

    async def _handshake(self, stream: Stream) -> tuple[PeerLink, Connection] | None:
        reader = HandshakeReader()
        auth = self._owner.authenticator(ACCEPTOR)
        try:
            # Authenticate before revealing or storing anything.
            hello = await receive_handshake(stream, reader, auth, self._read_first)
            if isinstance(hello, Join):
                await self._handle_join(stream, hello, reader, auth)
                return None
            self._report_other_cluster(hello, is_authentic=True)
            version = self._owner.admit(hello)
            await self._owner.persist_incarnation(hello.identity)
            await self._welcome(stream, hello, version, reader, auth)
            return self._owner.adopt(stream, hello, reader)
        except TlsRequired as plaintext:
            plaintext.report()
            advice = "this peer port requires TLS; start the node with --peer-tls-cert, in mode prefer or require"
            await send_refusal(stream, Refusal("tls", advice), auth)
            return None
        except Refusal as refusal:
            self._owner.counters.handshakes_refused += 1
            _logger.info("handshake refused", code=refusal.code, why=refusal.message)
            if not isinstance(refusal, RemoteRefusal):
                await send_refusal(stream, refusal, auth)
            return None

    def _read_first(self, message: list[Any]) -> Hello | Join:
        if is_join(message):
            return read_join(message)
        hello = read_hello(message)
        self._report_other_cluster(hello, is_authentic=False)
        return hello

    def _report_other_cluster(self, hello: Hello, *, is_authentic: bool) -> None:
        if hello.identity.cluster_id != self._owner.identity.cluster_id:
            self._owner.on_other_cluster(hello, is_authentic)

    async def _handle_join(self, stream: Stream, join: Join, reader: HandshakeReader, auth: Authenticator) -> None:
        """Handle a JOIN. It could be a replay, so act only after the sender has answered a challenge."""
        await send_handshake(stream, auth, challenge_header())
        await receive_handshake(stream, reader, auth, read_confirm)
        joined = await self._owner.on_join(join)
        await send_handshake(stream, auth, joined.to_header())

    async def _welcome(
        self, stream: Stream, hello: Hello, version: int, reader: HandshakeReader, auth: Authenticator
    ) -> None:
        key = (hello.identity.node_id, hello.kind)
        self._awaiting_confirm[key] = self._awaiting_confirm.get(key, 0) + 1
        try:
            await send_handshake(
                stream, auth, Welcome(version, self._owner.identity, self._owner.process).to_header()
            )
            await receive_handshake(stream, reader, auth, read_confirm)
        finally:
            self._awaiting_confirm[key] -= 1
            if not self._awaiting_confirm[key]:
                del self._awaiting_confirm[key]
            self._owner.wake_dialer(hello.identity.node_id, hello.kind)  # it does not dial while a CONFIRM is due
