"""DescribeQuorum, which describes the catalogue's Raft group as Kafka's metadata partition.

Log indexes start at 1, so the index of the last entry is Kafka's end offset. Followers do not fetch, and the
leader does not record when one was last up to date, so those times are reported as unknown.
"""

from __future__ import annotations

from gateways.kafka.admin_requests import AdminRequest
from gateways.kafka.errors import Code
from gateways.kafka.schemas.quorum import DESCRIBE_QUORUM
from gateways.kafka.session import Handlers, Request, Response
from gateways.kafka.topics import METADATA_TOPIC
from plait.wire.addresses import split_address

UNKNOWN = -1


async def describe_quorum(request: Request) -> Response:
    topology = request.broker.topology
    quorum = await AdminRequest(request).call(topology.quorum)
    asked = {each.topic_name: [one.partition_index for one in each.partitions] for each in request.body.topics}
    if asked != {METADATA_TOPIC: [0]}:
        unknown = {"error_code": Code.UNKNOWN_TOPIC_OR_PARTITION, "error_message": f"ask for {METADATA_TOPIC}-0"}
        return {
            "topics": [
                {"topic_name": name, "partitions": [{"partition_index": each} | unknown for each in numbers]}
                for name, numbers in asked.items()
            ]
        }
    partition: Response = {
        "leader_id": quorum.leader,
        "leader_epoch": quorum.term,
        "high_watermark": quorum.commit_index,
        "current_voters": [],
        "observers": [],
    }
    now_ms, peers, nodes = request.session.env.clock.wall_ms(), topology.peer_addresses(), []
    for member in sorted(quorum.members, key=lambda each: each.node_id):
        partition["current_voters" if member.votes else "observers"].append(
            {
                "replica_id": member.node_id,
                "log_end_offset": member.last_index or UNKNOWN,
                "last_caught_up_timestamp": now_ms if member.is_current else UNKNOWN,
            }
        )
        if member.votes and (address := peers.get(member.node_id)):
            host, port = split_address(address)
            nodes.append({"node_id": member.node_id, "listeners": [{"name": "PEER", "host": host, "port": port}]})
    return {"topics": [{"topic_name": METADATA_TOPIC, "partitions": [partition]}], "nodes": nodes}


HANDLERS: Handlers = {DESCRIBE_QUORUM: describe_quorum}
