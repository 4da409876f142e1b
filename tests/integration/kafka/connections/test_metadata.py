"""Metadata, coordinators, advertised addresses and automatic topic creation."""

import re
import socket

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from gateways.kafka.errors import Code
from gateways.kafka.schemas.metadata import (
    DESCRIBE_CLUSTER,
    DESCRIBE_TOPIC_PARTITIONS,
    ELECT_LEADERS,
    FIND_COORDINATOR,
    METADATA,
)
from gateways.kafka.schemas.topic_admin import CREATE_TOPICS, DELETE_TOPICS
from plait.config.settings import Settings
from server.startup.plan import find_addresses
from tests.integration.amqp.broker import wait_until
from tests.integration.clusters import free_port
from tests.integration.kafka.admin.topic_admin_helpers import succeeds
from tests.integration.kafka.broker import KafkaBroker, KafkaCluster, running
from tests.integration.kafka.fetching.fetch_helpers import fetch, values
from tests.integration.kafka.raw import RawClient


def describe(raw, name, version=12, create=False):
    (topic,) = raw.call(METADATA, version, topics=[{"name": name}], allow_auto_topic_creation=create).topics
    return topic


def addresses(raw):
    return {each.node_id: f"{each.host}:{each.port}" for each in raw.call(METADATA, 12, topics=[]).brokers}


def test_every_version_creates_a_topic_and_names_its_leader(broker, raw, name):
    assert describe(raw, name).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    for version in METADATA.versions:
        topic = describe(raw, name, version, create=True)
        assert (topic.error_code, [each.leader_id for each in topic.partitions]) == (Code.NONE, [1])
    assert addresses(raw) == {1: broker.bootstrap}


@pytest.mark.parametrize("bad", ["", ".", "a b", "x" * 250, "plait.reserved"], ids=lambda name: name[:20])
def test_invalid_names_are_not_created(raw, bad):
    assert describe(raw, bad, create=True).error_code == Code.INVALID_TOPIC_EXCEPTION


@pytest.mark.parametrize("internal", ["__transaction_state", "__share_group_state"])
def test_kafkas_internal_topics_are_not_created_but_a_users_topic_of_that_name_works(broker, raw, internal):
    assert describe(raw, internal, create=True).error_code == Code.INVALID_TOPIC_EXCEPTION
    (created,) = raw.call(CREATE_TOPICS, 7, topics=[{"name": internal, "num_partitions": 1}]).topics
    assert "internal topics" in created.error_message
    assert describe(raw, internal).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    with broker.native() as client:
        client.topic(internal).publish(b"kept")
        assert describe(raw, internal, create=True).error_code == Code.NONE
        assert values(fetch(raw, internal, 0)[0]) == [b"kept"]
    assert raw.call(DELETE_TOPICS, 5, topic_names=[internal]).responses[0].error_code == Code.NONE


def test_a_users_topic_hides_the_offsets_topic_until_it_is_deleted(broker, raw):
    name = "__consumer_offsets"
    with broker.native() as client:
        client.topic(name).publish(b"kept")
    assert not describe(raw, name).is_internal
    assert values(fetch(raw, name, 0)[0]) == [b"kept"]
    assert raw.call(DELETE_TOPICS, 5, topic_names=[name]).responses[0].error_code == Code.NONE
    assert describe(raw, name).is_internal


def test_a_recreated_topic_has_another_id(broker, raw, name):
    first = describe(raw, name, create=True).topic_id
    by_id = [{"topic_id": first, "name": None}]
    assert raw.call(METADATA, 12, topics=by_id).topics[0].name == name
    with broker.native() as client:
        client.delete(name)
    assert describe(raw, name, create=True).topic_id != first
    assert raw.call(METADATA, 12, topics=by_id).topics[0].error_code == Code.UNKNOWN_TOPIC_ID


