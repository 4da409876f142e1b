"""Readers that name their rack."""

import pytest
import trio

from gateways.kafka.errors import Code
from gateways.kafka.redirects import SERVE_NS
from gateways.kafka.schemas.fetch import FETCH
from gateways.kafka.schemas.metadata import METADATA
from gateways.kafka.schemas.topic_admin import CREATE_TOPICS
from gateways.kafka.server import LEAVE_S
from replication.raft.messages import Append
from tests.integration.kafka.fetching.fetch_helpers import body, values
from tests.integration.simulated_cluster import CLIENT, HOSTS
from tests.integration.zones.cluster import in_zones
from tests.integration.zones.producer import start_producer

NONE = -1


async def prepare(zones):
    """Return a topic with one record that node 1 leads, and Kafka clients of nodes 1 and 2."""
    topic = await (await zones.sdk(1)).topic("events", leader_rack="a")
    await topic.publish(b"first")
    await zones.settle()
    return topic, await zones.kafka(1), await zones.kafka(2)


def drop_entries(peers):
    """Heartbeats still arrive, as on a node whose disk is full."""
    deliver = peers.deliver

    def without_entries(node, group, message):
        if not isinstance(message, Append):
            deliver(node, group, message)

    peers.deliver = without_entries


async def fetch(kafka, offset, rack="b", **fields):
    response = await kafka.call(FETCH, 12, **body("events", offset, rack_id=rack, **fields))
    return response.responses[0].partitions[0]


@in_zones()
async def test_the_leader_names_a_follower_at_once_which_then_serves(zones):
    _, leader, follower = await prepare(zones)
    with trio.fail_after(0.001):  # shorter than a round trip between racks
        redirect = await fetch(leader, 1, max_wait_ms=5_000)
        served = await fetch(follower, 0)
    assert (redirect.error_code, redirect.preferred_read_replica) == (Code.NONE, 2)
    assert (served.preferred_read_replica, values(served)) == (NONE, [b"first"])
    for rack in ("", "a", "mistyped"):
        assert values(await fetch(leader, 0, rack)) == [b"first"]
    assert (await fetch(follower, 0, "")).error_code == Code.NOT_LEADER_OR_FOLLOWER
    assert (await fetch(follower, 0, "c")).preferred_read_replica == 1
    assert (await fetch(follower, 0, epoch=1)).error_code == Code.FENCED_LEADER_EPOCH


@in_zones()
async def test_a_follower_with_readers_needs_no_heartbeat_to_learn_of_a_commit(zones):
    topic, _, follower = await prepare(zones)
    await fetch(follower, 0)
    for offset in range(1, 70):  # enough for the leader to choose a spare follower
        await follower.send(FETCH, 12, **body("events", offset, rack_id="b", max_wait_ms=5_000))
        await topic.publish(b"next")
        with trio.fail_after(zones.round_trip_s):
            response = await follower.receive(FETCH, 12)
        assert values(response.responses[0].partitions[0]) == [b"next"]


@in_zones()
async def test_only_the_leader_says_that_an_offset_is_out_of_range(zones):
    topic, leader, follower = await prepare(zones)
    drop_entries(zones.nodes[2].peers)
    await topic.publish(b"second")
    await topic.publish(b"third")
    assert values(await fetch(follower, 2)) == [b"third"]
    assert (await fetch(follower, 9)).error_code == Code.OFFSET_OUT_OF_RANGE
    assert (await fetch(leader, 9)).error_code == Code.OFFSET_OUT_OF_RANGE


@in_zones()
async def test_a_lagging_follower_sends_its_readers_back_until_it_has_caught_up(zones):
    topic, leader, follower = await prepare(zones)
    drop_entries(zones.nodes[2].peers)
    await topic.publish(b"second")
    polls = [await fetch(follower, 1, max_wait_ms=500) for _ in range(8)]
    assert polls[-1].preferred_read_replica == 1
    assert values(await fetch(leader, 1)) == [b"second"]
    del zones.nodes[2].peers.deliver
    await trio.sleep(2)
    assert (await fetch(leader, 1)).preferred_read_replica == 2
    assert values(await fetch(follower, 1)) == [b"second"]


@in_zones()
async def test_a_follower_that_is_cut_off_gets_and_keeps_no_readers(zones):
    _, leader, follower = await prepare(zones)
    zones.cut_off(2)
    await trio.sleep(3)
    assert values(await fetch(leader, 0)) == [b"first"]
    assert (await fetch(follower, 0)).preferred_read_replica in (1, 3)


@in_zones()
async def test_a_follower_keeps_both_isolation_levels(zones):
    _, _, follower = await prepare(zones)
    producer = await start_producer(zones, "events", protocol=2)
    for value in (b"aborted", b"committed"):
        await producer.produce(value)
        await producer.end(committed=value == b"committed")
    await producer.produce(b"open")
    await zones.settle()
    assert values(await fetch(follower, 1, isolation_level=1)) == [b"committed"]
    assert values(await fetch(follower, 1, isolation_level=0)) == [b"aborted", b"committed", b"open"]


async def start_long_poll(follower, offset):
    await follower.send(FETCH, 12, **body("events", offset, rack_id="b", max_wait_ms=60_000))
    await trio.sleep(0.1)


async def finish_long_poll(follower):
    with trio.fail_after(0.1):
        (partition,) = (await follower.receive(FETCH, 12)).responses[0].partitions
    return partition.error_code, partition.preferred_read_replica


