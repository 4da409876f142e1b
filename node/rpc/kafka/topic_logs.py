"""RPCs that read a topic partition at either isolation level, and delete its records.

Rule: TrimRpc deletes no record at or after the requested offset, and none of an open transaction.

`@rpc` takes a request's wire number and its encoding; see base.py.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from node.partition.actor import Partition
from node.partition.reading.fetch import Fetch, Fetched, Locate, Located
from node.partition.reading.timestamp_search import Match
from node.partition.retention.topic_retention import trim_steps
from node.rpc.base import (
    MailboxRpc,
    PartitionRpc,
    rpc,
    submit,
)
from node.rpc.encodings import HEADER
from node.rpc.partition import FetchRpc
from node.state.commands import retention
from plait.wire.errors import OffsetOutOfRange
from replication.peers.channels import Response
from replication.runtime.promise import Promise, resolved


@rpc(150, HEADER, read_only=True, traffic=True)
class IsolatedFetchRpc(MailboxRpc[Fetched]):
    """Like FetchRpc, with an isolation level, and with the high watermark in the response."""

    offset: int
    max_bytes: int
    max_wait_ms: int
    uncommitted: bool

    def message(self, promise: Promise[Fetched]) -> object:
        return Fetch(self.offset, self.max_bytes, self.max_wait_ms, promise=promise, uncommitted=self.uncommitted)

    @classmethod
    def encode_response(cls, result: Fetched) -> Response:
        fields, batches = FetchRpc.encode_response(result)
        return [result.high_watermark, *fields], batches

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> Fetched:
        high_watermark, *fetch_fields = fields
        return replace(FetchRpc.decode_response(fetch_fields, payload), high_watermark=high_watermark)


@rpc(151, HEADER, read_only=True)
class IsolatedLocateRpc(MailboxRpc[Located]):
    """Like FindOffsetRpc, with an isolation level, and with the matching record's timestamp in the response."""

    at: str | int
    uncommitted: bool

    def message(self, promise: Promise[Located]) -> object:
        return Locate(self.at, promise, self.uncommitted)

    def read_now(self, partition: Partition) -> Located | None:
        return partition.fetches.bound(self.at, self.uncommitted)

    @classmethod
    def encode_response(cls, result: Located) -> Response:
        return [result.offset, result.start, result.end, *(result.match or ())], ()

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> Located:
        offset, start, end, *match = fields
        return Located(offset, start, end, Match(*match) if match else None)


@rpc(152, HEADER)
class TrimRpc(PartitionRpc[int]):
    """Advance the start offset by one bounded step towards `before`, and return it."""

    before: int

    def serve(self, partition: Partition, promise: Promise[int]) -> None:
        state = partition.state

        def trim(_: int) -> Promise[Any]:
            if not 0 <= self.before <= state.next_offset:
                cause = f"offset {self.before} is out of range: {partition.name} ends at {state.next_offset}"
                raise OffsetOutOfRange(f"{cause}; nothing was deleted")
            step = next(trim_steps(state, min(self.before, state.last_stable_offset)), None)
            if step is None:
                return resolved(None)
            assert step <= min(self.before, state.last_stable_offset), "a step must not pass its target"
            return submit(partition, retention.trim(step))

        # Raft's ReadIndex comes first, so that `trim` sees everything that is committed.
        trimmed = partition.read_index().and_then(trim)
        new_start = trimmed.map(lambda _: state.start_offset)
        new_start.then(promise.complete_from)  # passes the offset, or any error, to the caller
