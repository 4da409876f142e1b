"""What operators get wrong while they grow a cluster."""

from dataclasses import replace

import pytest
import trio

import plait
from node.metadata.controller import ControllerSettings
from node.node import Node
from tests.integration.simulated_cluster import PEER_PORT
from tests.scale.world import simulate
from tests.sim.environment import sim_environment


def test_a_copy_of_a_running_node_does_not_start():
    async def scenario(world):
        original = world.shards[3][0]
        disk = original.disk.copy(world.new_random())
        await world.publish("jobs", 1, rounds=2)
        settings = replace(world.settings(original), initial=None, peer=("clone", PEER_PORT))
        async with trio.open_nursery() as nursery:
            clone = sim_environment(nursery, 0, disk, network=world.internet.network("clone"))
            with pytest.raises(plait.AlreadyExists, match="node 3 is still running at h3s0"):
                await Node.open(clone.environment, settings)
            nursery.cancel_scope.cancel()
        await world.check_queues()

    simulate(scenario, 3, 1)


def test_a_disk_that_other_files_have_filled_gets_no_partitions():
    async def scenario(world):
        full = world.shards[4][0]
        full.node.store.set_space_thresholds(2 * full.disk.capacity_bytes, 0)
        metadata = world.shards[1][0].node.metadata
        await world.until(metadata.nodes_without_space)
        await trio.sleep(1)
        topic = await metadata.create("topic", "events", {"partitions": 8}, 1 << 20)
        await metadata.change_settings({"moves": 3}, [])  # the controller looks at every partition again
        await trio.sleep(1)
        assert [
            group for group in topic.groups if full.node_id in metadata.catalogue.assignment(group).nodes
        ] == []

    simulate(scenario, 4, 1, controller=ControllerSettings(survey_ms=700))
