"""Lets a PUBLISH skip the nodes that have no subscriber for it.

A node that gets a message for which it has no subscriber responds with its *interest*: a bitmap with the hash of
each subscribed channel. The publisher's node then skips that node for every channel whose bit is clear.

Before a node confirms a subscription that sets a new bit, it makes its peers forget their copies. A peer also
forgets a copy when the connection on which it arrived is lost. So a publish that begins after a subscription was
confirmed reaches the subscriber.

A *link* leads to one peer. The two nodes share one connection for their requests in both directions. The link's
`bulk_connections` rises, on both sides, whenever that connection is replaced, and so identifies the current one.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import Any
from zlib import crc32

from plait.wire.errors import PlaitError
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.peer_messages import Message, acknowledged
from replication.runtime.promise import Promise, all_of, spawn

CHANNEL = "pubsub-interest"
"""Peer channel."""
BITS = 16_384
TIMEOUT_MS = 10_000
RETRY_MS = 100


class ForgetInterest(Message):
    """Makes a node forget its copy of the sender's interest."""


def bit_of(namespace: str, channel: bytes | None) -> int:
    """Return a channel's position in the bitmap.

    All pattern subscriptions (PSUBSCRIBE) of a namespace share one bit. Pass None as the channel to get it.
    """
    return crc32(channel or b"", crc32(namespace.encode())) % BITS


class Interest:
    """This node's interest, and what it knows of its peers'."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._names: Counter[int] = Counter()  # how many subscribed channels and patterns have each bit
        self._bitmap = bytearray(BITS // 8)
        self._informed: set[int] = set()  # the peers that may have a copy
        self._revoking: dict[Promise[None], None] = {}  # the ForgetInterest requests in flight, as an ordered set
        self._known: dict[int, tuple[int, bytes]] = {}  # by peer: the connection's number, and the bitmap
        peers.serve(CHANNEL, self._serve)

    def add(self, bit: int) -> None:
        """Count a newly subscribed name. If its bit is new, make the peers forget their copies."""
        self._names[bit] += 1
        if self._names[bit] > 1:
            return
        self._bitmap[bit // 8] |= 1 << (bit % 8)
        for node in sorted(self._informed):
            revoked = spawn(self._peers.environment.tasks, "pubsub interest", self._revoke(node))
            self._revoking[revoked] = None
            revoked.then(self._revoking.pop)  # `then` passes the finished promise, which is the key to remove
        self._informed.clear()

    def remove(self, bit: int) -> None:
        """Undo `add`. The peers need not be told: a bit too many in their copies only costs a needless message."""
        self._names[bit] -= 1
        if not self._names[bit]:
            del self._names[bit]
            self._bitmap[bit // 8] &= ~(1 << (bit % 8))

    def when_known(self) -> Promise[None] | None:
        """Return a promise that resolves once no peer has an outdated copy, or None if that is already so."""
        return all_of(self._revoking) if self._revoking else None

    def has_any(self, *bits: int) -> bool:
        return any(bit in self._names for bit in bits)

    def bitmap_for(self, node: int) -> bytes:
        self._informed.add(node)
        return bytes(self._bitmap)

    def remember(self, node: int, bitmap: bytes) -> None:
        """Keep a peer's bitmap, which is valid for as long as the current connection lasts."""
        self._known[node] = self._peers.link(node).bulk_connections, bitmap

    def peers_for(self, channel_bit: int, pattern_bit: int) -> list[int]:
        """Return the peers that may have a subscriber."""
        interested = []
        for node in self._peers.nodes_up():
            if node not in self._known:
                interested.append(node)
                continue
            connection, bitmap = self._known[node]
            is_current = connection == self._peers.link(node).bulk_connections
            if not is_current or _is_set(bitmap, channel_bit) or _is_set(bitmap, pattern_bit):
                interested.append(node)
        return interested

    async def _revoke(self, node: int) -> None:
        """Make a peer forget its copy. Retry until it confirms, or until a lost connection has the same effect."""
        if node not in self._peers.nodes_known():
            return
        link = self._peers.link(node)
        connection = link.bulk_connections
        while link.can_call() and link.bulk_connections == connection:
            with suppress(PlaitError):
                await self._peers.call(node, CHANNEL, ForgetInterest().to_head(), timeout_ms=TIMEOUT_MS).wait()
                return
            await self._peers.environment.clock.sleep_ms(RETRY_MS)

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        self._known.pop(node, None)
        return acknowledged()


def _is_set(bitmap: bytes, bit: int) -> bool:
    return bool(bitmap[bit // 8] & (1 << (bit % 8)))