def test_a_queue_is_found_by_name_but_not_listed(broker, raw, name):
    with broker.native() as client:
        client.queue(name)
        client.topic(f"{name}-topic")
    assert describe(raw, name).error_code == Code.NONE
    listed = [each.name for each in raw.call(METADATA, 12, topics=None).topics]
    assert [each for each in listed if each.startswith((name, "plait."))] == [f"{name}-topic"]


@pytest.mark.parametrize("limit", [1, 2, 3, 2_000])
def test_pages_cover_each_partition_once(broker, raw, name, limit):
    with broker.native() as client:
        client.topic(f"{name}-a", partitions=3)
        client.topic(f"{name}-c", partitions=2)
    topics, cursor, seen, errors = [{"name": f"{name}-{each}"} for each in "cba"], None, [], []
    for _ in range(-(-5 // limit)):
        page = raw.call(DESCRIBE_TOPIC_PARTITIONS, 0, topics=topics, response_partition_limit=limit, cursor=cursor)
        seen += [f"{topic.name[-1]}{each.partition_index}" for topic in page.topics for each in topic.partitions]
        errors += [(topic.name[-1], topic.error_code) for topic in page.topics if topic.error_code]
        cursor = page.next_cursor and vars(page.next_cursor)
    assert (seen, cursor) == (["a0", "a1", "a2", "c0", "c1"], None)
    assert errors == [("b", Code.UNKNOWN_TOPIC_OR_PARTITION)]


def elect(raw, topic, partitions, kind=0):
    wanted = [{"topic": topic, "partitions": partitions}]
    (result,) = raw.call(ELECT_LEADERS, 2, election_type=kind, topic_partitions=wanted).replica_election_results
    return [each.error_code for each in result.partition_result]


def test_a_led_partition_needs_no_election(raw, name):
    describe(raw, name, create=True)
    assert elect(raw, name, [0, 1]) == [Code.ELECTION_NOT_NEEDED, Code.UNKNOWN_TOPIC_OR_PARTITION]


def test_coordinators_and_cluster_description(broker, raw):
    assert raw.call(FIND_COORDINATOR, 0, key="group").node_id == 1
    found = raw.call(FIND_COORDINATOR, 6, key_type=1, coordinator_keys=["a", "b"]).coordinators
    assert [(each.key, f"{each.host}:{each.port}") for each in found] == [(key, broker.bootstrap) for key in "ab"]
    assert raw.call(FIND_COORDINATOR, 3, key="share", key_type=2).error_code == Code.INVALID_REQUEST
    cluster = raw.call(DESCRIBE_CLUSTER, 2)
    assert (cluster.cluster_id, cluster.controller_id) == (broker.ready["cluster_id"], 1)
    assert raw.call(DESCRIBE_CLUSTER, 2, endpoint_type=2).error_code == Code.MISMATCHED_ENDPOINT_TYPE


@pytest.mark.verify
def test_three_nodes_agree_on_addresses_and_leaders_through_a_kill(tmp_path):
    """Node 3 lacks the internal listener, and no node has a replica of every partition of `sparse`."""
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    flags = ["--initial", ",".join(peers), "--kafka-auto-create-topics=false", "--kafka-default-partitions", "6"]
    internal = [["--kafka-internal", "127.0.0.1:0"]] * 2 + [[]]
    nodes = [KafkaBroker(tmp_path / str(n), "--peer", peers[n], *flags, *internal[n]) for n in range(3)]

    def view(address, topic):
        with RawClient(address) as raw:
            return addresses(raw), [
                (each.leader_id, each.leader_epoch) for each in describe(raw, topic).partitions
            ]

    def agreed(topic):
        alive = {node.node_id: node.bootstrap for node in nodes if node.is_running}
        first, *others = [view(address, topic) for address in alive.values()]
        is_led = first[0] == alive and all(leader in alive for leader, _ in first[1])
        return first[1] if is_led and all(each == first for each in others) else None

    with running(*nodes):
        admin = AdminClient({"bootstrap.servers": nodes[0].bootstrap, "log_level": 0})
        for created in admin.create_topics([NewTopic("sparse", -1, 1), NewTopic("full")]).values():
            created.result(30)
        sparse = wait_until(lambda: agreed("sparse"))
        assert sorted(leader for leader, _ in sparse) == [1, 1, 2, 2, 3, 3]
        with nodes[1].raw() as raw:
            assert describe(raw, "missing", create=True).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
        for node in nodes:
            with node.raw() as raw:
                assert raw.call(METADATA, 12, topics=[]).controller_id == node.node_id

        inside = {node.node_id: node.ready["kafka_internal"] for node in nodes[:2]}
        wait_until(lambda: view(inside[1], "sparse")[0] == inside)
        assert {leader for leader, _ in view(inside[1], "sparse")[1]} == {1, 2}
        wait_until(lambda: re.search(r"no --kafka-internal listener.*nodes\W+3 \(", nodes[0].log.read_text()))

        before = wait_until(lambda: agreed("full"))
        killed = KafkaCluster(nodes).catalogue_leader()
        killed.kill()
        survivor = next(node for node in nodes if node.is_running)
        with survivor.raw() as raw:
            wait_until(lambda: killed.node_id not in {each.leader_id for each in describe(raw, "full").partitions})
            assert killed.node_id in addresses(raw)  # for ten more seconds
        admin = AdminClient({"bootstrap.servers": survivor.bootstrap, "log_level": 0})
        admin.create_topics([NewTopic("later", 1)])["later"].result(30)
        for old, new in zip(before, wait_until(lambda: agreed("full")), strict=True):
            assert new == old or new[1] > old[1]
        assert [leader for leader, _ in view(survivor.bootstrap, "sparse")[1]].count(-1) == 2
        with survivor.raw() as raw:
            assert elect(raw, "sparse", list(range(6))).count(Code.PREFERRED_LEADER_NOT_AVAILABLE) == 2
            assert elect(raw, "sparse", list(range(6)), 1).count(Code.ELIGIBLE_LEADERS_NOT_AVAILABLE) == 2
        killed.start()
        assert [leader for leader, _ in wait_until(lambda: agreed("sparse"))] == [leader for leader, _ in sparse]

        nodes[0].kill()
        nodes[1].kill()
        with nodes[2].raw() as raw:  # it cannot tell whether the others are dead or it is cut off
            wait_until(lambda: describe(raw, "missing").error_code == Code.LEADER_NOT_AVAILABLE)
            wait_until(lambda: {each.leader_id for each in describe(raw, "full").partitions} == {-1})
            wait_until(lambda: len(addresses(raw)) == 3)


@pytest.mark.parametrize(
    ("options", "outside", "inside"),
    [
        ({"advertise_kafka": "127.0.0.1:9192", "advertise_peer": "node2:4151"}, ("127.0.0.1", 9192), ("node2", 0)),
        ({}, (socket.gethostname(), 0), (socket.gethostname(), 0)),
    ],
)
def test_wildcard_listeners_advertise_a_reachable_host(options, outside, inside):
    found = find_addresses(Settings(kafka="0.0.0.0:9092", kafka_internal="0.0.0.0:19092", **options)).kafka
    assert (found["kafka"][1], found["kafka_internal"][1]) == (outside, inside)


@pytest.mark.verify
def test_admin_clients_continue_when_the_catalogue_leader_is_killed(cluster):
    admins = [AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0}) for _ in range(8)]
    for admin in admins:
        admin.list_topics(timeout=30)
    cluster.catalogue_leader().kill()

    def validates(admin):  # a request that is sent before the client notices the loss may time out
        asked = admin.create_topics([NewTopic("later", 1, 1)], validate_only=True, request_timeout=3)
        return succeeds(admin, asked)

    assert wait_until(lambda: all(map(validates, admins)))
