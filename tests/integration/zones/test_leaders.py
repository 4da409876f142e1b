"""Where partitions are led."""

from itertools import pairwise

import pytest
import trio
from pamqp.commands import Queue
from structlog.testing import capture_logs

from gateways.kafka.errors import Code
from gateways.kafka.schemas.metadata import ELECT_LEADERS
from gateways.kafka.schemas.produce import PRODUCE
from node.locality.cpu import CpuMeter
from plait.wire.batch import encode_batch
from plait.wire.errors import Unavailable
from tests.integration.kafka.producing import produce_helpers
from tests.integration.zones.cluster import RACKS, in_zones
from tests.sampling import sampled
from tests.sim.environment import EPOCH_MS

pytestmark = pytest.mark.slow

PAUSE_S = 0.05
FOLLOW_S = 3
"""Enough for a move, with `leader_locality_s` 1."""


async def declare(zones, node_id, name, arguments=None):
    amqp = await zones.amqp(node_id)
    await amqp.call(Queue.Declare(queue=name, durable=True, arguments=arguments))
    await zones.settle()


async def quick_admin(zones):
    client = await zones.sdk(1)
    await client.change_cluster_settings({"leader_locality_s": 1})
    return client


async def sender(zones, node_id, name, protocol="amqp"):
    options = {"rack": RACKS[node_id]} if protocol == "sdk" else {}
    client = await getattr(zones, protocol)(node_id, **options)
    if protocol == "sdk":
        queue = await client.queue(name)
        return lambda: queue.publish(b"m")
    if protocol == "redis":
        return lambda: client.call("XADD", name, "*", "data", "m")
    if protocol == "sqs":
        url = (await client.call("GetQueueUrl", QueueName=name))["QueueUrl"]
        return lambda: client.call("SendMessage", QueueUrl=url, MessageBody="m")

    async def send():
        assert await client.confirmed(await client.publish(name))

    return send


async def run_for(duration_s, *senders):
    until_s = trio.current_time() + duration_s
    while trio.current_time() < until_s:
        for send in senders:
            await send()
        await trio.sleep(PAUSE_S)


def set_cpu_use(monkeypatch, node, percent):
    """Simulated nodes use no CPU."""
    clock = node.clock
    monkeypatch.setattr(CpuMeter, "take_percent", lambda self: percent if self._environment.clock is clock else 0)


@in_zones()
async def test_a_queue_is_led_where_it_was_declared_unless_it_is_balanced(zones):
    admin = await zones.sdk(1)
    await admin.set_policy("spread", "^by-policy", {"queue-leader-locator": "balanced"})
    amqp = await zones.amqp(2)
    cases = {"local": {}, "by-argument": {"x-queue-leader-locator": "balanced"}, "by-policy": {}}
    for prefix, arguments in cases.items():
        for number in range(3):
            await amqp.call(Queue.Declare(queue=f"{prefix}-{number}", durable=True, arguments=arguments))
    await zones.settle()

    def leaders(prefix):
        return {zones.leader(f"{prefix}-{number}") for number in range(3)}

    assert leaders("local") == {2}
    assert (await admin.describe("local-0")).details["homes"] == [2]
    assert leaders("by-argument") == leaders("by-policy") == {1, 2, 3}
    await admin.change_cluster_settings({"leader_locality_s": None})
    await zones.settle()
    assert leaders("local") == {1, 2, 3}


@pytest.mark.parametrize("protocol", sampled(["amqp", "sdk", "sqs", "redis"], quick=["amqp", "sqs"]))
@in_zones()
async def test_a_leader_follows_its_publishers_and_stays_when_they_stop(zones, protocol):
    admin = await quick_admin(zones)
    await (admin.topic if protocol == "redis" else admin.queue)("jobs")
    await zones.settle()
    distant = zones.other_than(zones.leader("jobs"))
    await run_for(FOLLOW_S, await sender(zones, distant, "jobs", protocol))
    assert zones.leader("jobs") == distant
    await trio.sleep(FOLLOW_S)
    assert zones.leader("jobs") == distant


