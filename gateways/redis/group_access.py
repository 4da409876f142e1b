"""Finds the consumer group that a command names."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from gateways.redis.errors import RedisError, text
from gateways.redis.keys import Keys
from gateways.redis.session import Request
from node.broker import TopicView
from node.broker.redis.stream_groups import GroupMissing, StreamGroupHandle

T = TypeVar("T")


class NoGroup(RedisError):
    """The key or its group does not exist."""


class GroupAccess:
    stream: TopicView
    """The one that `run` has last used."""

    def __init__(
        self,
        request: Request,
        key: bytes,
        name: bytes,
        no_key: str = "",
        no_group: str = "",
        no_key_code: str = "NOGROUP",
        option: str = "",
    ) -> None:
        """`no_key` and `no_group` replace the usual error text, and `option` ends it."""
        self.key = key
        self._request = request
        self._name = name
        self._no_key = no_key
        self._no_group = no_group
        self._no_key_code = no_key_code
        self._option = option

    def _missing_key(self) -> str:
        return self._no_key or missing_text(self.key, self._name) + self._option

    async def run(self, operation: Callable[[StreamGroupHandle], Awaitable[T]], create: bool = False) -> T:
        """Raises NoGroup. With `create`, a missing stream is created."""

        async def on_stream(topic: TopicView) -> tuple[T]:
            self.stream = topic
            return (await operation(self._request.broker.stream_groups.open(topic.name, self._name)),)

        try:
            result = await Keys(self._request.session).run(self.key, on_stream, create=create)
        except GroupMissing:
            raise NoGroup(self._no_group or self._missing_key(), "NOGROUP") from None
        if result is None:
            raise NoGroup(self._missing_key(), self._no_key_code)
        return result[0]

    async def require(self) -> None:
        await self.run(StreamGroupHandle.summary)

    def parsing(self) -> _Parsing:
        """Report a missing group in preference to a bad argument, as Redis does."""
        return _Parsing(self)


class _Parsing:
    """`asynccontextmanager` costs several times as much."""

    def __init__(self, access: GroupAccess) -> None:
        self._access = access

    async def __aenter__(self) -> None:
        pass

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        if isinstance(error, RedisError):
            await self._access.require()


def missing_text(key: bytes, group: bytes) -> str:
    return f"No such key '{text(key)}' or consumer group '{text(group)}'"
