"""Reads that change nothing: fetch, offset lookup and queue browsing."""

from __future__ import annotations

from typing import Any, TypeVar

from msgspec import convert

from node.broker.results import MessageTrace, PeekPage, PendingPage
from node.broker.service import BrokerService
from node.partition.browse.browser import PendingQuery, TraceQuery
from node.partition.browse.cursor import PeekQuery
from node.partition.reading.fetch import Fetched, Located
from node.rpc.base import Rpc
from node.rpc.browse import PeekRpc, PendingRpc, TraceRpc
from node.rpc.partition import CountUnreadRpc, FetchRpc, FindOffsetRpc
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise, rejected

T = TypeVar("T")


class Reader(BrokerService):
    """Fetches and browses messages without consuming them (`Broker.reader`)."""

    def fetch(
        self, name: str, partition: int, offset: int, max_bytes: int, wait_ms: int, nearest: bool = False
    ) -> Promise[Fetched]:
        """Read committed batches from `offset`, waiting up to `wait_ms` for the first.

        With `nearest`, a local follower serves the read if it has the offset, unless `follower_reads` is off.
        """
        request = FetchRpc(offset, max_bytes, wait_ms)
        if nearest and self._catalogue.settings.follower_reads:
            return self._resolver.retry_if_stale(lambda: self._fetch_nearest(name, partition, request))
        return self._resolver.retry_if_stale(lambda: self._call(name, partition, request, "topic"))

    def partition_count(self, topic_id: int) -> int:
        """Return the number of partitions in this node's catalogue; 0 if it does not have the topic."""
        topic = self._catalogue.topic_by_id(topic_id)
        return len(topic.groups) if topic is not None else 0

    def locate(self, name: str, partition: int, at: str | int) -> Promise[Located]:
        """Find the offset of "start", "end", a pending start, or the first record from a timestamp in ms on."""
        return self._resolver.retry_if_stale(lambda: self._call(name, partition, FindOffsetRpc(at)))

    def lag(self, name: str, partition: int, offset: int) -> Promise[int]:
        """Count a topic's records from `offset` on. From level 11, that leaves out those that readers skip."""
        if self._catalogue.features < CountUnreadRpc.SINCE:
            return self.locate(name, partition, "end").map(lambda at: max(0, at.end - max(offset, at.start)))
        request = CountUnreadRpc([offset])
        counts = self._resolver.retry_if_stale(lambda: self._call(name, partition, request, "topic"))
        return counts.map(lambda lags: lags[0])

    def peek(self, name: str, partition: int, query: PeekQuery) -> Promise[PeekPage]:
        """Return a page of messages without leasing them."""
        return self._browse(name, partition, PeekRpc(query), PeekPage)

    def pending(self, name: str, partition: int, query: PendingQuery) -> Promise[PendingPage]:
        """Return a page of the offset ranges that are delivered but not yet acknowledged."""
        return self._browse(name, partition, PendingRpc(query), PendingPage)

    def trace(self, name: str, partition: int, query: TraceQuery) -> Promise[MessageTrace]:
        """Return the state and delivery history of one message."""
        return self._browse(name, partition, TraceRpc(query), MessageTrace)

    def _browse(self, name: str, partition: int, request: Rpc[Any], result_type: type[T]) -> Promise[T]:
        response = self._resolver.retry_if_stale(lambda: self._call(name, partition, request))
        return response.map(lambda fields: convert(fields, result_type))

    def _fetch_nearest(self, name: str, partition: int, request: FetchRpc) -> Promise[Fetched]:
        try:
            group = self._resolver.raft_group(name, partition, "topic")
        except PlaitError as error:
            return rejected(error)
        return self._rpc.call_nearest(group, request)

    def _call(self, name: str, partition: int, request: Rpc[T], kind: str = "") -> Promise[T]:
        try:
            group = self._resolver.raft_group(name, partition, kind)
        except PlaitError as error:
            return rejected(error)
        return self._rpc.call(group, request)
