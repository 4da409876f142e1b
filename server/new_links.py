"""Tries new TLS connections to the other nodes after this node has reloaded its peer certificate or CAs.

Open links outlive a reload. Without this check, a mistake would show only when the next restart cuts a node off.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from node.monitoring.setup import Problem
from replication.peers.peers import Peers
from replication.runtime.environment import Network
from replication.runtime.tls import TlsFailed
from server.startup.certificates import Certificate

TIMEOUT_S = 2.0
FIX = "before you restart any node, give every node a --peer-tls-ca that covers all the nodes' certificates"


class NewLinkCheck:
    def __init__(self, certificate: Certificate | None) -> None:
        self._certificate = certificate
        self._tried = None if certificate is None else certificate.contexts  # the first links have tried these
        self._untried: set[int] = set()
        self._refusals: dict[int, str] = {}

    @property
    def problems(self) -> list[Problem]:
        return [
            Problem(f"the next connection to node {node} would fail: {refusal}", FIX)
            for node, refusal in sorted(self._refusals.items())
        ]

    async def check(self, peers: Peers) -> None:
        """Try each node that is up, until it has passed with the current files."""
        if self._certificate is None:
            return
        if self._certificate.contexts is not self._tried:
            self._tried = self._certificate.contexts
            self._untried = set(peers.nodes_up())
        self._untried.intersection_update(peers.nodes_up())  # a node that returns makes a new link anyway
        refusals = {}
        addresses = {node: peers.link(node).address for node in self._untried}  # a node may leave during a try
        for node, address in addresses.items():
            refusal = "" if address is None else await _try_handshake(peers.environment.network, address)
            if refusal:
                refusals[node] = refusal
            elif refusal is not None:
                self._untried.remove(node)
        self._refusals = refusals


async def _try_handshake(network: Network, address: tuple[str, int]) -> str | None:
    """Return why either side refuses the other's certificate, "" if neither does, or None without an answer."""
    with trio.move_on_after(TIMEOUT_S), suppress(OSError, trio.BrokenResourceError):
        try:
            async with await network.connect(*address) as stream:
                await stream.send_all(b"")
                await stream.send_eof()
                await stream.receive_some()  # in TLS 1.3, the other side refuses only after the handshake
        except TlsFailed as error:
            return str(error)
        return ""
    return None
