"""RPCs that inspect a partition's messages without consuming them: peek, pending and trace."""

from __future__ import annotations

from typing import Any

from node.partition.actor import Partition
from node.partition.browse.browser import Browser, PendingQuery, TraceQuery
from node.partition.browse.cursor import PeekQuery
from node.rpc.base import (
    PartitionRpc,
    rpc,
    submit,
)
from node.rpc.encodings import HEADER
from node.state.commands import lease_expiry
from plait.wire.native.frames import decode_plain, encode_plain
from replication.peers.channels import Response
from replication.runtime.promise import Promise


class _BrowseRpc(PartitionRpc[dict[str, Any]]):
    """Base class for browse RPCs, which send one query tuple and return a dict."""

    query: tuple[Any, ...]

    def execute(self, browser: Browser, promise: Promise[dict[str, Any]]) -> None:
        """Run the query. The caller has confirmed that this node leads the partition."""
        raise NotImplementedError

    def serve(self, partition: Partition, promise: Promise[dict[str, Any]]) -> None:
        def on_result(done: Promise[int]) -> None:
            if done.error is not None:
                promise.reject(done.error)
            else:
                self.execute(partition.browser, promise)

        if partition.dispatcher.soft:  # any command flushes the soft leases to the log
            submit(partition, lease_expiry.due()).then(lambda _: partition.read_index().then(on_result))
        else:
            partition.read_index().then(on_result)

    def encode_request(self) -> Response:
        return [], [encode_plain(list(self.query))]


@rpc(20, HEADER, read_only=True)
class PeekRpc(_BrowseRpc):
    """Read a page of messages without leasing them."""

    query: PeekQuery

    def execute(self, browser: Browser, promise: Promise[dict[str, Any]]) -> None:
        browser.peek(self.query, promise)

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> PeekRpc:
        return cls(PeekQuery(*decode_plain(bytes(payload))))


@rpc(21, HEADER, read_only=True)
class PendingRpc(_BrowseRpc):
    """List a page of leased, unacknowledged messages."""

    query: PendingQuery

    def execute(self, browser: Browser, promise: Promise[dict[str, Any]]) -> None:
        browser.pending(self.query, promise)

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> PendingRpc:
        return cls(PendingQuery(*decode_plain(bytes(payload))))


@rpc(22, HEADER, read_only=True)
class TraceRpc(_BrowseRpc):
    """Return the delivery history of one message."""

    query: TraceQuery

    def execute(self, browser: Browser, promise: Promise[dict[str, Any]]) -> None:
        browser.trace(self.query, promise)

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> TraceRpc:
        return cls(TraceQuery(*decode_plain(bytes(payload))))
