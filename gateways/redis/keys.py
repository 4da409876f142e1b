"""Resolves a client's keys to names and streams. A stream is a topic with one partition."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, TypeVar

from cluster.model.rules import CREATED_BY_REDIS
from gateways.redis.errors import WRONG_TYPE, RedisError
from gateways.redis.session import Session
from node.broker import KeyState, TopicView
from node.broker.redis.streams import Glance
from node.broker.redis.strings import Operation
from plait.wire.errors import NotFound
from plait.wire.mapping.redis_keys import name_of

T = TypeVar("T")
STREAM_SETTINGS = {"partitions": 1, "retention_ms": None, "attributes": {CREATED_BY_REDIS: True}}


class Seen(NamedTuple):
    stream: TopicView
    glance: Glance


class Keys:
    """One connection's view of the keys in its selected database. Methods raise PermissionDenied."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def name(self, key: bytes) -> str:
        return name_of(self._session.database, key)

    def names(self, keys: Sequence[bytes]) -> list[str]:
        return [name_of(self._session.database, key) for key in keys]

    def peek(self, key: bytes) -> KeyState | None:
        """Look up a key's topic or queue on this node, which may be behind unless `refresh` came first."""
        return self._session.broker.keys.peek(self.name(key))

    async def refresh(self) -> None:
        """Bring this node's copy of the cluster's metadata up to date."""
        await self._session.broker.keys.refresh()

    def cached(self, key: bytes) -> TopicView | None:
        """Return the key's stream if this node knows one."""
        state = self._peek_stream(key)
        return None if state is None else self._use_stream(key, state)

    def has_stream(self, key: bytes) -> bool:
        """Return whether `cached` would find a stream."""
        return self._peek_stream(key) is not None

    def is_known_missing(self, key: bytes) -> bool:
        """Return whether the transaction that is starting has found the key missing, and must keep that view."""
        batch = self._session.broker.stream_calls.batch
        return batch is not None and self.name(key) in batch.missing

    def _peek_stream(self, key: bytes) -> KeyState | None:
        """Like `peek`, but find only a stream that has not expired."""
        state = self._session.broker.keys.peek(self.name(key))
        if state is None or state.is_expired or type_of(state) != "stream":
            return None
        return state

    async def find(self, key: bytes) -> TopicView | None:
        """Return the key's stream, or None if the key is missing. Raises RedisError for another type."""
        if self._session.broker.stream_calls.batch is not None and self.is_known_missing(key):
            return None
        stream = self.cached(key)
        if stream is not None:
            return stream
        await self.refresh()
        if self.peek(key) is None:  # no topic or queue has the name, so ask the store of Redis strings
            outcomes = await self._session.broker.keys.run([Operation("stat", [self.name(key)])])
            if outcomes.items[0].matched:  # the key holds a string
                raise RedisError(WRONG_TYPE, "WRONGTYPE")
        state = self.peek(key)  # again, because the key may have been created during the wait
        if state is None:
            return None
        if type_of(state) != "stream":
            raise wrong_type(state)
        return self._use_stream(key, state)

    def _use_stream(self, key: bytes, state: KeyState) -> TopicView:
        topic = state.topic
        self._session.used_groups.add(topic.groups[0])
        return TopicView(
            self.name(key), topic.topic_id, topic.kind, topic.settings, topic.groups, topic.created_ms
        )

    async def create(self, key: bytes) -> TopicView:
        """Like `find`, but creates a missing stream."""
        while True:
            stream = await self.find(key)
            if stream is not None:
                return stream
            await self._session.broker.keys.create_topic(self.name(key), STREAM_SETTINGS).wait()

    async def run(
        self, key: bytes, operation: Callable[[TopicView], Awaitable[T]], create: bool = False
    ) -> T | None:
        """Run an operation on the key's stream. Return None if there is no stream.

        If the stream is deleted meanwhile, look the key up again and retry.
        """
        while True:
            stream = await self.create(key) if create else await self.find(key)
            if stream is None:
                return None
            try:
                return await operation(stream)
            except NotFound:
                await self.refresh()
                current = self.cached(key)
                if current is not None and current.topic_id == stream.topic_id:  # something else is missing
                    raise

    async def created(self, key: bytes) -> None:
        """Wait until the key is a stream."""
        while not self.has_stream(key):
            await self._session.broker.keys.wait_for_change(self.name(key))

    async def glance(
        self, keys: Sequence[bytes], group: bytes | None = None, consumer: bytes = b""
    ) -> list[Seen | None]:
        """Learn at once which streams have nothing to read. None means that a key must be read."""
        broker = self._session.broker
        if broker.stream_calls.batch is not None:  # the read must follow the batch's earlier commands
            return [None] * len(keys)
        streams = list(map(self.cached, keys))
        glances = iter(await broker.streams.glance(list(filter(None, streams)), group, consumer))
        return [Seen(stream, glance) if stream and (glance := next(glances)) else None for stream in streams]


def type_of(state: KeyState | None) -> str:
    """Return the reply to TYPE: "stream" for a topic with one partition (Raft group), and otherwise "none"."""
    if state is None:
        return "none"
    return "stream" if state.topic.kind == "topic" and len(state.topic.groups) == 1 else "none"


def is_created_by_redis(state: KeyState) -> bool:
    return state.topic.settings.rules.by_redis


def wrong_type(state: KeyState) -> RedisError:
    if type_of(state) == "stream":
        return RedisError(WRONG_TYPE, "WRONGTYPE")
    description = (
        "a queue" if state.topic.kind == "queue" else f"a topic with {len(state.topic.groups)} partitions"
    )
    return RedisError(
        f"{WRONG_TYPE}: the name belongs to {description}, and only a topic with one partition is a stream",
        "WRONGTYPE",
    )
