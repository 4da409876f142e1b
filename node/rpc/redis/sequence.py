"""Serves the pipelines of 0.5.0's nodes during a rolling upgrade. Later versions send a `RunRpc` instead."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Self

import cbor2
from msgspec.structs import astuple

from node.partition.actor import Partition
from node.raft_groups.transient_errors import is_transient
from node.rpc.base import DECLARED, rpc
from node.rpc.encodings import CBOR
from node.rpc.redis.streams import StreamRpc
from plait.wire.errors import PlaitError, from_wire
from replication.peers.channels import Response

Outcomes = list[Any]
"""The result or PlaitError of each request that has run."""


@rpc(424, CBOR, traffic=True)
class SequenceRpc(StreamRpc[Outcomes]):
    """Runs only the first request. The sender then sends the others again."""

    requests: Sequence[StreamRpc[Any]]

    async def run(self, partition: Partition) -> Outcomes:
        try:
            return [await self.requests[0].run(partition)]
        except PlaitError as error:
            if is_transient(error):
                raise
            return [error]

    def encode_request(self) -> Response:
        return [], [cbor2.dumps([[request.KIND, *astuple(request)] for request in self.requests])]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        requests = []
        for kind, *values in cbor2.loads(bytes(payload)):
            request_class: Any = DECLARED[kind]
            requests.append(request_class(*values))
        return cls(requests)

    @classmethod
    def encode_response(cls, result: Outcomes) -> Response:
        return [], [cbor2.dumps(list(map(_encode_outcome, result)))]

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> Outcomes:
        return [from_wire(*error) if error else value for value, error in cbor2.loads(bytes(payload))]


@rpc(425, CBOR, idempotent=False, traffic=True)
class UnrepeatableSequenceRpc(SequenceRpc):
    """A sequence with a request that must not be sent again after a lost response."""


def _encode_outcome(outcome: object) -> tuple[object, object]:
    """Return (result, error), of which one is None."""
    if isinstance(outcome, PlaitError):
        return None, (outcome.code, outcome.message, outcome.details)
    return outcome, None
