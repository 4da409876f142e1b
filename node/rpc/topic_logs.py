"""RPCs that read a topic partition at either isolation level, and delete its records. Since feature level 6."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, ClassVar

from node.partition.fetch import Fetch, Fetched, Locate, Located
from node.partition.mailbox import Submit
from node.partition.retention import trim_steps
from node.partition.timestamp_search import Match
from node.records.entries import Command
from node.rpc.base import BaseRpc, LocalReplicas, no_replica_error, post
from node.rpc.partition import FetchRpc
from plait.wire.errors import OffsetOutOfRange
from replication.peers.channels import Response
from replication.runtime.actor import Promise


@dataclass(frozen=True, slots=True)
class IsolatedFetchRpc(BaseRpc):
    """Like FetchRpc, with an isolation level, and with the high watermark in the response."""

    KIND: ClassVar[int] = 150
    READ_ONLY: ClassVar[bool] = True
    offset: int
    max_bytes: int
    max_wait_ms: int
    uncommitted: bool

    @property
    def wait_ms(self) -> int:
        return self.max_wait_ms

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[Fetched]) -> None:
        fetch = Fetch(self.offset, self.max_bytes, self.max_wait_ms, promise=promise, uncommitted=self.uncommitted)
        post(replicas, group, fetch, promise)

    @staticmethod
    def encode_response(result: Fetched) -> Response:
        fields, batches = FetchRpc.encode_response(result)
        return [result.high_watermark, *fields], batches

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> Fetched:
        return replace(FetchRpc.decode_response(fields[1:], payload), high_watermark=fields[0])


@dataclass(frozen=True, slots=True)
class IsolatedLocateRpc(BaseRpc):
    """Like FindOffsetRpc, with an isolation level, and with the matching record's timestamp in the response."""

    KIND: ClassVar[int] = 151
    READ_ONLY: ClassVar[bool] = True
    at: str | int
    uncommitted: bool

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[Located]) -> None:
        post(replicas, group, Locate(self.at, promise, self.uncommitted), promise)

    @staticmethod
    def encode_response(result: Located) -> Response:
        return [result.offset, result.start, result.end, *(result.match or ())], ()

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> Located:
        offset, start, end, *match = fields
        return Located(offset, start, end, Match(*match) if match else None)


@dataclass(frozen=True, slots=True)
class TrimRpc(BaseRpc):
    """Advance the start offset by one bounded step towards `before`, and return it."""

    KIND: ClassVar[int] = 152
    before: int

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[int]) -> None:
        partition = replicas.partition_of(group)
        if partition is None:
            promise.reject(no_replica_error(group))
            return
        state = partition.state

        def respond(done: Promise[Any]) -> None:
            if done.error is not None:
                promise.reject(done.error)
            else:
                promise.resolve(state.start_offset)

        def trim(confirmed: Promise[int]) -> None:
            step = next(trim_steps(state, min(self.before, state.last_stable_offset)), None)
            if confirmed.error is None and not 0 <= self.before <= state.next_offset:
                cause = f"offset {self.before} is out of range: {partition.name} ends at {state.next_offset}"
                promise.reject(OffsetOutOfRange(f"{cause}; nothing was deleted"))
            elif confirmed.error is not None or step is None:
                respond(confirmed)
            else:
                request = Submit([Command.TRIM, step])
                request.promise.then(respond)
                post(replicas, group, request, request.promise)

        partition.read_index().then(trim)
