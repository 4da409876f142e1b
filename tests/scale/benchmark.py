"""Counts what one simulated cluster costs: idle, for each request, and while hosts are down."""

import gc
import resource

import trio

from tests.scale.meters import calls_for, counting, frames_in_window
from tests.scale.requests import prepare_requests

TOPIC_PARTITIONS = 100
PERIOD_S = 5
"""A multiple of the timers' intervals, except for the load survey's."""
BACKED_OFF_S = 8
PUBLISHERS = 4


async def measure(world, partitions, report, with_faults):
    """Call `report(name, figure)` with each result."""
    report("Shards", len(world.nodes()))
    gc.collect()
    admin = world.nodes()[0].broker.admin
    names = [f"topic-{number}" for number in range(partitions // TOPIC_PARTITIONS)]
    for created in [admin.create("topic", name, {"partitions": TOPIC_PARTITIONS}) for name in names]:
        await created.wait()
    requests = await prepare_requests(world)
    _report_size(world, report)
    await _report_steady(world, "Idle", report)
    heartbeats = await frames_in_window(world)
    for name, request in requests.items():
        report(f"{name}: frames", await frames_in_window(world, request) - heartbeats)
    for name, request in requests.items():
        report(f"{name}: calls", await calls_for(world, request))
    last = max(world.counts)
    await _report_restart(world, last, report)
    world.cut_power(last)
    await trio.sleep(BACKED_OFF_S)
    await world.settle()
    await _report_steady(world, "One host down", report)
    if with_faults:
        await world.bring_up(last)
        await survive_faults(world, report)


def _report_size(world, report):
    nodes = world.nodes()
    links = [node.peers.link(peer) for node in nodes for peer in node.peers.nodes_known()]
    connections = sum(each is not None for link in links for each in link.connections.values())
    report("Peer connections per shard", connections / len(nodes))
    report("Memory per shard, MB", resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1_000 / len(nodes))
    gc.collect()  # the simulator turns automatic collection off


async def _report_steady(world, name, report):
    shards = len(world.nodes())
    hosts = shards / world.counts[1]
    with counting(world) as cost:
        await trio.sleep(PERIOD_S)
    report(f"{name}: frames/s per host, to other hosts", cost.between_hosts / hosts / PERIOD_S)
    report(f"{name}: frames/s per shard, within its host", cost.within_hosts / shards / PERIOD_S)
    report(f"{name}: calls/s per shard", cost.calls / shards / PERIOD_S)


async def _report_restart(world, host, report):
    with counting(world) as cost:
        await world.restart(host)
    report("Restarting one host: frames per shard", (cost.between_hosts + cost.within_hosts) / len(world.nodes()))
    report("Restarting one host: calls per shard", cost.calls / len(world.nodes()))


async def survive_faults(world, report):
    """Restart every host in turn and then lose a zone, under load. Nothing may be lost."""
    partitions = len(world.nodes())
    zone = [host for host in world.counts if world.zone_of(host) == "a"]
    await world.publish("jobs", partitions, rounds=1)
    async with world.under_load("jobs", partitions, PUBLISHERS):
        began_s = trio.current_time()
        for host in world.counts:
            await world.restart(host)
            report("Rolling restart: hosts", host)
            if host % 6 == 0:
                gc.collect()
        report("Rolling restart: seconds", trio.current_time() - began_s)
        began_s = trio.current_time()
        world.cut_power(*zone)
        await world.until(lambda: _all_are_led(world))
        report("Loss of a zone: seconds until every partition has a leader", trio.current_time() - began_s)
        await world.publish("jobs", partitions, rounds=1)
    await world.check_queues()
    report("Confirmed messages, all delivered once", len(world.confirmed["jobs"]))
    report("Healthy nodes declared down", len(world.false_alarms))


def _all_are_led(world):
    led = {group.group for node in world.nodes() for group in node.groups.opened.values() if group.ready}
    return all(group in led for group, _ in world.catalogue().assignments.items())
