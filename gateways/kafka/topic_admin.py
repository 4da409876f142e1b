"""CreateTopics, DeleteTopics and CreatePartitions.

DeleteTopics never deletes a queue, and deletes by id, so that a retry spares a new topic of the same name. A host
counts once for replication, however many shards it runs.

A replica assignment must name every host. It takes effect as a reassignment, right after the partition is created.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from gateways.kafka.admin_requests import AdminRequest, concurrently
from gateways.kafka.broker_configs import CLUSTER_SOURCE, topic_defaults
from gateways.kafka.configs import DEFAULT_SOURCE, TOPIC_SOURCE, values_of
from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.schema import NO_UUID
from gateways.kafka.schemas.topic_admin import CREATE_PARTITIONS, CREATE_TOPICS, DELETE_TOPICS
from gateways.kafka.session import Handlers, Request, Response
from gateways.kafka.topic_configs import CONFIGS, INTERNAL_CONFIG, TopicConfigs, new_topic_settings
from gateways.kafka.topics import Topics, check_new_name, check_not_internal, read_only_error
from node.broker import PARTITIONS_MAX, REPLICAS_MAX
from node.broker.auth.rights import Right
from plait.common.plural import plural
from plait.wire.errors import AlreadyExists, NotFound, PlaitError

DEFAULT = -1
"""The number of partitions or replicas that asks for the broker's default."""


async def create_topics(request: Request) -> Response:
    body = request.body
    broker = request.broker
    topics = request.session.state(Topics)
    admin = AdminRequest(request, body.timeout_ms)
    configs = TopicConfigs(None, broker.limits.max_record_bytes)  # without a topic, it gives the defaults

    async def create(topic: Any) -> Response:
        name = topic.name
        # Tools and applications match on Kafka's wording.
        exists = KafkaError(Code.TOPIC_ALREADY_EXISTS, f"Topic '{name}' already exists.")
        if topics.get(name, "create") is not None:
            raise exists
        check_new_name(name)
        check_not_internal(name)
        given = values_of(topic.configs)
        defaults = topic_defaults(request)
        sources = dict.fromkeys(defaults, CLUSTER_SOURCE) | dict.fromkeys(given, TOPIC_SOURCE)
        settings = new_topic_settings(request, given) | _layout(request, topic)
        broker.topology.check_settings("topic", name, settings, "create")
        result: Response = {
            "num_partitions": settings["partitions"],
            "replication_factor": settings.get("replicas") or broker.topology.default_replicas(),
            "configs": [
                {
                    "name": key,
                    "value": given.get(key, defaults.get(key, configs.default(key))),
                    "config_source": sources.get(key, DEFAULT_SOURCE),
                }
                for key in sorted(CONFIGS)
                if key != INTERNAL_CONFIG or key in given  # as in Kafka, that config is shown only if it is set
            ],
        }
        if not broker.topology.rights(name, ["describe_configs"]):
            # The user may still create the topic, but does not see its settings.
            result = {"topic_config_error_code": Code.TOPIC_AUTHORIZATION_FAILED}
        if not body.validate_only:
            try:
                await admin.call(lambda: broker.admin.create("topic", name, settings, "create"))
            except AlreadyExists:
                raise exists from None
            result["topic_id"] = topics.uuid(topics.find(name, "create"))
            nodes_by_partition = {each.partition_index: each.broker_ids for each in topic.assignments}
            await _place(request, name, nodes_by_partition, "create")
        return result

    return {"topics": await admin.each(body.topics, _identify, create)}


def _layout(request: Request, topic: Any) -> dict[str, Any]:
    """Return the `partitions` and `replicas` settings of a new topic."""
    partitions = topic.num_partitions
    replicas = topic.replication_factor
    if topic.assignments:
        if (partitions, replicas) != (DEFAULT, DEFAULT):
            raise KafkaError(Code.INVALID_REQUEST, "give either a replica assignment or counts, not both")
        partitions = len(topic.assignments)
        replicas = len(topic.assignments[0].broker_ids)
        if sorted(assignment.partition_index for assignment in topic.assignments) != list(range(partitions)):
            raise KafkaError(Code.INVALID_REPLICA_ASSIGNMENT, "number the partitions from 0, without gaps")
        _check_assignments(request, topic.assignments, replicas)
    if partitions == DEFAULT:
        partitions = request.session.options.default_partitions
    _check_partitions(partitions, 1)
    if replicas == DEFAULT:
        return {"partitions": partitions}
    if not 1 <= replicas <= REPLICAS_MAX:
        raise KafkaError(
            Code.INVALID_REPLICATION_FACTOR,
            f"the replication factor must be from 1 to {REPLICAS_MAX}, not {replicas}",
        )
    host_of_node = request.broker.topology.active_nodes()
    hosts = len(set(host_of_node.values()))
    if replicas > hosts:
        raise KafkaError(
            Code.INVALID_REPLICATION_FACTOR,
            f"replication factor {replicas} exceeds the cluster's {plural(hosts, 'node')}; "
            "omit it to use the cluster's default, or add nodes (a host's shards count as one)",
        )
    return {"partitions": partitions, "replicas": replicas}


