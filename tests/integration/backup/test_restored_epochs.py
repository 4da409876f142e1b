"""A restored topic shows Kafka's clients no leader epoch of its source."""

from node.broker.kafka.topic_logs import FetchOptions, PartitionFetch
from node.coordinator.kafka.group_offsets import NO_EPOCH, GroupOffset
from plait.tools.backup.restore.restore import Restore
from plait.wire.backup.operations import DescribeTarget
from plait.wire.batch import read_header
from tests.integration.backup.simulated_archive import Site
from tests.integration.virtual_time import in_virtual_time


async def restore_copy(site):
    backup = await site.write()
    target = await site.cluster.run(DescribeTarget(with_entries=True))
    restore = Restore(site.cluster, target, "", allow_anonymous=False, pause_expiry=False)
    await restore.only(backup, {"test.log": "test.copy"})


@in_virtual_time
async def test_only_a_restored_topic_hides_committed_epochs(plait_broker):
    groups = plait_broker.node.broker.kafka_groups

    async def commit(name):
        topic = plait_broker.node.metadata.catalogue.topic(name)
        await groups.commit("test.billing", "", -1, None, [GroupOffset(topic.topic_id, 0, 1, 7, "note")]).wait()

    async def committed():
        fetched = await groups.fetch("test.billing", None).wait()
        return [(row.offset, row.leader_epoch, row.metadata) for row in fetched.offsets]

    async with plait_broker.connect() as client:
        await (await client.topic("log")).publish("record")
        await commit("test.log")
        await restore_copy(Site(client))
        assert await committed() == [(1, 7, "note"), (1, NO_EPOCH, "note")]
        await commit("test.copy")  # as version 0.3 did during the restore
        assert await committed() == [(1, 7, "note"), (1, NO_EPOCH, "note")]


@in_virtual_time
async def test_a_restored_topic_does_not_get_its_originals_epochs_from_the_cache(plait_broker):
    async def first_epoch(name):
        fetch = PartitionFetch(name, 0, 0, 1)
        await plait_broker.node.broker.logs.fetch_many([fetch], FetchOptions(0, 1, 0, uncommitted=False))
        return read_header(fetch.result.batches[0]).leader_epoch

    async with plait_broker.connect() as client:
        await (await client.topic("log", local_retention_ms=1)).publish("record")
        site = Site(client, plait_broker.objects)
        await site.write(1)
        await restore_copy(site)
        assert await first_epoch("test.log") > 0
        assert await first_epoch("test.copy") == 0
