"""AlterPartitionReassignments and ListPartitionReassignments. Neither sees the moves that Plait plans itself."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any

from gateways.kafka.admin_requests import AdminRequest
from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.schemas.reassignments import ALTER_PARTITION_REASSIGNMENTS, LIST_PARTITION_REASSIGNMENTS
from gateways.kafka.session import Handlers, Request, Response
from gateways.kafka.topics import Topics, check_partition
from plait.wire.errors import BadRequest


async def alter_partition_reassignments(request: Request) -> Response:
    body = request.body
    topology = request.broker.topology
    admin = AdminRequest(request, body.timeout_ms)
    may_resize = body.allow_replication_factor_change

    async def alter(item: tuple[str, Any]) -> None:
        topology.check_may_move()
        name, partition = item
        topic = request.session.state(Topics).find(name, "move")
        number = partition.partition_index
        nodes = partition.replicas  # None cancels the reassignment
        check_partition(topic, number)
        if nodes is None and topology.move(topic, number) is None:
            raise KafkaError(Code.NO_REASSIGNMENT_IN_PROGRESS, f"{topic.name}-{number} is not being reassigned")
        if nodes and not may_resize:
            factor = topology.replication_factor(topic, number)
            if len(nodes) != factor:
                reason = f"this changes the replication factor from {factor} to {len(nodes)}"
                raise KafkaError(Code.INVALID_REPLICATION_FACTOR, reason)
        try:
            await admin.call(lambda: topology.request_move(topic, number, nodes))
        except BadRequest as error:
            code = Code.NO_REASSIGNMENT_IN_PROGRESS if nodes is None else Code.INVALID_REPLICA_ASSIGNMENT
            raise KafkaError(code, request.message(error)) from None

    items = [(topic.name, partition) for topic in body.topics for partition in topic.partitions]
    by_topic: dict[str, list[Response]] = {}
    for result in await admin.each(items, _identify, alter):
        by_topic.setdefault(result.pop("name"), []).append(result)
    # If the user may not alter the cluster, `alter` has refused each partition above. The response then gets a
    # top-level error too. For any other user, `error_fields` is empty.
    error_fields = request.refusal("alter")
    return error_fields | {
        "allow_replication_factor_change": may_resize,
        "responses": [{"name": name, "partitions": results} for name, results in by_topic.items()],
    }


def _identify(item: tuple[str, Any]) -> dict[str, Hashable]:
    name, partition = item
    return {"name": name, "partition_index": partition.partition_index}


async def list_partition_reassignments(request: Request) -> Response:
    """Any user may list the moves of the topics that it sees, because `kafka-topics --describe` does."""
    body = request.body
    topology = request.broker.topology
    topology.check_cluster("describe", by_default=True)
    await AdminRequest(request, body.timeout_ms).call(topology.refresh)
    wanted = {(topic.name, number) for topic in body.topics or () for number in topic.partition_indexes}
    by_topic: dict[str, list[Response]] = {}
    async for topic, number in request.pacer.each(topology.moving()):
        if body.topics is not None and (topic.name, number) not in wanted:
            continue
        current_move = topology.move(topic, number)
        if current_move:
            before, after = current_move
            adding = [node for node in after if node not in before]
            removing = [node for node in before if node not in after]
            if adding or removing:
                by_topic.setdefault(topic.name, []).append(
                    {
                        "partition_index": number,
                        "replicas": after + removing,
                        "adding_replicas": adding,
                        "removing_replicas": removing,
                    }
                )
    return {"topics": [{"name": name, "partitions": moves} for name, moves in by_topic.items()]}


HANDLERS: Handlers = {
    ALTER_PARTITION_REASSIGNMENTS: alter_partition_reassignments,
    LIST_PARTITION_REASSIGNMENTS: list_partition_reassignments,
}
