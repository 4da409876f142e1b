"""Outgoing peer connections, with exponential backoff.

Two nodes share a *control* connection for Raft messages and heartbeats, and a *bulk* connection for RPCs. Each of
these kinds has its own `Dialer`.

In a handshake, the dialer sends HELLO, the acceptor WELCOME, and the dialer CONFIRM.

Either node dials when it has no connection. These rules leave exactly one connection if both dial at once:

- While its own HELLO is in flight, the node with the lower id refuses the other's ("crossed"). The node with the
  higher id cancels its attempt and accepts.
- A node sends no HELLO while it waits for the peer's CONFIRM.
- An acceptor adopts a connection only on CONFIRM, and a dialer only if it still has none. An abandoned attempt
  therefore never replaces a live connection.
"""

from __future__ import annotations

from typing import Protocol

import structlog
import trio

from replication.peers.auth import DIALER, Authenticator
from replication.peers.connection import Connection, receive_handshake, send_handshake, send_refusal, was_refused
from replication.peers.incarnations import Incarnation
from replication.peers.protocol import (
    HandshakeReader,
    Hello,
    Identity,
    Refusal,
    RemoteRefusal,
    check_welcome,
    confirm_header,
    encode_handshake,
    read_welcome,
)
from replication.peers.settings import PeerSettings
from replication.runtime.environment import NS_PER_MS, Environment, Stream

_logger = structlog.get_logger("plait.peers")

CROSSED = "crossed"
"""Refusal code for the losing connection when both nodes dial at once."""
EAGER_REDIAL_MS = 100
"""Longest delay before redialing `DialerOwner.eagerly_dialed`, after its address has refused a connection."""
DOUBLINGS_MAX = 16
"""Maximum number of times that the reconnect backoff doubles."""


class Link(Protocol):
    """The part of `PeerLink` that a dialer uses."""

    node: int

    def has_connection(self, kind: str) -> bool: ...

    def adopt(self, connection: Connection, identity: Identity, process: int) -> None:
        """Start using `connection`, closing any earlier one of the same kind (control or bulk). Raises Refusal."""

    async def run(self, connection: Connection) -> None:
        """Read and write on `connection` until it closes."""

    def address_answered(self) -> None:
        """Record that the peer's address accepted a TCP connection. The peer's process may still be paused."""

    def address_refused(self) -> None:
        """Handle "connection refused" from the peer's address."""


class DialerOwner(Protocol):
    """The part of `Peers` that a dialer uses."""

    environment: Environment
    identity: Identity
    process: int
    """A random id of this process, by which a peer notices a restart."""
    settings: PeerSettings
    eagerly_dialed: int

    def authenticator(self, role: str) -> Authenticator: ...

    def last_incarnation(self, node: int) -> Incarnation:
        """Return the number and random token of the node's most recent known startup."""

    async def persist_incarnation(self, identity: Identity) -> None:
        """Save the peer's startup number and token, to detect a later rollback of its disk. Raises Refusal."""

    def awaits_confirm(self, node: int, kind: str) -> bool:
        """Return whether the node is already connecting to this one, with only the last handshake message left."""

    def backoff_max_ms(self, node: int) -> int: ...

    def on_refusal(self, node: int, refusal: Refusal) -> None:
        """Record a handshake that either side refused."""


