"""When replicas are compared, and what a comparison of a healthy cluster reports. All times are simulated."""

import pytest
import trio

from cluster.catalogue.machine import Catalogue
from cluster.model.features import FEATURES, FLOOR
from node.comparison import hashes
from replication.group.driver import Group
from tests.integration.comparison.test_repair import fill, lose_messages
from tests.integration.comparison.world import counts, findings, simulate, until

pytestmark = pytest.mark.slow


def test_idle_groups_are_compared_without_being_woken_or_written_to():
    async def scenario(world):
        async with world.client() as client:
            await client.topic("events", partitions=40)
            await client.queue("alone", replicas=1)
            await trio.sleep(5)
            groups = [
                group for node in world.nodes.values() for group in node.groups.opened.values() if group.group
            ]
            before = [(group.last_index, group.core.heard_ns) for group in groups]

            comparison = await client.compare_replicas()

        assert counts(comparison) == {"equal": 42, "unreplicated": 1}
        assert [(group.last_index, group.core.heard_ns) for group in groups] == before

    simulate(scenario)


def test_busy_groups_with_different_snapshots_are_equal():
    async def scenario(world):
        async def work(queue):
            while True:
                await queue.publish(b"job")
                for message in await queue.receive(1, wait_s=0):
                    await (message.ack() if world.random.random() < 0.8 else message.nack())

        async with world.client() as client, trio.open_nursery() as nursery:
            queue = await client.queue("jobs")
            for _ in range(3):
                nursery.start_soon(work, queue)
            for node_id in world.nodes:
                await world.flush(node_id, "jobs")
                index = world.group(1, "jobs").applied_index
                comparison = await client.compare_replicas()
                assert (counts(comparison), comparison["found"]) == ({"equal": 3}, 0)
                assert world.group(1, "jobs").applied_index > index
            nursery.cancel_scope.cancel()

    simulate(scenario)


def test_groups_are_found_whose_replicas_are_not_on_the_catalogues_leader():
    async def scenario(world):
        async with world.client() as client:
            await client.topic("events", partitions=10, replicas=2)
            await world.kill(5)
            await world.start(5)
            assert counts(await client.compare_replicas()) == {"equal": 12}

    simulate(scenario, size=5)


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("down", "node 3: it is unreachable"),
        ("fenced", "node 3: its replica is out of service"),
        ("behind", "node 3: its replica has not reached the compared index"),
        ("unreadable", "node 3: its state cannot be hashed: ZeroDivisionError('division by zero')"),
    ],
)
def test_replica_that_gives_no_hash_is_neither_equal_nor_different(fault, reason):
    def unreadable():
        yield 1 / 0

    async def scenario(world):
        async with world.client(1) as client:
            queue = await fill(client)
            await world.lead("catalogue", 1)
            await world.lead("jobs", 1)
            if fault == "down":
                await world.kill(3)
                await trio.sleep(3)
            elif fault == "fenced":
                world.group(3, "jobs").fence("a test")
            elif fault == "behind":
                world.group(3, "jobs")._catching_up = True
                await queue.publish(b"not applied on node 3")
            else:
                world.partition(3, "jobs").snapshot = unreadable

            comparison = await client.compare_replicas()

        assert {"partition": "jobs/0", "reason": reason} in comparison["last"]["unknown_groups"]
        assert counts(comparison) == ({"unknown": 3} if fault == "down" else {"equal": 2, "unknown": 1})
        assert comparison["found"] == 0

    simulate(scenario)


def test_different_hashes_from_different_versions_raise_no_alarm(monkeypatch):
    async def scenario(world):
        hash_all = hashes.ReplicaHashes._hash_all

        async def as_another_version(self, targets, states):
            encoded = await hash_all(self, targets, states)
            other = hashes.__version__.replace(".", "-").encode()
            return encoded.replace(hashes.__version__.encode(), other) if self._node_id == 3 else encoded

        monkeypatch.setattr(hashes.ReplicaHashes, "_hash_all", as_another_version)
        async with world.client() as client:
            await fill(client)
            lose_messages(world, 3, 1)
            comparison = await client.compare_replicas()
        assert (counts(comparison), comparison["found"]) == ({"equal": 2, "unknown": 1}, 0)
        assert "different versions" in comparison["last"]["unknown_groups"][0]["reason"]

    simulate(scenario)


