"""A replica that differs is noticed and rebuilt. All times are simulated."""

import errno

import pytest
import trio
import trio.lowlevel

import plait
from cluster.catalogue.machine import COORDINATOR_TOPIC
from cluster.catalogue.redis_keys import STRINGS_TOPIC
from node.redis_strings.operations import Operation, Value
from node.state.machine import PartitionState
from plait.wire.errors import Unavailable
from replication.storage import diverged, snapshot_install
from tests.integration.comparison.world import counts, findings, simulate, until
from tests.sampling import sampled, sampled_grid

VALUES = [b"message %d" % number for number in range(20)]


async def drain(client, name="jobs"):
    queue = await client.queue(name)
    values = []
    while messages := await queue.receive(100, wait_s=1):
        for message in messages:
            values.append(message.value)
            await message.ack()
    return values


async def fill(client, name="jobs", **settings):
    queue = await client.queue(name, **settings)
    for value in VALUES:
        await queue.publish(value)
    await trio.sleep(1)
    return queue


def lose_messages(world, node_id, count, name="jobs"):
    """Make one replica forget its first messages, as a bug in its state machine might."""
    state = world.partition(node_id, name).state
    state.shared[""].skip(0, count - 1)
    state._trim_settled()


class CatalogueMutant:
    name = partition = "catalogue"

    async def prepare(self, world, client):
        await client.queue("jobs")

    async def change(self, world, client):
        await client.set_policy("short", "^jobs", {"max-length": 5})

    async def check(self, world, client):
        assert [policy["name"] for policy in await client.policies()] == ["short"]


class QueueMutant:
    name, partition = "jobs", "jobs/0"

    async def prepare(self, world, client):
        await fill(client)

    async def change(self, world, client):
        queue = await client.queue("jobs")
        await queue.purge()
        await queue.publish(b"after the purge")

    async def check(self, world, client):
        assert await drain(client) == [b"after the purge"]


class TopicMutant:
    name, partition = "events", "events/0"

    async def prepare(self, world, client):
        topic = await client.topic("events")
        for value in VALUES:
            await topic.publish(value)

    async def change(self, world, client):
        await client.change("events", retention_bytes=1)
        await until(lambda: world.partition(world.leader("events"), "events").state.start_offset > 0, 900)
        await client.change("events", retention_bytes=None)

    async def check(self, world, client):
        assert len({world.partition(node_id, "events").state.start_offset for node_id in world.nodes}) == 1


class CoordinatorMutant:
    name, partition = COORDINATOR_TOPIC, f"{COORDINATOR_TOPIC}/0"

    async def prepare(self, world, client):
        await (await client.topic("events")).publish(b"one")

    async def change(self, world, client):
        await world.nodes[1].broker.offsets.commit("billing", "events", [(0, 1)]).wait()

    async def check(self, world, client):
        assert await world.nodes[1].broker.offsets.committed("billing", "events").wait() == [(0, 1)]


class StringsMutant:
    name, partition = STRINGS_TOPIC, f"{STRINGS_TOPIC}/0"
    large = b"x" * 100_000

    async def prepare(self, world, client):
        await world.nodes[1].broker.strings.run([Operation("set", ["large"], [Value(self.large)])])

    async def change(self, world, client):
        await world.nodes[1].broker.strings.run([Operation("set", ["small"], [Value(b"value")])])

    async def check(self, world, client):
        outcomes = await world.nodes[1].broker.strings.run([Operation("get", ["small", "large"])])
        assert [bytes(value.data) for value in outcomes.items[0].values] == [b"value", self.large]