@pytest.mark.verify
@in_zones()
async def test_an_sdk_publisher_without_a_rack_goes_to_the_leader_instead(zones):
    admin = await quick_admin(zones)
    await admin.queue("jobs")
    await zones.settle()
    leader = zones.leader("jobs")
    queue = await (await zones.sdk(zones.other_than(leader))).queue("jobs")
    await run_for(2 * FOLLOW_S, lambda: queue.publish(b"m"))
    assert zones.leader("jobs") == leader


@pytest.mark.verify
@in_zones()
async def test_a_kafka_producer_with_outdated_metadata_moves_no_leader(zones):
    admin = await quick_admin(zones)
    await admin.topic("events")
    await zones.settle()
    leader = zones.leader("events")
    kafka = await zones.kafka(zones.other_than(leader))

    async def send():
        response = await kafka.call(
            PRODUCE, 9, **produce_helpers.request("events", bytes(encode_batch([b"m"], EPOCH_MS)))
        )
        assert produce_helpers.result(response).error_code == 0

    await run_for(2 * FOLLOW_S, send)
    assert zones.leader("events") == leader


@in_zones()
async def test_a_drain_of_the_last_active_node_is_refused_at_once(zones):
    admin = await zones.sdk(1)
    for node_id in (1, 2):
        await admin.change_node(node_id, "draining")
    with trio.fail_after(1), pytest.raises(Unavailable, match="last active node"):
        await admin.change_node(3, "draining")


@pytest.mark.verify
@in_zones()
async def test_split_traffic_and_monitoring_move_nothing(zones):
    await quick_admin(zones)
    await declare(zones, 1, "jobs")
    monitor = await zones.sdk(2)
    await run_for(FOLLOW_S, lambda: monitor.describe("jobs"))
    await run_for(FOLLOW_S, await sender(zones, 2, "jobs"), await sender(zones, 3, "jobs"))
    assert zones.replica(1, "jobs").group.term == 2


@pytest.mark.verify
@in_zones()
async def test_clients_that_keep_changing_racks_do_not_make_the_leader_flap(zones):
    await quick_admin(zones)
    await declare(zones, 1, "jobs")
    leaders = [1]
    for node_id in (2, 1) * 5:
        await run_for(FOLLOW_S, await sender(zones, node_id, "jobs"))
        leaders.append(zones.leader("jobs"))
    assert sum(before != after for before, after in pairwise(leaders)) == 2


@in_zones()
@pytest.mark.verify
async def test_a_busy_node_gets_no_leaderships_and_an_overloaded_one_gives_some_up(zones, monkeypatch):
    await quick_admin(zones)
    await declare(zones, 1, "distant")
    names = ["a", "b", "c"]
    for name in names:
        await declare(zones, 2, name)
    senders = [await sender(zones, 2, name) for name in ["distant", *names]]
    set_cpu_use(monkeypatch, zones.nodes[2], 80)
    await run_for(FOLLOW_S, *senders)
    assert [zones.leader(name) for name in ["distant", *names]] == [1, 2, 2, 2]
    set_cpu_use(monkeypatch, zones.nodes[2], 95)
    await run_for(2 * FOLLOW_S, *senders)
    assert {zones.leader(name) for name in names} == {1, 2, 3}


@pytest.mark.verify
@in_zones()
async def test_a_pin_outranks_traffic_and_health_outranks_a_pin(zones):
    admin = await quick_admin(zones)
    await declare(zones, 1, "jobs")
    await admin.set_policy("pin", "^jobs", {"leader_rack": RACKS[3]})
    send = await sender(zones, 1, "jobs")
    await run_for(FOLLOW_S, send)
    assert zones.leader("jobs") == 3
    zones.cut_off(3)
    await run_for(4, send)
    assert zones.leader("jobs") == 1
    zones.internet.heal()
    with trio.fail_after(60):
        while zones.leader("jobs") != 3:
            await zones.settle()