@pytest.mark.verify
def test_background_comparison_repairs_although_nodes_restart_more_often():
    async def scenario(world):
        async with world.client() as client:
            await fill(client)
            await client.change_cluster_settings({"compare_interval_s": 60})
            lose_messages(world, 3, 5)
            await world.flush(3, "jobs")
            assert world.comparisons.last is None
            for _ in range(4):
                leader = world.leader("catalogue")
                await world.kill(leader)
                await world.start(leader)
                await trio.sleep(20)
            assert findings((await client.cluster_status())["comparison"]) == [("jobs/0", "repaired", [3])]

    simulate(scenario)


def test_raising_the_level_compares_the_replicas(monkeypatch):
    level = FLOOR
    supported = property(lambda catalogue: min(level, catalogue.node_table.features))
    monkeypatch.setattr(Catalogue, "features_supported", supported)

    async def scenario(world):
        nonlocal level
        async with world.client(deadline_s=2) as client:
            await fill(client)
            lose_messages(world, 3, 5)
            assert world.comparisons.last is None

            level = FEATURES
            for node in world.nodes.values():
                node._feature_upgrader.reconcile()

            await until(lambda: world.comparisons.last is not None, limit_s=5)
            assert findings((await client.cluster_status())["comparison"]) == [("jobs/0", "repaired", [3])]

    simulate(scenario)


@pytest.mark.verify
def test_comparison_continues_when_the_catalogues_leader_dies(monkeypatch):
    async def scenario(world):
        state_at = Group.state_at
        hashed = []
        monkeypatch.setattr(Group, "state_at", lambda group, index: hashed.append(group) or state_at(group, index))

        async def restart_leader():
            await until(lambda: len(hashed) > 20)
            leader = world.leader("catalogue")
            assert world.comparisons.last is None
            await world.kill(leader)
            await world.start(leader)

        async with world.client() as client, trio.open_nursery() as nursery:
            await client.topic("events", partitions=128)
            await trio.sleep(5)
            nursery.start_soon(restart_leader)
            progress = []
            comparison = await client.compare_replicas(on_progress=lambda *numbers: progress.append(numbers))
        assert counts(comparison) == {"equal": 130}
        assert {total for _, total in progress} <= {130}

    simulate(scenario)


def test_single_node_has_nothing_to_compare():
    async def scenario(world):
        async with world.client(1) as client:
            await client.queue("jobs")
            await client.change_cluster_settings({"compare_interval_s": 1})
            await trio.sleep(10)
            assert world.comparisons.last is None
            assert counts(await client.compare_replicas()) == {"unreplicated": 3}

    simulate(scenario, size=1)


@pytest.mark.parametrize("behind", [0, 1])
def test_replica_that_is_asked_for_its_state_while_it_opens_skips_no_entry(monkeypatch, behind):
    recover = Group._recover

    async def recover_when_asked(group, initial):
        group.state_at(group._log.snapshot_index - behind)
        return await recover(group, initial)

    async def scenario(world):
        async with world.client(1) as client:
            queue = await fill(client)
            await world.lead("jobs", 1)
            await until(lambda: world.group(3, "jobs").applied_index == world.group(1, "jobs").applied_index)
            await world.flush(3, "jobs")
            await world.kill(3)
            with monkeypatch.context() as patch:
                patch.setattr(Group, "_recover", recover_when_asked)
                await world.start(3)
                await trio.sleep(3)
            await queue.publish(b"next")
            await trio.sleep(1)
            assert (await client.compare_replicas())["found"] == 0
            assert world.partition(3, "jobs").state.next_offset == world.partition(1, "jobs").state.next_offset

    simulate(scenario)
