"""Leader hints (KIP-951), with which a client retries at a partition's leader without asking for metadata."""

from __future__ import annotations

from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.session import Request, Response
from gateways.kafka.topics import NO_NODE, Topics
from plait.wire.errors import PlaitError

HINTED = (Code.NOT_LEADER_OR_FOLLOWER, Code.FENCED_LEADER_EPOCH)


def add_hint(request: Request, response: Response, key: str | bytes, partition: int, result: Response) -> None:
    """Put the leader in a partition's `result`, whose error is one of HINTED, and its address in `response`."""
    topics, topology = request.session.state(Topics), request.broker.topology
    try:
        topic = topics.find(key)
    except (KafkaError, PlaitError):
        return
    node_id, epoch = topics.leader(topic, partition) if 0 <= partition < topic.partitions else (NO_NODE, 0)
    if node_id == NO_NODE or (node_id == topology.node_id and result["error_code"] != Code.FENCED_LEADER_EPOCH):
        return  # a hint would make the client skip its backoff
    endpoints = response.setdefault("node_endpoints", [])
    if all(each["node_id"] != node_id for each in endpoints):
        endpoints += [
            {"node_id": node_id, "host": each.host, "port": each.port, "rack": each.rack or None}
            for each in topology.endpoints(request.session.options.listener)
            if each.node_id == node_id
        ]
    result["current_leader"] = {"leader_id": node_id, "leader_epoch": epoch}
