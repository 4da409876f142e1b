"""Cuts a node off from its peers."""

from __future__ import annotations

import errno
from collections.abc import Sequence

import trio

from replication.runtime.environment import Network, Stream


class IsolatingNetwork:
    """Implements `Network`."""

    def __init__(self, inner: Network) -> None:
        self.is_isolated = False
        self.streams: list[Stream] = []
        self._inner = inner

    async def set_isolated(self, is_isolated: bool) -> None:
        self.is_isolated = is_isolated
        while is_isolated and self.streams:
            await trio.aclose_forcefully(self.streams.pop())

    async def listen(self, host: str, port: int) -> Sequence[trio.abc.Listener[Stream]]:
        return [_Listener(self, listener) for listener in await self._inner.listen(host, port)]

    async def connect(self, host: str, port: int) -> Stream:
        stream = await self._inner.connect(host, port)
        if not await self.admits(stream):
            raise OSError(errno.ENETUNREACH, "a test has isolated this node")
        return stream

    def address_of(self, listener: trio.abc.Listener[Stream]) -> tuple[str, int]:
        assert isinstance(listener, _Listener), "this network has opened it"
        return self._inner.address_of(listener.inner)

    async def admits(self, stream: Stream) -> bool:
        """Track a new connection and return True. While isolated, close it and return False."""
        if self.is_isolated:
            await trio.aclose_forcefully(stream)
            return False
        self.streams.append(stream)
        return True


class _Listener(trio.abc.Listener[Stream]):
    def __init__(self, network: IsolatingNetwork, inner: trio.abc.Listener[Stream]) -> None:
        self.inner = inner
        self._network = network

    async def accept(self) -> Stream:
        while True:
            stream = await self.inner.accept()
            if await self._network.admits(stream):
                return stream

    async def aclose(self) -> None:
        await self.inner.aclose()
