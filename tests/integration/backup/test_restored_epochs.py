"""A restored topic shows Kafka's clients no leader epoch of its source."""

from node.coordinator.kafka.group_offsets import NO_EPOCH, GroupOffset
from plait.backup_protocol.operations import DescribeTarget
from plait.restore.restore import Restore
from tests.integration.backup.simulated_archive import Site
from tests.integration.virtual_time import in_virtual_time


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
        site = Site(client)
        backup = await site.write()
        target = await site.cluster.run(DescribeTarget(with_entries=True))
        restore = Restore(site.cluster, target, "", allow_anonymous=False, pause_expiry=False)
        await restore.only(backup, {"test.log": "test.copy"})
        assert await committed() == [(1, 7, "note"), (1, NO_EPOCH, "note")]
        await commit("test.copy")  # as version 0.3 did during the restore
        assert await committed() == [(1, 7, "note"), (1, NO_EPOCH, "note")]
