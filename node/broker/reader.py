"""Reads that change nothing: fetch, offset lookup and queue browsing."""

from __future__ import annotations

from typing import Any, TypeVar

from msgspec import convert

from node.broker.requests import map_result
from node.broker.resolver import NameResolver
from node.broker.results import (
    MessageTrace,
    PeekPage,
    PendingPage,
)
from node.metadata.service import Metadata
from node.partition.browse import Held, Traced
from node.partition.browse_cursor import Sought
from node.partition.fetch import Fetched, Located
from node.routing.rpc_client import Routes
from node.rpc.base import Question
from node.rpc.browse import PeekAt, PendingAt, TraceOf
from node.rpc.partition import FetchFrom, Find
from plait.wire.errors import (
    PlaitError,
)
from replication.runtime.actor import Promise, rejected

T = TypeVar("T")


class Reader:
    """Reads partitions (`Broker.reader`)."""

    def __init__(self, metadata: Metadata, resolver: NameResolver, routes: Routes) -> None:
        self._metadata = metadata
        self._resolver = resolver
        self._routes = routes

    def fetch(
        self, name: str, partition: int, offset: int, max_bytes: int, wait_ms: int, nearest: bool = False
    ) -> Promise[Fetched]:
        """Read committed batches from `offset`, waiting up to `wait_ms` for the first.

        With `nearest`, a local follower serves the read if it has the offset.
        """
        question = FetchFrom(offset, max_bytes, wait_ms)
        if nearest:
            return self._resolver.retry_if_stale(lambda: self._fetch_nearest(name, partition, question))
        return self._resolver.retry_if_stale(lambda: self._ask(name, partition, question, "topic"))

    def partition_count(self, topic_id: int) -> int:
        """Return the number of partitions in this node's catalogue; 0 if it does not have the topic."""
        topic = self._metadata.catalogue.topic_by_id(topic_id)
        return len(topic.groups) if topic is not None else 0

    def locate(self, name: str, partition: int, at: str | int) -> Promise[Located]:
        """Find the offset of "start", "end", or the first record at or after a timestamp in ms."""

        return self._resolver.retry_if_stale(lambda: self._ask(name, partition, Find(at)))

    def peek(self, name: str, partition: int, query: Sought) -> Promise[PeekPage]:
        """Return a page of messages without leasing them."""
        return self._browse(name, partition, PeekAt(query), PeekPage)

    def pending(self, name: str, partition: int, query: Held) -> Promise[PendingPage]:
        """Return a page of leased, unacknowledged ranges."""
        return self._browse(name, partition, PendingAt(query), PendingPage)

    def trace(self, name: str, partition: int, query: Traced) -> Promise[MessageTrace]:
        """Return the state and delivery history of one message."""
        return self._browse(name, partition, TraceOf(query), MessageTrace)

    def _browse(self, name: str, partition: int, request: Question[Any], result_type: type[T]) -> Promise[T]:
        response = self._resolver.retry_if_stale(lambda: self._ask(name, partition, request))
        return map_result(response, lambda fields: convert(fields, result_type))

    def _fetch_nearest(self, name: str, partition: int, question: FetchFrom) -> Promise[Fetched]:
        try:
            group = self._resolver.raft_group(name, partition, "topic")
        except PlaitError as error:
            return rejected(error)
        return self._routes.ask_nearest(group, question)

    def _ask(self, name: str, partition: int, question: Question[T], kind: str = "") -> Promise[T]:
        try:
            group = self._resolver.raft_group(name, partition, kind)
        except PlaitError as error:
            return rejected(error)
        return self._routes.ask(group, question)