@pytest.mark.verify
@in_zones()
async def test_a_client_that_ignores_redirects_is_told_to_refresh_and_then_served(zones):
    _, leader, _ = await prepare(zones)
    answers = [await fetch(leader, 0) for _ in range(4)]
    assert [each.preferred_read_replica for each in answers] == [2, 2, NONE, NONE]
    assert answers[2].error_code == Code.REPLICA_NOT_AVAILABLE
    assert values(answers[3]) == [b"first"]
    assert (await fetch(await zones.kafka(1), 0)).preferred_read_replica == 2
    await trio.sleep(SERVE_NS / 1e9)
    assert (await fetch(leader, 1)).preferred_read_replica == 2


@in_zones()
async def test_a_client_that_asks_the_leader_before_every_fetch_keeps_its_follower(zones):
    topic, leader, follower = await prepare(zones)
    for offset in range(1, 10):
        await topic.publish(b"next")
        assert (await fetch(leader, offset)).preferred_read_replica == 2
        assert values(await fetch(follower, offset, max_wait_ms=500)) == [b"next"]


@in_zones()
async def test_the_leader_names_only_replicas_that_metadata_lists(zones):
    """Replication factor 2 has a hidden third replica, and kafka-python reads only from listed ones."""
    admin = await zones.kafka(1)
    wanted = {"name": "events", "num_partitions": 1, "replication_factor": 2}
    await admin.call(CREATE_TOPICS, 7, topics=[wanted], timeout_ms=5_000)
    await zones.settle()
    leader_id = zones.leader("events")
    leader = await zones.kafka(leader_id)
    assert len(zones.replica(leader_id, "events").readable_followers()) == 2
    (partition,) = (await leader.call(METADATA, 12, topics=[{"name": "events"}])).topics[0].partitions
    (listed_follower,) = set(partition.replica_nodes) - {leader_id}
    named = {(await fetch(leader, 0, rack)).preferred_read_replica for rack in "abc"}
    assert named == {listed_follower, NONE}


@in_zones()
async def test_a_stopping_follower_sends_its_readers_back_before_it_closes(zones):
    _, leader, follower = await prepare(zones)
    busy = await zones.kafka(2)
    await fetch(busy, 0)
    await start_long_poll(follower, 1)
    await zones.nodes[2].hand_over()
    assert values(await fetch(leader, 0)) == [b"first"]
    with trio.fail_after(LEAVE_S / 2):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(zones.kafka_gateways[2].send_consumers_away)
            assert await finish_long_poll(follower) == (Code.NONE, 1)
            await trio.sleep(0.1)
            assert nursery.child_tasks, "the node waits for the reader that is between two fetches"
            assert (await fetch(busy, 1)).preferred_read_replica == 1


@in_zones()
async def test_a_reader_that_has_stopped_fetching_delays_a_shutdown_only_briefly(zones):
    _, _, follower = await prepare(zones)
    await fetch(follower, 0)
    with trio.fail_after(LEAVE_S + 0.1):
        await zones.kafka_gateways[2].send_consumers_away()


@in_zones()
async def test_a_follower_whose_replica_moves_away_redirects_its_waiting_reader(zones):
    _, leader, follower = await prepare(zones)
    await start_long_poll(follower, 1)
    await zones.nodes[1].broker.topology.request_move(zones.replica(1, "events").group.group, [1]).wait()
    await zones.settle()
    assert await finish_long_poll(follower) == (Code.NONE, 1)
    assert values(await fetch(leader, 0)) == [b"first"]


@in_zones()
async def test_the_setting_turns_follower_reads_off_and_on_for_connected_readers(zones):
    _, leader, follower = await prepare(zones)
    client = await zones.sdk(1)
    assert values(await fetch(follower, 0)) == [b"first"]
    await client.change_cluster_settings({"follower_reads": 0})
    await zones.settle()
    assert (await fetch(follower, 0)).preferred_read_replica == 1
    assert values(await fetch(leader, 0)) == [b"first"]
    await client.change_cluster_settings({}, reset=["follower_reads"])
    await zones.settle()
    assert (await fetch(leader, 0)).preferred_read_replica == 2
    assert values(await fetch(follower, 0)) == [b"first"]


@in_zones()
async def test_the_sdk_reads_from_the_leader_while_follower_reads_are_off(zones):
    topic, _, _ = await prepare(zones)
    await topic.publish(bytes(500_000))
    client = await zones.sdk(2, rack="b")
    await client.change_cluster_settings({"follower_reads": 0})
    await zones.settle()
    _, before_bytes = zones.nodes[2].peers.bytes_total()
    async with (await client.topic("events")).read(from_="beginning", to_end=True) as reader:
        assert len([record async for record in reader]) == 2
    _, after_bytes = zones.nodes[2].peers.bytes_total()
    assert after_bytes - before_bytes > 500_000


def connected_node(client):
    return client._connection.welcome.node_id


@in_zones()
async def test_the_sdk_finds_its_rack_from_any_address_and_reads_there(zones):
    topic, _, _ = await prepare(zones)
    await topic.publish(bytes(500_000))
    await zones.settle()
    client = await zones.sdk(1, rack="b")
    assert connected_node(client) == 2
    _, before_bytes = zones.nodes[2].peers.bytes_total()
    async with (await client.topic("events")).read(from_="beginning", to_end=True) as reader:
        assert len([record async for record in reader]) == 2
    _, after_bytes = zones.nodes[2].peers.bytes_total()
    assert after_bytes - before_bytes < 5_000
    assert connected_node(await zones.sdk(3, rack="mistyped")) == 3


@in_zones()
async def test_the_sdk_uses_another_rack_while_its_own_is_unreachable(zones):
    zones.internet.cut(CLIENT, HOSTS[2])
    client = await zones.sdk(1, rack="b")
    assert connected_node(client) == 1
    zones.internet.heal()
    with trio.fail_after(60):
        while connected_node(client) != 2:
            await zones.settle()