@sampled_grid(
    kind=[CatalogueMutant, QueueMutant, TopicMutant, CoordinatorMutant, StringsMutant], leads=[True, False]
)
def test_mutant_of_each_state_machine_is_noticed_and_repaired(kind, leads):
    mutant = kind()

    async def scenario(world):
        async with world.client(1) as client:
            await mutant.prepare(world, client)
            await world.lead(mutant.name, 1)
            world.skip_next_command(3, mutant.name)
            await mutant.change(world, client)
            await trio.sleep(1)
            if leads:
                await world.lead(mutant.name, 3)
            assert len(set(world.states(mutant.name).values())) == 2

            comparison = await client.compare_replicas()

        assert findings(comparison) == [(mutant.partition, "repaired", [3])]
        assert comparison["mismatches"][0]["sides"] == [[1, 2], [3]]
        assert counts(comparison) == {"equal": len(world.nodes[1].groups.opened)}
        await world.lead(mutant.name, 3)
        assert len(set(world.states(mutant.name).values())) == 1
        async with world.client(3) as client:
            await mutant.check(world, client)
        assert [bool(world.kept_files(node_id)) for node_id in (1, 2, 3)] == [False, False, True]

    simulate(scenario)


def test_rebuild_brings_back_messages_that_the_replica_had_deleted():
    async def scenario(world):
        async with world.client() as client:
            await fill(client)
            await world.lead("jobs", 1)
            lose_messages(world, 3, len(VALUES))
            await world.flush(3, "jobs")
            assert not any(b"message 7" in world.disks[3].content(name) for name in segments(world, 3))

            await client.compare_replicas()

            await world.lead("jobs", 3)
            assert await drain(client) == VALUES

    simulate(scenario)


def segments(world, node_id):
    return [f"segments/{name}" for name in world.disks[node_id].list("segments")]


def kept_states(world, node_id):
    names = [name for name in world.kept_files(node_id) if name.endswith(".state")]
    return [world.disks[node_id].content(f"{diverged.FOLDER}/{name}") for name in names]


def test_old_state_and_messages_that_only_it_had_are_kept():
    async def scenario(world):
        async with world.client() as client:
            queue = await fill(client)
            await world.lead("jobs", 1)
            world.skip_next_command(3, "jobs")
            await queue.purge()
            await trio.sleep(1)
            old_state = world.states("jobs")[3]

            await client.compare_replicas()

            await world.flush(3, "jobs")
            await world.kill(3)
            await world.start(3)
        kept = {name: world.disks[3].content(f"{diverged.FOLDER}/{name}") for name in world.kept_files(3)}
        assert kept_states(world, 3) == [old_state]
        state = PartitionState(is_queue=True)
        state.restore(old_state)
        assert state.backlog_records() == len(VALUES)
        assert all(value in b"".join(kept.values()) for value in VALUES)

    simulate(scenario)