@in_zones()
async def test_a_pinned_topic_needs_no_election_and_a_mistyped_rack_is_reported(zones):
    admin = await zones.sdk(1)
    await admin.topic("events", partitions=3, leader_rack="b")
    await zones.settle()
    kafka = await zones.kafka(1)
    wanted = [{"topic": "events", "partitions": [0, 1, 2]}]
    response = await kafka.call(ELECT_LEADERS, 2, topic_partitions=wanted)
    results = response.replica_election_results[0].partition_result
    assert {each.error_code for each in results} == {Code.ELECTION_NOT_NEEDED}
    assert zones.leader("events") == 2
    changed = await zones.nodes[1].broker.admin.change("events", {"leader_rack": "B"}).wait()
    assert "no host is in rack 'B'" in changed.warnings[0]


@pytest.mark.parametrize("transfer_at", [9, 12])
@in_zones(round_trip_s=0.02)
async def test_a_consumer_keeps_the_order_while_it_and_the_leader_move(zones, transfer_at):
    await declare(zones, 1, "jobs")
    amqp = await zones.amqp(3)
    client = await zones.sdk(1, 2)
    queue = await client.queue("jobs")
    bodies = [b"%d" % number for number in range(40)]
    received = []

    async def publish():
        for number, body in enumerate(bodies):
            await amqp.publish("jobs", body)
            if number == 10:
                zones.gateways[1].suggest_other_hosts()
            if number == transfer_at:
                zones.transfer("jobs", 2)
            await trio.sleep(0.015)

    async with queue.consume() as consumer, trio.open_nursery() as nursery:
        nursery.start_soon(publish)
        for _ in bodies:
            message = await anext(consumer)
            received.append(message.value)
            await message.ack()
    assert received == bodies
    assert client._connection.welcome.node_id == 2


@in_zones(round_trip_s=0.02)
async def test_a_consumer_gets_each_message_once_and_in_order_while_its_node_stops(zones):
    await declare(zones, 1, "jobs")
    amqp = await zones.amqp(3)
    queue = await (await zones.sdk(1, 2, rack="a")).queue("jobs")
    bodies = [b"%d" % number for number in range(40)]
    received = []
    for body in bodies:
        await amqp.publish("jobs", body)

    async def stop():
        await trio.sleep(0.2)
        await zones.nodes[1].hand_over()
        await zones.gateways[1].send_consumers_away()
        await zones.gateways[1].stop()

    async with queue.consume(prefetch=5) as consumer, trio.open_nursery() as nursery:
        nursery.start_soon(stop)
        for _ in bodies:
            message = await anext(consumer)
            received.append((message.value, message.deliveries))
            await trio.sleep(0.02)
            await message.ack()
    assert received == [(body, 1) for body in bodies]


@pytest.fixture
def without_racks(monkeypatch):
    for node_id in RACKS:
        monkeypatch.setitem(RACKS, node_id, "")


@pytest.mark.verify
@pytest.mark.usefixtures("without_racks")
@in_zones()
async def test_without_racks_a_leader_follows_heavy_traffic_to_a_host_with_spare_cpu(zones, monkeypatch):
    await (await quick_admin(zones)).queue("jobs")
    await zones.settle()
    first = zones.leader("jobs")
    entry = zones.other_than(first)
    send = await sender(zones, entry, "jobs", "sqs")
    await run_for(FOLLOW_S, send)
    assert zones.leader("jobs") == first

    heavy = [send] * 6
    set_cpu_use(monkeypatch, zones.nodes[entry], 80)
    with capture_logs() as logged:
        await run_for(FOLLOW_S, *heavy)
    assert [each["nodes"] for each in logged if "no CPU to spare" in each["event"]] == [[entry]]
    assert zones.leader("jobs") == first
    set_cpu_use(monkeypatch, zones.nodes[entry], 50)
    await run_for(FOLLOW_S, *heavy)
    assert zones.leader("jobs") == entry
