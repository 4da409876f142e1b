"""The client's network, randomness and wall clock, which simulations can replace."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random
from typing import Protocol

import anyio

from plait.client.network.sockets import AsyncioStream, TrioStream
from plait.client.runtime.event_loop import on_asyncio


class Stream(Protocol):
    """The subset of anyio's ByteStream that the client uses."""

    async def receive(self, max_bytes: int = ...) -> bytes:
        """Read at least one byte. Raises anyio's EndOfStream, BrokenResourceError or ClosedResourceError."""

    async def send(self, item: bytes, /) -> None:
        """Write all of `item`. Raises anyio's BrokenResourceError or ClosedResourceError."""

    async def aclose(self) -> None: ...


async def connect_tcp(host: str, port: int) -> Stream:
    """Open a TCP connection with Nagle's algorithm disabled. Raises OSError."""
    if not on_asyncio():
        return TrioStream(await anyio.connect_tcp(host, port))
    if isinstance(asyncio.get_running_loop(), asyncio.BaseEventLoop):
        return await AsyncioStream.connect(host, port)
    return await anyio.connect_tcp(host, port)  # uvloop cannot try a host's addresses in parallel


def wall_ms() -> int:
    """Return the Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


@dataclass(frozen=True, slots=True)
class ClientEnvironment:
    """The client's network, random generator and wall clock. Timeouts use the event loop's clock instead."""

    connect: Callable[[str, int], Awaitable[Stream]] = connect_tcp
    random: Random = field(default_factory=random.Random)
    wall_ms: Callable[[], int] = wall_ms
