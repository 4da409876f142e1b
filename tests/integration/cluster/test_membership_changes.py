"""Changes of nodes and replicas while a node is down, and what the status says about them."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

import plait
from cluster.model.commands import Reassign
from node.monitoring.partition_health import LISTED_UNHEALTHY
from node.monitoring.status import CACHE_MS, CHANNEL
from plait.cli.commands.node import _warnings
from replication.group.driver import Group
from replication.peers.link import PeerLink
from replication.runtime.promise import rejected, resolved
from tests.integration.clusters import POLL_S, WAIT_S, Cluster, running_cluster, until
from tests.integration.simulated_cluster import HOSTS, simulate


async def status_when(client: plait.Client, holds: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
    with trio.fail_after(WAIT_S):
        while not holds(status := await client.cluster_status()):  # noqa: ASYNC110 - polls the broker
            await trio.sleep(POLL_S)
    return status


async def stop(cluster: Cluster, node_id: int) -> None:
    await cluster.kill(node_id)
    await until(lambda: all(not node.peers.is_up(node_id) for node in cluster.nodes))


def problems(status: dict[str, Any], partition: str) -> list[str]:
    return next((each["problems"] for each in status["unhealthy"] if each["partition"] == partition), [])


@pytest.mark.verify
async def test_removal_is_refused_or_deferred_while_another_node_is_down(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        queue = await client.queue("jobs", partitions=3)
        await stop(cluster, 3)
        with pytest.raises(plait.InUse, match="needs its replica on node 2 while node 3 is down"):
            await client.change_node(2, "leaving")
        await (await cluster.leader()).metadata.change_node(2, "leaving")  # as if accepted just before
        status = await status_when(client, lambda found: found["deferred_moves"] and not found["leaderless"])
        assert status["deferral"] == "node 3 is down"
        assert problems(status, "jobs/0") == ["move deferred"]
        for partition in range(3):
            await queue.publish(b"job", partition=partition)
        await cluster.start(3)
        await until(lambda: cluster.node(1).metadata.catalogue.node_was_removed(2))


@pytest.mark.verify
async def test_leader_gives_no_majority_to_a_node_that_went_down_after_the_plan(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        queue = await client.queue("jobs")
        await queue.publish(b"before")
        for node in cluster.nodes:
            node._controller.stop()  # it would redirect the move
        leader = await cluster.leader("jobs")
        gone = next(node.node_id for node in cluster.nodes if node is not leader)
        group = cluster.replica(leader.node_id, "jobs").group
        await stop(cluster, gone)
        await (await cluster.leader()).metadata.submit(Reassign(group.group, 1, [[gone, 1]], [], 0))
        await status_when(client, lambda found: "move deferred" in problems(found, "jobs/0"))
        await queue.publish(b"after")
        assert (len(group.membership.voters), group.membership.joint) == (3, False)
        await cluster.start(gone)
        await until(lambda: not cluster.node(gone).metadata.catalogue.assignments.moving)
        assert list(cluster.replica(gone, "jobs").group.membership.voters.values()) == [gone]


@pytest.mark.verify
@pytest.mark.parametrize("may_learn", [False, pytest.param(True, marks=pytest.mark.verify)])
async def test_replacement_replica_is_not_in_sync_until_it_votes(tmp_path, monkeypatch, may_learn):
    change = Group.change_membership

    def held_back(group, voters, learners):
        if may_learn and voters == group.membership.voters:
            return change(group, voters, learners)
        return rejected(plait.Unavailable("held back"))

    async with (
        running_cluster(tmp_path, nodes=(1, 2, 3, 4)) as cluster,
        plait.connect(cluster.addresses) as client,
    ):
        await (await client.queue("jobs", replicas=3)).publish(b"job")
        catalogue = cluster.node(1).metadata.catalogue
        await until(lambda: len(catalogue.assignment(0).voters) == 3)
        await status_when(client, lambda found: not found["unhealthy"] and not catalogue.assignments.moving)
        for node in cluster.nodes:
            node._controller.stop()
        number = catalogue.topic("jobs").groups[0]
        assignment = catalogue.assignment(number)
        gone = max(set(assignment.nodes) & set(catalogue.assignment(0).voters.values()))
        others = sorted({1, 2, 3, 4} - {gone})
        await stop(cluster, gone)
        await status_when(client, lambda found: not found["leaderless"] and found["under_replicated"])
        monkeypatch.setattr(Group, "change_membership", held_back)
        move = Reassign(number, assignment.epoch, [[node, 1] for node in others], [], 0)
        await (await cluster.leader()).metadata.submit(move)
        group = cluster.replica((await cluster.leader("jobs")).node_id, "jobs").group
        await until(lambda: sum(each.caught_up for each in group.followers()) == 1 + may_learn)
        await trio.sleep(CACHE_MS / 1_000)
        status = await client.cluster_status()
        assert problems(status, "jobs/0") == ["too few replicas"]
        assert problems(status, "catalogue") == ["too few replicas"], "its learner cannot replace a voter"
        monkeypatch.undo()
        await status_when(client, lambda found: not problems(found, "jobs/0"))
        assert sorted(group.membership.voters.values()) == others


@pytest.mark.verify
async def test_replica_counts_warn_the_caller(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        await client.queue("pair", replicas=2)
        assert "queue pair: with 2 replicas, a partition is unavailable while its voter is down" in caplog.text
        queue = await client.queue("jobs", partitions=3)
        await stop(cluster, 3)
        assert "warnings" not in (await client.resize("jobs", replicas=1)).details
        catalogue = cluster.node(1).metadata.catalogue
        groups = catalogue.topic("jobs").groups
        await until(lambda: all(catalogue.assignment(each).nodes in ([1], [2]) for each in groups))
        await until(lambda: not catalogue.assignments.moving)
        for partition in range(3):
            await queue.publish(b"job", partition=partition)
        await client.resize("jobs", replicas=3)
        assert "queue jobs: the change of replicas is deferred while node 3 is down" in caplog.text


@pytest.mark.verify
async def test_changes_to_a_partition_without_a_leader_warn(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses.split(",")[0]) as client:
        await client.queue("lone", partitions=3, replicas=1)
        await stop(cluster, 3)
        await status_when(client, lambda found: found["leaderless"] == 1)
        warnings = (await client.resize("lone", replicas=2)).details["warnings"]
        assert "the change of replicas is deferred while node 3 is down" in warnings
        assert "cannot move until they elect a leader" in " ".join(_warnings(await client.cluster_status(), 3))


async def test_status_lists_a_killed_nodes_partitions_before_it_is_marked_down(tmp_path, monkeypatch):
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses.split(",")[0]) as client:
        await client.queue("jobs", partitions=3)
        await status_when(client, lambda found: not found["unhealthy"])
        with monkeypatch.context() as patch:
            patch.setattr(PeerLink, "mark_down", lambda *_: None)
            await cluster.kill(3)
            status = await client.cluster_status()
        assert status["missing_nodes"] == [3]
        assert all(problems(status, f"jobs/{partition}") for partition in range(3))


@pytest.mark.verify
@pytest.mark.parametrize("is_mixed", [False, pytest.param(True, marks=pytest.mark.verify)])
async def test_status_names_partitions_that_lack_a_leader_or_replicas(tmp_path: Path, is_mixed: bool) -> None:
    async with running_cluster(tmp_path) as cluster:
        if is_mixed:  # version 0.1 does not list what it leads
            cluster.node(2).peers.serve(CHANNEL, lambda *_: resolved(([{}], [])))
        async with plait.connect(cluster.addresses.split(",")[0]) as client:
            await client.queue("lone", partitions=3, replicas=1)
            await client.queue("jobs", partitions=LISTED_UNHEALTHY)
            await status_when(client, lambda found: not found["unhealthy"])
            catalogue = cluster.node(1).metadata.catalogue
            groups = len(list(catalogue.assignments.items()))
            lost = [catalogue.assignment(each).nodes for each in catalogue.topic("lone").groups].index([3])
            await stop(cluster, 3)
            status = await status_when(client, lambda found: found["under_replicated"] == groups - 3)
            assert (status["leaderless"], len(status["unhealthy"])) == (1, LISTED_UNHEALTHY)
            assert status["unhealthy"][:2] == [
                {
                    "partition": f"lone/{lost}",
                    "problems": ["no leader"],
                    "replicas": [3],
                    "in_sync": [],
                    "wanted": 1,
                },
                {
                    "partition": "catalogue",
                    "problems": ["too few replicas"],
                    "replicas": [1, 2, 3],
                    "in_sync": [1, 2],
                    "wanted": 3,
                },
            ]
            await stop(cluster, 2)
            status = await status_when(client, lambda found: found["leaderless"] == groups - 1)
            assert (status["has_majority"], problems(status, "jobs/0")) == (False, ["no leader"])


def test_no_node_may_leave_just_after_another_was_killed():
    async def scenario(world):
        await trio.sleep(5)
        leader = world.nodes[1].metadata.leader
        killed, other = sorted(HOSTS.keys() - {leader})
        async with world.client(leader) as client:
            await client.queue("jobs")
            world.cut_off(killed)
            world.internet.reset(HOSTS[killed])
            await trio.sleep(0.05)
            assert not world.nodes[leader].metadata.unreachable_nodes()
            with pytest.raises(plait.InUse, match=f"while node {killed} is down"):
                await client.change_node(other, "leaving")

    simulate(1, scenario)
