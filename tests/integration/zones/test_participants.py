"""A transaction has only the participants that it uses, or coordinators that fail together with its own."""

import pytest

from cluster.model.commands import Reassign
from node.coordinator.registry import coordinator_of
from tests.integration.zones.cluster import in_zones
from tests.integration.zones.test_transactions import prepare


@in_zones()
async def test_sdk_transaction_does_not_get_the_partitions_of_earlier_ones(zones):
    client = await zones.sdk(1)
    earlier, used = await client.queue("earlier"), await client.queue("used")
    for _ in range(3):
        async with client.transaction("worker") as transaction:
            await transaction.publish(earlier, b"m")

    async with client.transaction("worker") as transaction:
        await transaction.publish(used, b"m")

    described = await client.describe_transaction("worker")
    assert "earlier" not in [partition["name"] for partition in described["partitions"]]


@pytest.mark.parametrize("has_other_voters", [False, True])
@in_zones()
async def test_kafka_group_is_guessed_only_if_its_coordinator_has_the_same_voters(zones, has_other_voters):
    _, producer = await prepare(zones, protocol=2)
    node = zones.nodes[zones.coordinator(producer.name)]
    catalogue = node.metadata.catalogue
    own, guessed = coordinator_of(catalogue, producer.name), coordinator_of(catalogue, producer.group)
    await producer.produce()
    await producer.send_offset()
    await producer.end()
    if has_other_voters:
        places = [[zones.coordinator(producer.group), 1]]
        await node.metadata.submit(Reassign(guessed, catalogue.assignment(guessed).epoch, places, [], 0))

    await producer.produce()

    participants = node.replicas.coordinator(own).transactions.latest(producer.name).groups
    assert (guessed in participants) != has_other_voters