def block_keeping(monkeypatch):
    """Keep rebuilds from finishing, as a full disk would. Return a function that ends that."""

    def keep_copy(*arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(snapshot_install, "keep_copy", keep_copy)
    return monkeypatch.undo


async def never_install(group, offer):
    await trio.sleep_forever()


@pytest.mark.verify
@pytest.mark.parametrize(
    "flushes", sampled([False, True], quick=[True]), ids=["mark in the WAL", "mark in a snapshot file"]
)
def test_replica_serves_nothing_until_it_is_rebuilt_even_after_a_restart(monkeypatch, flushes):
    async def scenario(world):
        async with world.client(1) as client:
            await fill(client)
            await world.lead("catalogue", 1)
            await world.lead("jobs", 3)
            lose_messages(world, 3, 5)
            await world.flush(3, "jobs")
            if flushes:
                unblock = block_keeping(monkeypatch)
            else:
                monkeypatch.setattr("replication.group.driver.Group._install", never_install)
                unblock = monkeypatch.undo

            comparison = await client.compare_replicas()

            assert findings(comparison) == [("jobs/0", "rebuilding", [3])]
            assert counts(comparison) == {"equal": 2, "different": 1}
            for _ in range(2):
                assert world.leader("jobs") in (1, 2)
                assert not world.partition(3, "jobs").is_current_follower()
                with pytest.raises(Unavailable):
                    await world.group(world.leader("jobs"), "jobs").transfer(world.group(3, "jobs").replica).wait()
                await world.kill(3)
                await world.start(3)
                await trio.sleep(3)
            await world.kill(3)
            unblock()
            await world.start(3)
            await until(lambda: not world.comparisons.mismatches)
            await world.lead("jobs", 3)
            assert await drain(client) == VALUES
        assert world.kept_files(3)

    simulate(scenario)


@pytest.mark.verify
def test_node_with_a_diverged_catalogue_is_not_ready_and_gives_no_final_answers(monkeypatch):
    async def scenario(world):
        async with world.client(1) as client:
            await world.lead("catalogue", 1)
            world.skip_next_command(3, "catalogue")
            await client.queue("jobs")
            unblock = block_keeping(monkeypatch)

            await client.compare_replicas()

            assert "being rebuilt" in world.nodes[3].health.readiness_failures()[0]
            with pytest.raises(Unavailable, match="rebuilding its catalogue"):
                await world.nodes[3].broker.admin.describe("jobs").wait()
            await world.kill(3)
            unblock()
            await world.start(3)
            assert counts(await client.compare_replicas()) == {"equal": 3}
            assert world.nodes[3].health.readiness_failures() == []

    simulate(scenario)


def test_partition_does_not_wait_for_a_version_that_only_the_diverged_catalogue_had():
    async def scenario(world):
        async with world.client(3) as client:
            await fill(client)
            await world.lead("catalogue", 1)
            await world.lead("jobs", 3)
            world.nodes[3].metadata.catalogue.version += 50
            await client.change("jobs", max_deliveries=7)
            await trio.sleep(1)
            ahead = world.nodes[3].metadata.catalogue.version
            assert world.partition(1, "jobs").state.barrier_version > world.nodes[1].metadata.catalogue.version

            await client.compare_replicas()

            assert all(node.metadata.catalogue.version >= ahead for node in world.nodes.values())
            await world.lead("jobs", 2)
            assert await drain(client) == VALUES

    simulate(scenario)


@pytest.mark.verify
@pytest.mark.parametrize("kept", sampled([1, 2, 3], quick=[2]))
def test_without_a_majority_nothing_changes_until_an_administrator_chooses(kept):
    lost = {1: 0, 2: 3, 3: 6}

    async def scenario(world):
        async with world.client() as client:
            await fill(client)
            await world.lead("jobs", 2)
            lose_messages(world, 2, lost[2])
            lose_messages(world, 3, lost[3])
            before = world.states("jobs")

            comparison = await client.compare_replicas()
            await trio.sleep(60)

            assert findings(comparison) == [("jobs/0", "no majority", [])]
            assert comparison["mismatches"][0]["leader"] == 2
            assert counts(comparison) == {"equal": 2, "different": 1}
            assert world.states("jobs") == before
            assert {node_id: kept_states(world, node_id) for node_id in world.nodes} == {
                node_id: [state] for node_id, state in before.items()
            }

            comparison = await client.compare_replicas(keep={"jobs/0": kept})

            assert findings(comparison) == [("jobs/0", "repaired", sorted({1, 2, 3} - {kept}))]
            assert comparison["found"] == 1
            await world.lead("jobs", kept % 3 + 1)
            assert await drain(client) == VALUES[lost[kept] :]

    simulate(scenario)


@pytest.mark.verify
def test_two_replicas_that_differ_wait_for_the_third():
    async def scenario(world):
        async with world.client(1) as client:
            await fill(client)
            await world.lead("catalogue", 1)
            await world.lead("jobs", 1)
            lose_messages(world, 1, 5)
            await world.kill(3)

            assert findings(await client.compare_replicas()) == [("jobs/0", "no majority", [])]
            with pytest.raises(plait.InUse, match="node 3 has a replica of 'jobs/0' and is down"):
                await client.compare_replicas(keep={"jobs/0": 1})
            await world.start(3)
            await until(lambda: not world.comparisons.mismatches)

            assert findings((await client.cluster_status())["comparison"]) == [("jobs/0", "repaired", [1])]
            assert await drain(client) == VALUES

    simulate(scenario)


@pytest.mark.verify
def test_two_of_five_that_agree_with_each_other_are_rebuilt_although_one_leads():
    async def scenario(world):
        async with world.client() as client:
            await fill(client, replicas=5)
            await world.lead("jobs", 4)
            lose_messages(world, 4, 5)
            lose_messages(world, 5, 5)

            assert findings(await client.compare_replicas()) == [("jobs/0", "repaired", [4, 5])]

            await world.lead("jobs", 5)
            assert await drain(client) == VALUES

    simulate(scenario, size=5)


@pytest.mark.verify
def test_wrong_choice_is_refused_and_changes_nothing():
    async def scenario(world):
        async with world.client() as client:
            await fill(client, replicas=2)
            first, second = world.holders("jobs")
            (other,) = set(world.nodes) - {first, second}
            lose_messages(world, first, 5)
            await client.compare_replicas()

            with pytest.raises(plait.BadRequest, match=rf"node {other} has no replica of 'jobs/0'"):
                await client.compare_replicas(keep={"jobs/0": other})
            with pytest.raises(plait.NotFound, match=r"'catalogue' is not a partition .* Those are: jobs/0"):
                await client.compare_replicas(keep={"jobs/0": first, "catalogue": 1})
            with pytest.raises(plait.BadRequest, match="to a node id"):
                await client.compare_replicas(keep={"jobs/0": "two"})
            assert findings(await client.compare_replicas()) == [("jobs/0", "no majority", [])]

            await client.compare_replicas(keep={"jobs/0": second})
            assert await drain(client) == VALUES

    simulate(scenario)


@pytest.mark.verify
def test_replica_that_is_added_later_makes_no_majority():
    async def scenario(world):
        async with world.client() as client:
            await fill(client, replicas=2)
            leader = world.leader("jobs")
            (follower,) = set(world.holders("jobs")) - {leader}
            lose_messages(world, leader, 5)
            await client.compare_replicas()

            await client.resize("jobs", replicas=3)
            await until(lambda: len(world.group(leader, "jobs").membership.voters) == 3)

            assert findings(await client.compare_replicas()) == [("jobs/0", "no majority", [])]
            await client.compare_replicas(keep={"jobs/0": follower})
            assert await drain(client) == VALUES

    simulate(scenario)


def test_deleting_the_queue_ends_its_mismatch():
    async def scenario(world):
        async with world.client() as client:
            await fill(client, replicas=2)
            lose_messages(world, world.holders("jobs")[0], 5)
            assert (await client.compare_replicas())["mismatched"] == 1

            await client.delete("jobs")

            comparison = await client.compare_replicas()
        assert (comparison["mismatched"], comparison["found"], counts(comparison)) == (0, 1, {"equal": 2})

    simulate(scenario)


@pytest.mark.verify
def test_fault_that_keeps_coming_back_keeps_the_first_copies_and_the_last():
    async def scenario(world):
        async with world.client() as client:
            await fill(client)
            await world.lead("jobs", 1)
            indexes = []
            for _ in range(5):
                await (await client.queue("jobs")).publish(b"more")
                await trio.sleep(1)
                lose_messages(world, 3, 5)
                indexes.append((await client.compare_replicas())["mismatches"][0]["index"])
        kept = [name for name in world.kept_files(3) if name.endswith(".state")]
        assert [int(name.removesuffix(".state").split("-")[-1]) for name in kept] == [*indexes[:2], indexes[-1]]

    simulate(scenario)


@pytest.mark.verify
@pytest.mark.parametrize("seed", sampled(range(40), [0]))
def test_crash_during_a_repair_loses_nothing(seed):
    async def scenario(world):
        published = list(VALUES)

        async def publish(queue):
            for number in range(100):
                await queue.publish(b"later %d" % number)
                published.append(b"later %d" % number)
                await trio.sleep(0.01)

        async with world.client() as client:
            queue = await fill(client)
            diverging, crashing = world.random.choice([1, 2, 3]), world.random.choice([1, 2, 3])
            lose_messages(world, diverging, 5)
            await world.flush(diverging, "jobs")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(publish, queue)
                nursery.start_soon(client.compare_replicas)
                await trio.sleep(world.random.uniform(0, 0.5))
                await world.kill(crashing)
                await trio.sleep(world.random.uniform(0, 3))
                await world.start(crashing)

            comparison = await client.compare_replicas()

            assert findings(comparison) == [("jobs/0", "repaired", [diverging])]
            await world.lead("jobs", diverging)
            assert await drain(client) == published

    simulate(scenario, seed=seed)
