"""A node answers from its own catalogue, and a confirmed change is still in effect everywhere."""

import pytest
import trio
from pamqp.commands import Queue

from gateways.kafka.errors import Code
from gateways.kafka.schemas.metadata import METADATA
from replication.group.witness import is_confirmed_by, witness_of
from tests.integration.zones.clients import Refused
from tests.integration.zones.cluster import in_zones


async def prepare(zones):
    """Return a client of the catalogue's leader, and a node that trusts its copy but gets changes last."""
    leader = zones.catalogue_leader()
    late = zones.other_than(leader)
    admin = await zones.sdk(leader)
    await zones.nodes[late].metadata.read_barrier()
    assert zones.nodes[late].metadata.has_confirmed_changes()
    deliver = zones.nodes[late].peers.deliver

    async def deliver_later(*message):
        await trio.sleep(0.05)
        deliver(*message)

    tasks = zones.nodes[late].broker.tasks
    zones.nodes[late].peers.deliver = lambda *message: tasks.spawn("late", deliver_later, *message)
    return admin, late


@in_zones(authentication=True)
async def test_changes_of_users_are_in_effect_when_they_are_confirmed(zones):
    admin, late = await prepare(zones)
    first, second = await zones.redis(late), await zones.redis(late)
    await admin.create_user("ann", "a long password", administrator=True)
    await first.call("AUTH", "ann", "a long password")
    await admin.delete_user("ann")
    with pytest.raises(Refused):
        await second.call("AUTH", "ann", "a long password")


@in_zones()
async def test_metadata_shows_a_topic_that_was_just_created_resized_or_deleted(zones):
    admin, late = await prepare(zones)
    kafka = await zones.kafka(late)

    async def describe():
        response = await kafka.call(METADATA, 9, topics=[{"name": "events"}], allow_auto_topic_creation=False)
        return response.topics[0]

    await admin.topic("events")
    assert len((await describe()).partitions) == 1
    await admin.resize("events", partitions=2)
    assert len((await describe()).partitions) == 2
    await admin.delete("events")
    assert (await describe()).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION


@in_zones()
async def test_a_declaration_counts_every_confirmed_message_and_recreates_a_deleted_queue(zones):
    admin, late = await prepare(zones)
    publisher = await zones.amqp(zones.catalogue_leader())
    declarer = await zones.amqp(late)
    declare = Queue.Declare(queue="jobs", durable=True)
    await publisher.call(declare)
    for count in (1, 2, 3):
        await publisher.confirmed(await publisher.publish("jobs"))
        assert (await declarer.call(declare)).message_count == count
    await admin.delete("jobs")
    assert (await declarer.call(declare)).message_count == 0
    assert (await admin.describe("jobs")).name == "jobs"


@in_zones()
async def test_a_node_that_was_left_out_does_not_trust_its_copy(zones):
    admin, late = await prepare(zones)
    await admin.topic("events")
    await zones.settle()
    metadata = zones.nodes[late].metadata
    zones.cut_off(late)
    await admin.delete("events")
    for step in range(300):
        assert not metadata.is_known_to_exist(metadata.catalogue.topic("events"))
        if step == 100:
            zones.internet.heal()
        await trio.sleep(0.01)


@in_zones()
async def test_a_follower_does_not_confirm_a_deposed_leader(zones):
    await (await zones.amqp(1)).call(Queue.Declare(queue="jobs", durable=True))
    await zones.settle()
    deposed, follower = zones.replica(1, "jobs").group, zones.replica(2, "jobs").group
    assert is_confirmed_by(deposed, witness_of(follower))
    assert not is_confirmed_by(deposed, witness_of(deposed))
    zones.transfer("jobs", 3)
    zones.nodes[1].peers.deliver = lambda *message: None
    await trio.sleep(0.1)
    assert (deposed.ready, zones.leader("jobs")) == (True, 3)
    assert not is_confirmed_by(deposed, witness_of(follower))
