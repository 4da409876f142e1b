"""RPCs for the commands of a Redis pipeline or transaction."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Self

import cbor2

from cluster.model.features import LEVEL_11
from node.partition.actor import Partition
from node.partition.publish import PUBLISH_WAIT_MS
from node.partition.stream_runs import RunReply
from node.records.redis.stream_ids import Append
from node.rpc.base import LocalReplicas, PartitionRpc, Rpc, no_replica_error, rpc
from node.rpc.encodings import CBOR
from replication.runtime.promise import Promise


@rpc(465, CBOR, since=LEVEL_11, wait_ms=PUBLISH_WAIT_MS, traffic=True)
class RunRpc(PartitionRpc[RunReply]):
    """Apply encoded steps to a stream as one log entry. The request id makes a retry safe."""

    IS_FENCED = True

    request: Sequence[int]
    steps: Sequence[Sequence[Any]]
    appends: Sequence[Append]

    def serve(self, partition: Partition, promise: Promise[RunReply]) -> None:
        partition.stream_runs.run(self.request, self.steps, self.appends).then(promise.complete_from)

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        request, steps, rows = cbor2.loads(bytes(payload))
        return cls(request, steps, [Append(*row) for row in rows])

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> RunReply:
        return RunReply(*cbor2.loads(bytes(payload)))


@rpc(466, since=LEVEL_11, read_only=True)
class CheckWritableRpc(Rpc[None]):
    """Fail as a write that adds data to the stream or the strings would fail now, unless it would only wait."""

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[None]) -> None:
        if (strings := replicas.strings(group)) is not None:
            promise.complete(strings.write_refusal())
        elif (partition := replicas.partition_of(group)) is not None:
            is_leader = partition.failure is None
            promise.complete(partition.publishes.lasting_refusal() if is_leader else partition.refusal())
        else:
            promise.reject(no_replica_error())