class Dialer:
    """Keeps one connection (control or bulk) to a peer open, reconnecting with backoff."""

    def __init__(self, link: Link, kind: str, owner: DialerOwner) -> None:
        self._link = link
        self._kind = kind
        self._owner = owner
        self._address: tuple[str, int] | None = None
        self._failures = 0  # consecutive
        self._was_refused = False  # whether nothing listened at the address in the last attempt
        self._hello_in_flight = False
        self._wanted = trio.Event()
        self._scope = trio.CancelScope()
        self._backoff_scope = trio.CancelScope()
        self._attempt = trio.CancelScope()

    def start(self, address: tuple[str, int]) -> None:
        """Set the address to dial and reset the backoff."""
        is_first_address = self._address is None
        self._address = address
        self._failures = 0
        self._backoff_scope.cancel()
        self.wake()
        if is_first_address:
            self._owner.environment.tasks.spawn(f"peer {self._link.node} {self._kind}", self._run)

    def stop(self) -> None:
        self._scope.cancel()

    def wake(self) -> None:
        """Recheck whether a connection is needed."""
        self._wanted.set()

    def end_backoff(self) -> None:
        self._backoff_scope.cancel()

    def on_closed(self, lasted: bool) -> None:
        """Update the backoff after a connection closed. Unless it `lasted` a while, it counts as a failure."""
        self._failures = 0 if lasted else self._failures + 1

    # incoming connections

    def resolve_crossed_dial(self) -> None:
        """Resolve a simultaneous dial: raise Refusal if this node's attempt wins, otherwise cancel the attempt."""
        if not self._hello_in_flight:
            return
        if self._owner.identity.node_id < self._link.node:
            raise Refusal(CROSSED, "both nodes dialed at once; the connection from the lower node id is kept")
        self._attempt.cancel()

    # outgoing connections

    async def _run(self) -> None:
        with self._scope:
            while True:
                while not self._needed():
                    self._wanted = trio.Event()
                    await self._wanted.wait()
                await self._back_off()
                if self._needed():
                    await self._dial()

    def _needed(self) -> bool:
        if self._link.has_connection(self._kind):
            return False
        return not self._owner.awaits_confirm(self._link.node, self._kind)

    async def _back_off(self) -> None:
        settings = self._owner.settings
        doubled_ms = settings.backoff_min_ms << min(self._failures, DOUBLINGS_MAX)
        max_ms = min(doubled_ms, self._owner.backoff_max_ms(self._link.node))
        if self._was_refused and self._link.node == self._owner.eagerly_dialed:
            max_ms = min(max_ms, EAGER_REDIAL_MS)
        min_ms = max_ms / 2 if self._failures else 0
        clock = self._owner.environment.clock
        random = self._owner.environment.random
        with trio.CancelScope() as self._backoff_scope:
            await clock.sleep_until(clock.monotonic_ns() + round(random.uniform(min_ms, max_ms) * NS_PER_MS))

    async def _dial(self) -> None:
        connection: Connection | None = None
        with trio.CancelScope() as self._attempt:
            try:
                connection = await self._establish()
            finally:
                self._hello_in_flight = False
        if connection is not None:
            await self._link.run(connection)

    async def _establish(self) -> Connection | None:
        stream = await self._connect()
        if stream is None:
            return None
        self._link.address_answered()
        connection: Connection | None = None
        try:
            with trio.fail_after(self._owner.settings.handshake_ms / 1_000):
                connection = await self._handshake(stream)
        except (trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError):
            self._failures += 1
        finally:
            if connection is None:
                await trio.aclose_forcefully(stream)
        return connection

    async def _connect(self) -> Stream | None:
        assert self._address is not None, "the address must be set before dialing"
        self._was_refused = False
        try:
            with trio.fail_after(self._owner.settings.connect_ms / 1_000):
                return await self._owner.environment.network.connect(*self._address)
        except OSError as error:
            self._failures += 1
            self._was_refused = was_refused(error)
            if self._was_refused:
                self._link.address_refused()
        except trio.TooSlowError:
            self._failures += 1
        return None

    async def _handshake(self, stream: Stream) -> Connection | None:
        """Run the handshake and return the active connection, or None if refused or the peer connected first."""
        if not self._needed():  # the peer connected first
            return None
        owner = self._owner
        node = self._link.node
        self._hello_in_flight = True
        reader = HandshakeReader()
        auth = owner.authenticator(DIALER)
        try:
            hello = Hello(owner.identity, owner.process, self._kind, node)
            await send_handshake(stream, auth, hello.to_header())
            welcome = await receive_handshake(stream, reader, auth, read_welcome)
            check_welcome(welcome, owner.identity, node, owner.last_incarnation(node))
            await owner.persist_incarnation(welcome.identity)
            if self._attempt.cancel_called or self._link.has_connection(self._kind):  # the peer connected first
                return None
            confirm = encode_handshake(auth.sign(confirm_header()))  # the connection sends it before any frame
            connection = self._connection(stream, reader, confirm)
            self._link.adopt(connection, welcome.identity, welcome.process)
            return connection
        except Refusal as refusal:
            if refusal.code != CROSSED:  # a crossed dial is no failure: the peer's connection is used instead
                self._failures += 1
                owner.on_refusal(node, refusal)
            if not isinstance(refusal, RemoteRefusal):  # this side has refused, so tell the peer why
                await send_refusal(stream, refusal, auth)
            return None

    def _connection(self, stream: Stream, reader: HandshakeReader, confirm: bytes) -> Connection:
        environment = self._owner.environment
        stall_ms = self._owner.settings.stall_ms
        return Connection(self._kind, stream, reader.reader, environment, stall_ms, confirm)
