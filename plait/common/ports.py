"""Keeps the port of a server that a test starts and restarts."""

from __future__ import annotations

import socket
import sys
import weakref


def reserve_port(port: int = 0) -> socket.socket:
    """Bind a port on loopback, so that the kernel gives it to no socket that asks for a free one.

    The socket never listens. With SO_REUSEADDR, Linux then still lets a server listen there.
    """
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", port))
    return reservation


def reserved_port(owner: object) -> int:
    """Return a free port, which stays reserved while `owner` exists, also when its server is down."""
    reservation = reserve_port()
    port: int = reservation.getsockname()[1]
    release = weakref.finalize(owner, reservation.close)
    if sys.platform != "linux":  # elsewhere, a server cannot listen on a reserved port
        release()
    return port
