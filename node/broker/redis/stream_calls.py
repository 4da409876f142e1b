"""Sends one connection's requests to streams, or puts them in its open batch."""

from __future__ import annotations

from typing import TypeVar

from node.broker.redis.batch import Batch
from node.broker.redis.streams import Streams
from node.rpc.base import Rpc
from replication.runtime.promise import Promise

T = TypeVar("T")


class StreamCalls:
    """`BrokerSession.stream_calls`. It checks no rights."""

    def __init__(self, streams: Streams) -> None:
        self._streams = streams
        self.batch: Batch | None = None
        """Set while a command of a batch starts, until it first waits."""

    def call(self, name: str, request: Rpc[T]) -> Promise[T]:
        if self.batch is None:
            return self._streams.call(name, request)
        return self.batch.add_request(name, request)
