"""One request of each API that Kafka authorizes. The topic, group and transactional id have the same name."""

from __future__ import annotations

from typing import NamedTuple

from gateways.kafka.configs import BROKER, BROKER_LOGGER, GROUP, TOPIC
from plait.wire.batch.builder import encode_batch


class Probe(NamedTuple):
    api: str
    version: int
    body: dict
    by_grant: tuple[str, ...]
    """The operations that Plait may also allow through another right, unless an ACL decides them."""


def probe(api, version, /, *by_grant, **body):
    return Probe(api, version, body, by_grant)


def all_probes(name, topic_id):
    return [
        *_lists(),
        *_topic_by_id(topic_id),
        *_topic(name),
        *_group(name, topic_id),
        *_transaction(name),
        *_cluster(name),
    ]


def _lists():
    yield probe("Metadata", 12, "topic describe", topics=None)
    yield probe("ListGroups", 5, "group describe")


def _records():
    return [{"index": 0, "records": encode_batch([b"x"], timestamp_ms=1)}]


def _topic_by_id(topic_id):
    topic = {"topic_id": topic_id}
    yield probe("Metadata", 12, "topic describe", topics=[topic | {"name": None}])
    yield probe("Produce", 13, acks=1, timeout_ms=9_000, topic_data=[topic | {"partition_data": _records()}])
    yield probe("Fetch", 16, topics=[topic | {"partitions": [{}]}])


def _topic(name):
    seen, named = "topic describe", [{"name": name}]
    rows, config = [{"name": name, "partitions": [{}]}], [{"resource_type": TOPIC, "resource_name": name}]
    yield probe("Metadata", 12, seen, topics=named)
    yield probe("DescribeTopicPartitions", 0, seen, "topic describe_configs", topics=named)
    yield probe("ListOffsets", 7, seen, replica_id=-1, topics=rows)
    yield probe("OffsetForLeaderEpoch", 4, seen, topics=[{"topic": name, "partitions": [{}]}])
    yield probe("DescribeConfigs", 4, "topic describe_configs", resources=config)
    yield probe("AlterConfigs", 2, resources=config, validate_only=True)
    for each in (name, f"{name}-missing"):
        changed = {
            "resource_type": TOPIC,
            "resource_name": each,
            "configs": [{"name": "retention.ms", "value": "-1"}],
        }
        yield probe("IncrementalAlterConfigs", 1, resources=[changed])
        yield probe(
            "Produce", 9, acks=1, timeout_ms=9_000, topic_data=[{"name": each, "partition_data": _records()}]
        )
        yield probe("Fetch", 12, topics=[{"topic": each, "partitions": [{}]}])
        yield probe("DeleteRecords", 2, topics=[{"name": each, "partitions": [{}]}], timeout_ms=9_000)
        yield probe("DescribeProducers", 0, topics=[{"name": each, "partition_indexes": [0]}])
        dry = {"validate_only": True, "timeout_ms": 9_000}
        yield probe(
            "CreateTopics", 4, topics=[{"name": each, "num_partitions": 1, "replication_factor": 1}], **dry
        )
        yield probe("CreatePartitions", 3, topics=[{"name": each, "count": 2, "assignments": None}], **dry)


def _group(name, topic_id):
    read, seen, delete, group = "group read", "group describe", "group delete", {"group_id": name}
    rows, config = [{"name": name, "partitions": [{}]}], [{"resource_type": GROUP, "resource_name": name}]
    wanted, member = [{"name": name, "partition_indexes": [0]}], {"group_id": name, "member_id": "A" * 22}
    yield probe("FindCoordinator", 4, seen, coordinator_keys=[name])
    yield probe("DescribeGroups", 5, seen, groups=[name], include_authorized_operations=True)
    for api, version in (("ConsumerGroupDescribe", 1), ("ShareGroupDescribe", 1), ("StreamsGroupDescribe", 0)):
        yield probe(api, version, seen, group_ids=[name])
    yield probe("OffsetFetch", 1, seen, "topic describe", **group, topics=wanted)
    for topics in (wanted, None):
        yield probe("OffsetFetch", 8, seen, "topic describe", groups=[group | {"topics": topics}])
    yield probe("OffsetCommit", 9, read, **group, topics=rows)
    yield probe("OffsetCommit", 10, read, **group, topics=[{"topic_id": topic_id, "partitions": [{}]}])
    yield probe(
        "JoinGroup", 9, read, **member, session_timeout_ms=9_000, protocol_type="x", protocols=[{"name": "x"}]
    )
    yield probe("SyncGroup", 4, read, **member)
    yield probe("Heartbeat", 4, read, **member)
    yield probe("LeaveGroup", 5, read, **group, members=[{"member_id": "m"}])
    for api, epoch in (("ConsumerGroupHeartbeat", 7), ("ShareGroupHeartbeat", -1)):
        yield probe(api, 1, read, "topic describe", **member, member_epoch=epoch, subscribed_topic_names=[name])
    for api in ("ShareFetch", "ShareAcknowledge"):
        yield probe(api, 1, read, **member, share_session_epoch=7)
    shared = [{"topic_name": name, "partitions": [0]}]
    yield probe("DescribeShareGroupOffsets", 0, seen, "topic describe", groups=[group | {"topics": shared}])
    yield probe("AlterShareGroupOffsets", 0, read, **group)
    yield probe("DeleteShareGroupOffsets", 0, delete, **group)
    yield probe("DescribeConfigs", 4, "group describe_configs", resources=config)
    yield probe("IncrementalAlterConfigs", 1, "group alter_configs", resources=config, validate_only=True)
    yield probe("OffsetDelete", 0, delete, **group, topics=rows)
    yield probe("DeleteGroups", 2, delete, groups_names=[name])


