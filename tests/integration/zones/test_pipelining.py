"""Several batches in flight keep their order, and are stored once."""

import pytest
import trio
from pamqp.commands import Basic, Queue

from tests.integration.zones.cluster import in_zones

ROUND_TRIP_S = 0.04
PAUSE_S = 0.003
BODIES = [b"%d" % number for number in range(80)]
FAULTS = {
    "transfer": lambda zones, leader, other: zones.transfer("jobs", other),
    "cut off": lambda zones, leader, other: zones.cut_off(leader),
}


async def drain(amqp):
    declared = await amqp.call(Queue.Declare(queue="jobs", passive=True))
    await amqp.call(Basic.Consume(queue="jobs", no_ack=True))
    return [(await amqp.delivery()).body for _ in range(declared.message_count)]


async def send_through_fault(zones, entry, send, fault):
    leader = zones.leader("jobs")
    for number, body in enumerate(BODIES):
        if number == len(BODIES) // 2:
            FAULTS[fault](zones, leader, zones.other_than(leader, entry))
        await send(body)
        await trio.sleep(PAUSE_S)


@pytest.mark.parametrize("fault", FAULTS)
@in_zones(round_trip_s=ROUND_TRIP_S)
async def test_amqp_publishes_across_a_leader_change(zones, fault):
    await (await zones.amqp(1)).call(Queue.Declare(queue="jobs", durable=True))
    await zones.settle()
    amqp = await zones.amqp(2)
    await send_through_fault(zones, 2, lambda body: amqp.publish("jobs", body), fault)
    assert all([await amqp.confirmed(number + 1) for number in range(len(BODIES))])
    assert await drain(amqp) == BODIES


@pytest.mark.parametrize("fault", FAULTS)
@in_zones(round_trip_s=ROUND_TRIP_S)
async def test_xadds_across_a_leader_change(zones, fault):
    await (await zones.sdk(1)).topic("jobs")
    await zones.settle()
    entry = zones.other_than(zones.leader("jobs"))
    clients = {body: await zones.redis(entry) for body in BODIES}
    await send_through_fault(zones, entry, lambda body: clients[body].send("XADD", "jobs", "*", "n", body), fault)
    added = [[await client.receive(), [b"n", body]] for body, client in clients.items()]
    assert await clients[b"0"].call("XRANGE", "jobs", "-", "+") == added


@in_zones(round_trip_s=ROUND_TRIP_S)
async def test_an_xadd_follows_one_that_stored_nothing(zones):
    first = await zones.redis(1)
    await first.call("XADD", "jobs", "5-0", "n", "old")
    second = await zones.redis(1)
    await first.send("XADD", "jobs", "4-0", "n", "refused")
    await trio.sleep(PAUSE_S)
    assert await second.call("XADD", "jobs", "6-0", "n", "new") == b"6-0"
    assert await second.call("XLEN", "jobs") == 2


@in_zones(round_trip_s=ROUND_TRIP_S)
async def test_a_full_queue_keeps_the_oldest_messages(zones):
    arguments = {"x-max-length": 23, "x-overflow": "reject-publish"}
    await (await zones.amqp(1)).call(Queue.Declare(queue="jobs", durable=True, arguments=arguments))
    await zones.settle()
    amqp = await zones.amqp(2)
    for body in BODIES:
        await amqp.publish("jobs", body)
        await trio.sleep(PAUSE_S / 3)
    confirmed = [body for number, body in enumerate(BODIES, 1) if await amqp.confirmed(number)]
    assert confirmed == BODIES[:23]
    assert await drain(amqp) == confirmed
