"""RPCs that inspect a partition's messages without consuming them: peek, pending and trace."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

from node.partition.browse import Browser, PendingQuery, TraceQuery
from node.partition.browse_cursor import PeekQuery
from node.partition.mailbox import Submit
from node.records.entries import Command
from node.rpc.base import BaseRpc, LocalReplicas, no_replica_error, post
from plait.wire.frames import decode_plain, encode_plain
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer


class _BrowseRpc(BaseRpc):
    """Base class for browse RPCs, which send one query tuple and return a dict."""

    READ_ONLY: ClassVar[bool] = True
    query: tuple[Any, ...]

    def execute(self, browser: Browser, promise: Promise[dict[str, Any]]) -> None:
        """Run the query. The caller has confirmed that this node leads the partition."""
        raise NotImplementedError

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[dict[str, Any]]) -> None:
        partition = replicas.partition_of(group)
        if partition is None:
            promise.reject(no_replica_error(group))
            return

        def on_result(done: Promise[int]) -> None:
            if done.error is not None:
                promise.reject(done.error)
            else:
                self.execute(partition.browser, promise)

        if not partition.dispatcher.soft:
            partition.read_index().then(on_result)
            return
        flush = Submit([Command.DUE])  # any command flushes the soft leases to the log
        flush.promise.then(lambda _: partition.read_index().then(on_result))
        post(replicas, group, flush, flush.promise)

    def fields(self) -> list[Any]:
        return []

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain(list(self.query))]


@dataclass(frozen=True, slots=True)
class PeekRpc(_BrowseRpc):
    """Read a page of messages without leasing them."""

    KIND: ClassVar[int] = 20
    query: PeekQuery

    def execute(self, browser: Browser, promise: Promise[dict[str, Any]]) -> None:
        browser.peek(self.query, promise)

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> PeekRpc:
        return cls(PeekQuery(*decode_plain(bytes(payload))))


@dataclass(frozen=True, slots=True)
class PendingRpc(_BrowseRpc):
    """List a page of leased, unacknowledged messages."""

    KIND: ClassVar[int] = 21
    query: PendingQuery

    def execute(self, browser: Browser, promise: Promise[dict[str, Any]]) -> None:
        browser.pending(self.query, promise)

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> PendingRpc:
        return cls(PendingQuery(*decode_plain(bytes(payload))))


@dataclass(frozen=True, slots=True)
class TraceRpc(_BrowseRpc):
    """Return the delivery history of one message."""

    KIND: ClassVar[int] = 22
    query: TraceQuery

    def execute(self, browser: Browser, promise: Promise[dict[str, Any]]) -> None:
        browser.trace(self.query, promise)

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> TraceRpc:
        return cls(TraceQuery(*decode_plain(bytes(payload))))
