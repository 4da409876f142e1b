"""What test_client.py shares with other tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from random import Random

import plait
from plait.client.network.environment import ClientEnvironment
from plait.wire.native.declaration import Request
from tests.unit.plait.client.peer import Peer, Verdict


def connect(peer: Peer, deadline_s: float = 30.0) -> plait.connect:
    return plait.connect(
        deadline_s=deadline_s, environment=ClientEnvironment(peer.connect, Random(1), lambda: 1_700_000_000_000)
    )


def first_of(kind: type[Request], verdict: Verdict) -> Callable[[Request], Verdict]:
    """A script with which the first request of a kind meets its fate."""
    fates: Iterator[Verdict] = iter([verdict])
    return lambda request: next(fates, "carry out") if isinstance(request, kind) else "carry out"
