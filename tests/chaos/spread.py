"""Checks that the replicas have spread: one per zone for every partition, and evenly within each zone."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

import trio

from plait.client.client import Client
from plait.wire.errors import NotFound
from tests.chaos.boxes import BoxFailed
from tests.chaos.fleet import Fleet
from tests.chaos.zones import RACKS

SPREAD_S = 120.0
"""Timeout for the replicas to spread."""
POLL_S = 1.0


async def until_spread(fleet: Fleet) -> None:
    """Raises BoxFailed on timeout."""
    problems = ["the cluster gives no status"]
    with trio.move_on_after(SPREAD_S):
        while problems := await fleet.ask(partial(_problems, fleet)):
            fleet.events.note("spreading", problems[:3])
            await trio.sleep(POLL_S)
    if problems:
        raise BoxFailed(f"the replicas have not spread within {SPREAD_S:g} s: {'; '.join(problems)}")


def uneven_zones(counts: Mapping[str, Sequence[int]]) -> Iterator[str]:
    """`counts` has the replica counts of each zone's hosts. Unlike `describe`, they include internal groups."""
    totals = {rack: sum(of_hosts) for rack, of_hosts in counts.items()}
    if len(set(totals.values())) > 1:
        yield f"the zones have {totals} replicas"
    for rack, of_hosts in counts.items():
        if max(of_hosts) - min(of_hosts) > 1:
            yield f"the hosts of {rack} have {of_hosts} replicas"


def misplaced_partitions(replicas: Mapping[str, Sequence[int]], racks: Mapping[int, str]) -> Iterator[str]:
    """`replicas` has the nodes of each partition, and `racks` the rack of each member's nodes."""
    for partition, nodes in replicas.items():
        found = sorted(racks.get(node, f"lost node {node}") for node in nodes)
        if found != sorted(RACKS):
            yield f"{partition} has replicas in {found}"


async def _problems(fleet: Fleet, client: Client) -> list[str]:
    status = await client.cluster_status()
    if status["unhealthy"]:
        return [f"{each['partition']}: {each['problems']}" for each in status["unhealthy"]]
    hosts = {host["node"]: host for host in status["nodes"] if host["heard"]}
    counts: dict[str, list[int]] = {rack: [] for rack in RACKS}
    racks: dict[int, str] = {}
    for box in fleet.members:
        host = hosts.get(box.node_id)
        if host is None:
            return [f"{box} gives no status"]
        nodes = host.get("shards", [host])
        catalogue_replicas = len(nodes)
        counts[fleet.rack(box)].append(host["replicas"] - catalogue_replicas)
        for node in nodes:
            racks[node["node"]] = fleet.rack(box)
    if uneven := list(uneven_zones(counts)):
        return uneven
    replicas = await _replicas(client)
    fleet.events.note("replicas", counts, f"{len(replicas)} partitions")
    return list(misplaced_partitions(replicas, racks))


async def _replicas(client: Client) -> dict[str, list[int]]:
    found: dict[str, list[int]] = {}
    for listed in await client.list():
        with suppress(NotFound):  # the load also deletes topics
            described = await client.describe(listed.name)
            for each in described.details["partitions_detail"]:
                found[f"{listed.name}/{each['partition']}"] = each["replicas"]
    return found