def _check_partitions(count: int, low: int) -> None:
    if not low <= count <= PARTITIONS_MAX:
        raise KafkaError(
            Code.INVALID_PARTITIONS,
            f"the number of partitions must be from {low} to {PARTITIONS_MAX}, not {count}",
        )


def _check_assignments(request: Request, assignments: Sequence[Any], replicas: int) -> None:
    """Accept only the hosts that Plait's own placement is sure to choose: a replica on every one."""
    host_of = request.broker.topology.active_nodes()
    all_hosts = sorted(set(host_of.values()))

    def hosts_of(assignment: Any) -> list[int]:
        return sorted(host_of.get(node, 0) for node in assignment.broker_ids)  # 0 for an unknown or inactive node

    if replicas != len(all_hosts) or any(hosts_of(assignment) != all_hosts for assignment in assignments):
        raise KafkaError(
            Code.INVALID_REPLICA_ASSIGNMENT,
            f"Plait places replicas itself; omit the assignment, or list all of the nodes {all_hosts}",
        )


async def _place(request: Request, name: str, nodes_by_partition: Mapping[int, list[int]], right: Right) -> None:
    """Give new partitions the nodes that the request assigns to them, in that order."""
    if not nodes_by_partition:
        return
    topic = request.session.state(Topics).find(name, right)
    admin = AdminRequest(request)  # the partitions exist by now, so a short timeout must not leave them unplaced

    async def place(partition: int) -> PlaitError | None:
        nodes = nodes_by_partition[partition]
        try:
            await admin.call(lambda: request.broker.topology.place_new(topic, partition, nodes, right))
        except PlaitError as error:
            return error
        return None

    for error in await concurrently(request, nodes_by_partition, place):
        if error is not None:
            raise error


async def delete_topics(request: Request) -> Response:
    body = request.body
    topics = request.session.state(Topics)
    admin = AdminRequest(request, body.timeout_ms)

    async def delete(item: tuple[str | None, bytes]) -> Response:
        name, topic_id = item
        has_name = name is not None
        has_id = topic_id != NO_UUID
        if has_name == has_id:
            raise KafkaError(Code.INVALID_REQUEST, "give either a topic name or a topic id")
        # Finding the topic needs the right to describe it, unless an ACL on the cluster lets the user delete any
        # topic. The right to delete this one is checked later, by `broker.admin.delete`.
        may_delete_any = request.broker.topology.acl("cluster", "delete")
        topic = topics.find(topic_id if name is None else name, "delete_any" if may_delete_any else "describe")
        if topic.is_offsets_topic:
            raise read_only_error()
        if topic.kind == "queue":  # test cleanups and reset tools must not destroy another application's backlog
            raise KafkaError(Code.INVALID_TOPIC_EXCEPTION, f"{topic.name} is a queue; use `plait queue delete`")
        with suppress(NotFound):  # an attempt whose response was lost, or another client, deleted it
            await admin.call(lambda: request.broker.admin.delete(topic.name, topic.topic_id))
        return {"name": topic.name, "topic_id": topics.uuid(topic)}

    def identify(item: tuple[str | None, bytes]) -> dict[str, Hashable]:
        name, topic_id = item
        return {"name": name, "topic_id": topic_id}

    items = [(topic.name, topic.topic_id) for topic in body.topics]
    items += [(name, NO_UUID) for name in body.topic_names]
    return {"responses": await admin.each(items, identify, delete)}


async def create_partitions(request: Request) -> Response:
    body = request.body
    broker = request.broker
    admin = AdminRequest(request, body.timeout_ms)

    async def grow(item: Any) -> None:
        topic = request.session.state(Topics).find(item.name, "alter")
        broker.topology.check_settings(topic.kind, topic.name, {}, "alter")  # checks the right and the name
        _check_partitions(item.count, topic.partitions + 1)
        if item.assignments:
            if len(item.assignments) != item.count - topic.partitions:
                raise KafkaError(Code.INVALID_REPLICA_ASSIGNMENT, "give one assignment for each new partition")
            _check_assignments(request, item.assignments, len(broker.topology.replicas(topic, 0)))
        if not body.validate_only:
            await admin.call(lambda: broker.admin.resize(topic.name, item.count, 0))  # 0 keeps the replicas
            assigned = enumerate(item.assignments or (), start=topic.partitions)
            await _place(request, item.name, {number: each.broker_ids for number, each in assigned}, "alter")

    return {"results": await admin.each(body.topics, _identify, grow)}


def _identify(topic: Any) -> dict[str, Hashable]:
    return {"name": topic.name}


HANDLERS: Handlers = {
    CREATE_TOPICS: create_topics,
    DELETE_TOPICS: delete_topics,
    CREATE_PARTITIONS: create_partitions,
}
