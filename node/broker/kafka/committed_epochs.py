"""Hides the leader epochs of committed offsets in restored topics.

A partition that is restored from a backup counts its leader epochs from 1 again. But a committed offset can still
have a higher epoch from the original cluster: Plait 0.3 restored offsets with their epochs, and a consumer that
keeps running across the restore commits its old epoch. Java consumers then ignore the partition's leader, whose
epoch is lower. librdkafka reads, but commits nothing for records with a lower epoch.

A consumer needs the epoch only to detect that records it has read were truncated, which Plait never does.
So hiding an epoch is always safe. Topics that were not restored return it as it was committed, as Kafka does.
"""

from __future__ import annotations

import trio
from msgspec.structs import replace

from node.broker.service import BrokerContext, BrokerService
from node.coordinator.kafka.group_offsets import NO_EPOCH, GroupOffset
from node.rpc.partition import WasRestoredRpc
from replication.runtime.promise import Promise, all_of

ANSWER_S = 2
"""How long a fetch of offsets waits for the partitions. It hides the epochs of a topic that has not answered."""
TOPICS_REMEMBERED = 100_000


class CommittedEpochs(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._was_restored: dict[int, bool] = {}  # by topic id

    async def hide_restored(self, offsets: list[GroupOffset]) -> list[GroupOffset]:
        topic_ids = {offset.topic_id for offset in offsets if offset.leader_epoch != NO_EPOCH}
        unknown = sorted(topic_id for topic_id in topic_ids if topic_id not in self._was_restored)
        if unknown:
            await self._ask(unknown)
        return [self._shown(offset) for offset in offsets]

    def _shown(self, offset: GroupOffset) -> GroupOffset:
        may_be_restored = self._was_restored.get(offset.topic_id, True)
        if may_be_restored:
            return replace(offset, leader_epoch=NO_EPOCH)
        return offset

    async def _ask(self, topic_ids: list[int]) -> None:
        """Find out which topics were restored. This asks partition 0, since others may have been added later."""
        calls: dict[int, Promise[bool]] = {}
        for topic_id in topic_ids:
            topic = self._catalogue.topic_by_id(topic_id)
            if topic is None or topic.is_loading:  # deleted, or still being restored
                continue
            unavailable_partitions = self._unavailable(topic)
            if 0 not in unavailable_partitions:
                calls[topic_id] = self._rpc.call(topic.groups[0], WasRestoredRpc())
        with trio.move_on_after(ANSWER_S):
            await all_of(calls.values()).wait()
        if len(self._was_restored) >= TOPICS_REMEMBERED:
            self._was_restored.clear()
        for topic_id, call in calls.items():
            if call.done and call.error is None:
                self._was_restored[topic_id] = call.result()
