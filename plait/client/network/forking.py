"""Keeps a forked child away from the parent's sockets.

While a child holds a copy of a socket, the broker cannot see the parent die, and its leases stay taken.
"""

from __future__ import annotations

import os
import socket

from anyio.abc import SocketAttribute, SocketStream

from plait.client.network.environment import Stream
from plait.client.network.sockets import AsyncioStream, TrioStream
from plait.client.network.tls import TlsStream

_sockets: dict[Stream, socket.socket] = {}


def track(stream: Stream) -> None:
    """Release the stream's socket in any child that is forked before `untrack`."""
    tcp = stream.inner if isinstance(stream, TlsStream) else stream
    if isinstance(tcp, AsyncioStream | TrioStream):
        _sockets[stream] = tcp.raw_socket
    elif isinstance(tcp, SocketStream):
        _sockets[stream] = tcp.extra(SocketAttribute.raw_socket)


def untrack(stream: Stream) -> None:
    _sockets.pop(stream, None)


def _release_in_child() -> None:
    # The inherited socket objects still own their descriptor numbers, so replace the files and do not close them.
    for descriptor in [each.fileno() for each in _sockets.values() if each.fileno() >= 0]:
        with open(os.devnull, "rb") as null:
            os.dup2(null.fileno(), descriptor, inheritable=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_release_in_child)