def _transaction(name):
    write, seen, key = "transactional_id write", "transactional_id describe", {"transactional_id": name}
    yield probe("FindCoordinator", 4, seen, key_type=1, coordinator_keys=[name])
    yield probe("InitProducerId", 4, "cluster idempotent_write", transactional_id=None)
    yield probe("InitProducerId", 4, write, **key, transaction_timeout_ms=9_000)
    yield probe("DescribeTransactions", 0, seen, transactional_ids=[name])
    yield probe("ListTransactions", 1, seen)
    added = {"v3_and_below_transactional_id": name, "v3_and_below_topics": [{"name": name, "partitions": [0]}]}
    yield probe("AddPartitionsToTxn", 3, write, **added, v3_and_below_producer_id=1 << 30)
    key |= {"producer_id": 1 << 30}
    yield probe("AddOffsetsToTxn", 3, write, "group read", **key, group_id=name)
    yield probe(
        "TxnOffsetCommit",
        3,
        write,
        "group read",
        **key | {"producer_id": -1},  # Plait refuses an id that it did not issue to the user, whatever the ACLs
        group_id=name,
        topics=[{"name": name, "partitions": [{}]}],
    )
    yield probe("EndTxn", 3, write, **key)


def _cluster(name):
    nothing = {"resource_type_filter": 2, "resource_name_filter": "none", "pattern_type_filter": 3}
    nothing |= {"operation": 1, "permission_type": 1}
    nameless = {"resource_type": 2, "resource_pattern_type": 3, "operation": 3, "permission_type": 3}
    yield probe("DescribeCluster", 1, include_cluster_authorized_operations=True)
    yield probe("DescribeAcls", 3, **nothing)
    yield probe("DeleteAcls", 3, filters=[nothing] * 2)
    yield probe("CreateAcls", 3, creations=[nameless] * 2)
    yield probe("DescribeUserScramCredentials", 0, users=[{"name": "none"}])
    yield probe("AlterUserScramCredentials", 0, deletions=[{"name": "none", "mechanism": 1}])
    yield probe("DescribeClientQuotas", 1)
    yield probe("AlterClientQuotas", 1, entries=[{"entity": [{"entity_type": "user", "entity_name": "none"}]}])
    for kind in (BROKER, BROKER_LOGGER):
        yield probe("DescribeConfigs", 4, resources=[{"resource_type": kind}])
    yield probe("IncrementalAlterConfigs", 1, resources=[{"resource_type": BROKER}], validate_only=True)
    yield probe("ListConfigResources", 1, "cluster describe_configs", resource_types=[BROKER])
    yield probe("DescribeLogDirs", 4, topics=[])
    yield probe("AlterReplicaLogDirs", 2, dirs=[{"path": "/none", "topics": [{"name": name, "partitions": [0]}]}])
    yield probe("DescribeQuorum", 2, topics=[{"topic_name": "__cluster_metadata", "partitions": [{}]}])
    yield probe("ElectLeaders", 2, topic_partitions=[{"topic": name, "partitions": [0]}])
    yield probe("AlterPartitionReassignments", 0, topics=[{"name": name, "partitions": [{"replicas": None}]}])
    yield probe("ListPartitionReassignments", 0, "cluster describe", topics=None)
    yield probe("WriteTxnMarkers", 1, markers=[{"topics": [{"name": "none", "partition_indexes": [0]}]}])
    yield probe("UpdateFeatures", 1, validate_only=True)
    yield probe("UnregisterBroker", 0, broker_id=99)
    yield probe("RemoveRaftVoter", 0, voter_id=99)
