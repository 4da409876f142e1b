"""Metadata with automatic topic creation, DescribeTopicPartitions, FindCoordinator and DescribeCluster."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache, partial
from typing import NamedTuple, get_args

import trio

from gateways.kafka.acls import operation_bits
from gateways.kafka.codec import EncodedArray
from gateways.kafka.errors import Code, KafkaError, Scope
from gateways.kafka.paced_encoding import response_encoder
from gateways.kafka.schema import NO_UUID
from gateways.kafka.schemas.metadata import DESCRIBE_CLUSTER, DESCRIBE_TOPIC_PARTITIONS, FIND_COORDINATOR, METADATA
from gateways.kafka.session import Handlers, Request, Response
from gateways.kafka.shared_partitions import ChunkKey
from gateways.kafka.topic_configs import new_topic_settings
from gateways.kafka.topics import NO_NODE, Topics, check_new_name, check_not_internal, unconfirmed_error
from node.broker import TopicView
from node.broker.auth.rights import TopicOperation
from plait.wire.errors import AlreadyExists, NotFound, PlaitError
from plait.wire.quotas import quota_of
from replication.runtime.pacing import ITEMS_PER_CHECK

AUTO_CREATE_MAX = 32
"""Maximum topics that one request creates. The client asks again for the others."""
AUTO_CREATE_S = 3.0
"""How long a request waits for the topics that it creates."""
PAGE_PARTITIONS_MAX = 2_000
"""Maximum partitions in one response to DescribeTopicPartitions, as in Kafka."""
COORDINATOR_SCOPES = {0: Scope.GROUP, 1: Scope.TRANSACTION}
"""The supported key types of FindCoordinator."""
TOPIC_IDS_SINCE = 12
"""The first version of Metadata in which a request can name a topic by its id."""
BROKER_ENDPOINTS = 1
CONTROLLER_ENDPOINTS = 2
CLUSTER_OPERATIONS = ("create", "alter", "describe", "cluster_action", "describe_configs", "alter_configs")


class _Place(NamedTuple):
    partition: int
    leader: int
    epoch: int
    replicas: tuple[tuple[int, bool], ...]
    """Each node, with whether it is up."""


async def metadata(request: Request) -> Response:
    """Describe the live nodes and the topics. Queues appear only when asked for by name or id."""
    body = request.body
    topics = request.session.state(Topics)
    wants_all_topics = body.topics is None or (request.version == 0 and not body.topics)
    keys: dict[str | bytes, None] = {}  # the requested names and topic ids, as an ordered set
    for wanted in body.topics or ():
        if request.version >= TOPIC_IDS_SINCE and wanted.topic_id != NO_UUID:
            keys[wanted.topic_id] = None
        else:
            keys[wanted.name or ""] = None
    # A topic is reported as missing, or created, only if this node's copy of the metadata (its catalogue) is
    # current. Refreshing it is unnecessary if all the requested topics are known to exist.
    can_skip_refresh = not wants_all_topics and await _are_known(request, keys)
    is_current = can_skip_refresh or await topics.refresh()
    failures: dict[str | bytes, Exception] = {}
    if is_current and body.allow_auto_topic_creation and request.session.options.auto_create_topics:
        failures = await _create_missing(request, [key for key in keys if isinstance(key, str)])
    described = EncodedArray()
    encoder = response_encoder(METADATA, request.version).arrays["topics"]
    with request.session.shared_partitions.reading() as reader:
        all_topics = await topics.all() if wants_all_topics else ()
        for topic in all_topics:
            row = await _describe_whole(request, topic, reader)
            if topics.by_id(topic.topic_id) is not None:  # it may have been deleted or denied meanwhile
                encoder.append(described, row)
        for key in keys:
            await request.pacer.admit()  # lets other tasks run during a long request
            try:
                # Raise the most specific error for a missing topic. If none applies, `find` reports it as unknown.
                if topics.get(key) is None:
                    if isinstance(key, str):
                        check_new_name(key)
                    if key in failures:
                        raise failures[key]
                    if not is_current:
                        raise unconfirmed_error()
                encoder.append(described, await _describe_whole(request, topics.find(key), reader))
            except (KafkaError, PlaitError) as error:
                identity = {"name": key} if isinstance(key, str) else {"topic_id": key}
                encoder.append(described, {"error_code": request.code(error, Scope.ADMIN), **identity})
    return _describe_cluster(request, id_field="node_id") | {"topics": described}


async def _are_known(request: Request, keys: Iterable[str | bytes]) -> bool:
    """Return whether this node can describe all these topics from its own catalogue."""
    topics = request.session.state(Topics)
    for key in keys:
        await request.pacer.admit()
        try:
            topic = topics.get(key)
        except PlaitError:
            return False
        if not request.broker.topology.is_known_to_exist(topic):
            return False
    return True


async def _describe_whole(request: Request, topic: TopicView, reader: int) -> Response:
    """Describe a topic with all its partitions.

    Concurrent requests share the encoded partitions. `reader` comes from `SharedPartitions.reading`.
    """

    def read(numbers: range) -> EncodedArray:
        return _encode_partitions(request.version, tuple([_place(request, topic, number) for number in numbers]))

    partitions = EncodedArray()
    for first in range(0, topic.partitions, ITEMS_PER_CHECK):
        numbers = range(first, min(first + ITEMS_PER_CHECK, topic.partitions))
        await request.pacer.admit(len(numbers))
        key = ChunkKey(request.version, topic.topic_id, numbers)
        partitions.extend(request.session.shared_partitions.get(reader, key, partial(read, numbers)))
    with_rights = request.body.include_topic_authorized_operations
    return _describe_topic(request, topic, with_rights) | {"partitions": partitions}


@lru_cache(maxsize=256)  # many topics have the same placement
def _encode_partitions(version: int, places: tuple[_Place, ...]) -> EncodedArray:
    encoder = response_encoder(METADATA, version).arrays["topics"].arrays["partitions"]
    return encoder.encode(list(map(_describe_partition, places)))


async def _create_missing(request: Request, names: list[str]) -> dict[str | bytes, Exception]:
    """Create the topics that do not exist, and return the error to report for each one that stays missing."""
    topics = request.session.state(Topics)
    failures: dict[str | bytes, Exception] = {}
    settings = {"partitions": request.session.options.default_partitions} | new_topic_settings(request, {})
    # Every missing topic starts with this retriable error. The caller ignores it once the topic exists.
    creating = KafkaError(Code.LEADER_NOT_AVAILABLE)

    async def create(name: str) -> None:
        try:
            check_not_internal(name)
            await request.broker.admin.create("topic", name, settings, "create").wait()
        except KafkaError as error:
            failures[name] = error
        except PlaitError as error:
            # AlreadyExists and NotFound mean that another request has created or deleted it meanwhile.
            is_final = not (error.retriable or error.unknown or isinstance(error, AlreadyExists | NotFound))
            if is_final or quota_of(error):  # a reached quota is reported even if it is retriable
                failures[name] = error

    async for name in request.pacer.each(names):
        with suppress(KafkaError, PlaitError):  # the caller repeats these checks
            if topics.get(name) is None:
                check_new_name(name)
                failures[name] = creating
    with trio.move_on_after(AUTO_CREATE_S):
        async with trio.open_nursery() as nursery:
            missing = [name for name in names if name in failures]
            for name in missing[:AUTO_CREATE_MAX]:
                nursery.start_soon(create, name)
    return failures


async def describe_topic_partitions(request: Request) -> Response:
    """Describe one page of partitions, in order of topic name. A request without names asks for all topics."""
    body = request.body
    topics = request.session.state(Topics)
    is_current = await topics.refresh()
    wanted = body.topics or await topics.all()
    names = {topic.name for topic in wanted}
    cursor_topic, cursor_partition = (
        (body.cursor.topic_name, body.cursor.partition_index) if body.cursor else ("", 0)
    )
    is_cursor_unlisted = body.cursor and body.topics and cursor_topic not in names
    if cursor_partition < 0 or is_cursor_unlisted:
        return {"topics": [{"name": name, "error_code": Code.INVALID_REQUEST} for name in sorted(names)]}
    partitions_left = max(1, min(body.response_partition_limit, PAGE_PARTITIONS_MAX))
    described: list[Response] = []
    for name in sorted(name for name in names if name >= cursor_topic):
        await request.pacer.admit()
        start = cursor_partition if name == cursor_topic else 0
        if partitions_left == 0:
            return {"topics": described, "next_cursor": {"topic_name": name, "partition_index": start}}
        try:
            if not is_current and topics.get(name) is None:
                raise unconfirmed_error()
            topic = topics.find(name)
        except (KafkaError, PlaitError) as error:
            described.append({"name": name, "error_code": request.code(error)})
            continue
        numbers = range(topic.partitions)[start : start + partitions_left]
        partitions = [
            _describe_partition(_place(request, topic, number)) async for number in request.pacer.each(numbers)
        ]
        for partition in partitions:  # Kafka's eligible leader replicas (KIP-966) do not exist in Raft
            partition |= {"eligible_leader_replicas": [], "last_known_elr": []}
        described.append(_describe_topic(request, topic, with_rights=True) | {"partitions": partitions})
        if start + partitions_left < topic.partitions:
            return {
                "topics": described,
                "next_cursor": {"topic_name": name, "partition_index": start + partitions_left},
            }
        partitions_left -= len(partitions)
    return {"topics": described}


def _reported_replicas(replicas: dict[int, bool], factor: int, leader: int) -> dict[int, bool]:
    """Return the replicas to report, each with whether it is up. The leader is never left out.

    Plait gives a partition with replication factor 2 a third replica, since Raft needs a majority. It is hidden,
    because tools such as Terraform take the length of the list for the factor, and would try to correct a 3.
    """
    if factor != 2 or len(replicas) <= 2:
        return replicas
    first, second, *others = replicas
    if leader in others:
        second = leader
    return {first: replicas[first], second: replicas[second]}


def listed_replicas(request: Request, topic: TopicView, number: int, leader: int) -> dict[int, bool]:
    """Return the replicas that Metadata lists for a partition, each with whether it is up."""
    topology = request.broker.topology
    return _reported_replicas(topology.replicas(topic, number), topology.replication_factor(topic, number), leader)


def _place(request: Request, topic: TopicView, number: int) -> _Place:
    leader, epoch = request.session.state(Topics).leader(topic, number)
    return _Place(number, leader, epoch, tuple(listed_replicas(request, topic, number, leader).items()))


def _describe_partition(place: _Place) -> Response:
    number, leader, epoch, replicas = place
    return {
        "error_code": Code.LEADER_NOT_AVAILABLE if leader == NO_NODE else Code.NONE,
        "partition_index": number,
        "leader_id": leader,
        "leader_epoch": epoch,
        "replica_nodes": [node for node, _ in replicas],
        "isr_nodes": [node for node, is_up in replicas if is_up],
        "offline_replicas": [node for node, is_up in replicas if not is_up],
    }


def _describe_topic(request: Request, topic: TopicView, with_rights: bool) -> Response:
    topology = request.broker.topology
    topic_id = request.session.state(Topics).uuid(topic)
    described: Response = {"name": topic.name, "topic_id": topic_id, "is_internal": topic.is_offsets_topic}
    if with_rights:
        rights = topology.rights(topic.name, get_args(TopicOperation))
        if topology.acl("cluster", "create") and not topology.acl("topic", "create", topic.name):
            # The right comes from an ACL on the cluster, and Kafka does not list that among a topic's operations.
            rights.remove("create")
        described["topic_authorized_operations"] = operation_bits(rights)
    return described


def describe_cluster(request: Request) -> Response:
    kind = request.body.endpoint_type
    if kind != BROKER_ENDPOINTS:
        code = Code.MISMATCHED_ENDPOINT_TYPE if kind == CONTROLLER_ENDPOINTS else Code.UNSUPPORTED_ENDPOINT_TYPE
        raise KafkaError(code, f"Plait has only broker endpoints, not type {kind}; use bootstrap.servers")
    return _describe_cluster(request, id_field="broker_id")


def _describe_cluster(request: Request, id_field: str) -> Response:
    topology = request.broker.topology
    listener = request.session.options.listener
    described: Response = {
        "brokers": [
            {
                id_field: endpoint.node_id,
                "host": endpoint.host,
                "port": endpoint.port,
                "rack": endpoint.rack or None,
            }
            for endpoint in topology.endpoints(listener)
        ],
        "cluster_id": request.broker.cluster_id,
        # Any node takes admin requests, so each names itself as the controller. If it named another node that
        # then died, librdkafka would wait for that one until its next metadata refresh.
        "controller_id": topology.node_id,
    }
    if request.body.include_cluster_authorized_operations:
        allowed = [
            operation
            for operation in (*CLUSTER_OPERATIONS, "idempotent_write")
            if topology.acl("cluster", operation)
        ]
        described["cluster_authorized_operations"] = operation_bits(allowed) if "describe" in allowed else 0
    return described


def find_coordinator(request: Request) -> Response:
    if request.version < 4:
        return _coordinator(request, request.body.key)
    return {"coordinators": [{"key": key, **_coordinator(request, key)} for key in request.body.coordinator_keys]}


def _coordinator(request: Request, key: str) -> Response:
    topology = request.broker.topology
    listener = request.session.options.listener
    scope = COORDINATOR_SCOPES.get(request.body.key_type)
    try:
        if scope is None:
            raise KafkaError(Code.INVALID_REQUEST, f"key type {request.body.key_type} is not supported")
        service = request.broker.kafka_groups if scope is Scope.GROUP else request.broker.producers
        service.authorize(key, "describe")
        node_id = topology.coordinator(key, listener)
        for endpoint in topology.endpoints(listener):
            if endpoint.node_id == node_id:
                return {"node_id": node_id, "host": endpoint.host, "port": endpoint.port}
        raise KafkaError(Code.COORDINATOR_NOT_AVAILABLE, "the coordinator has no leader now; try again")
    except (KafkaError, PlaitError) as error:
        code = request.code(error, scope)
        message = request.message(error)
        return {"error_code": code, "error_message": message, "node_id": NO_NODE, "port": -1}


HANDLERS: Handlers = {
    METADATA: metadata,
    DESCRIBE_TOPIC_PARTITIONS: describe_topic_partitions,
    FIND_COORDINATOR: find_coordinator,
    DESCRIBE_CLUSTER: describe_cluster,
}
