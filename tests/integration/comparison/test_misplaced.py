"""A node whose catalogue had other queues than the cluster serves the right ones after the repair."""

from contextlib import suppress

import pytest
import trio
from msgspec.structs import replace

from cluster.catalogue import topic_changes
from cluster.model.commands import CreateTopic, DeleteTopic, encode_command
from node.redis_strings.operations import Operation, Value
from plait.wire.errors import PlaitError
from tests.integration.comparison.test_repair import VALUES, drain, fill
from tests.integration.comparison.world import counts, findings, simulate
from tests.integration.nodes import batch_of
from tests.sampling import sampled

pytestmark = pytest.mark.slow

FAULTS = ["missed creation", "extra creation", "missed deletion", "extra deletion"]


def apply_only_on(world, node_id, command):
    """Change one node's catalogue as if its log had one more command."""
    metadata = world.nodes[node_id].metadata
    index = metadata.catalogue.applied_index
    metadata.apply_command(index + 1, encode_command(command))
    metadata.catalogue.applied_index = index


async def diverge(world, client, fault):
    """Make the catalogue of node 3 differ."""
    name = f"name-{world.random.getrandbits(32)}"
    kind = world.random.choice(["topic", "queue"])
    settings = {"partitions": world.random.randint(1, 3)}
    create = client.topic if kind == "topic" else client.queue
    if fault == "missed creation":
        world.skip_next_command(3, "catalogue")
        await create(name, **settings)
    elif fault == "extra creation":
        apply_only_on(world, 3, CreateTopic(kind, name, settings, 0))
    elif fault == "missed deletion":
        await create(name, **settings)
        await trio.sleep(1)
        world.skip_next_command(3, "catalogue")
        await client.delete(name)
    else:
        apply_only_on(world, 3, DeleteTopic("old", 0, 0))
    await trio.sleep(1)


async def check_all_equal(world, client):
    await trio.sleep(5)
    comparison = await client.compare_replicas()
    assert counts(comparison) == {"equal": len(world.nodes[1].groups.opened)}, str(comparison["last"])
    assert world.nodes[3].groups.opened.keys() == world.nodes[1].groups.opened.keys()


async def scenario(world, faults):
    async with world.client(1) as client:
        await world.lead("catalogue", 1)
        await fill(client, "old")
        for fault in faults:
            await diverge(world, client, fault)
        # Until the repair, node 3 may lead a new group as if it were another partition. It is then unavailable.
        with suppress(PlaitError):
            await world.nodes[1].broker.strings.run([Operation("set", ["key"], [Value(b"value")])])
        is_filled = False
        with suppress(PlaitError):
            await fill(client, "new")
            is_filled = True

        assert ("catalogue", "repaired", [3]) in findings(await client.compare_replicas())

        await check_all_equal(world, client)
    async with world.client(3) as client:
        if not is_filled:
            await (await client.queue("new")).purge()  # the publish that failed may have been stored
            await fill(client, "new")
        await fill(client, "newest")
        await client.topic("events", partitions=6)
        await check_all_equal(world, client)
        for name in ("old", "new", "newest"):
            await world.lead(name, 3)
            assert world.partition(3, name).name == f"{name}/0"
            assert await drain(client, name) == VALUES
        await world.kill(3)
        await world.start(3)
        await check_all_equal(world, client)


@pytest.mark.verify
@pytest.mark.parametrize("fault", sampled(FAULTS, ["extra creation", "extra deletion"]))
def test_one_fault(fault):
    simulate(scenario, [fault])


@pytest.mark.verify
@pytest.mark.parametrize("seed", range(20))
def test_several_faults(seed):
    async def with_random_faults(world):
        await scenario(world, world.random.choices(FAULTS, k=3))

    simulate(with_random_faults, seed=seed)


def test_only_replica_that_had_the_wrong_name_keeps_its_messages(monkeypatch):
    async def scenario(world):
        faulty = world.nodes[3].metadata.catalogue
        create = topic_changes.create
        names = [f"solo-{number}" for number in range(3)]

        def create_misnamed(catalogue, command, needed):
            if catalogue is faulty:
                command = replace(command, name=f"wrong-{command.name}")
            return create(catalogue, command, needed)

        async with world.client(1) as client:
            await world.lead("catalogue", 1)
            with monkeypatch.context() as patch:
                patch.setattr(topic_changes, "create", create_misnamed)
                for name in names:
                    await client.queue(name, replicas=1)
                    for value in VALUES:  # the SDK would go to the leader, which does not know the name
                        await world.nodes[1].broker.publisher.publish(name, 0, batch_of(value), "test").wait()
            assert [3] in [world.holders(name) for name in names]

            assert counts(await client.compare_replicas()) == {"equal": 2, "unreplicated": 3}

        async with world.client(3) as client:
            for name in names:
                assert await drain(client, name) == VALUES

    simulate(scenario)


def test_only_replica_that_the_node_had_deleted_is_no_success():
    async def scenario(world):
        async with world.client(1) as client:
            await client.queue("solo", replicas=1)
            await trio.sleep(1)
            (holder,) = world.holders("solo")
            await world.lead("catalogue", holder % 3 + 1)
            apply_only_on(world, holder, DeleteTopic("solo", 0, 0))

            comparison = await client.compare_replicas()

        assert comparison["last"]["unknown_groups"] == [{"partition": "solo/0", "reason": "no leader answered"}]

    simulate(scenario)
