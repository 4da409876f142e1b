"""Choose the partition for a published batch."""

from __future__ import annotations

from cluster.catalogue.topics import Topic
from cluster.placement.leader_lookup import PartitionChooser
from plait.wire.batch import BatchHeader
from plait.wire.errors import NotFound

CHOSEN_BY_BROKER = -1
"""Partition number with which a producer lets the broker choose."""


class Partitioner:
    """Assigns whole batches to partitions. Partitioning by key is the producer's job."""

    def __init__(self, node_id: int) -> None:
        self._node_id = node_id
        self._choosers: dict[int, PartitionChooser] = {}  # by topic id, for publishes that name no partition

    def partition_of(self, topic: Topic, partition: int, header: BatchHeader) -> int:
        """Return the partition for a batch. Raises NotFound if the requested partition does not exist.

        When the broker chooses, an idempotent producer always gets the same partition, because duplicates are
        detected per partition.
        """
        count = len(topic.groups)
        if 0 <= partition < count:
            return partition
        if partition != CHOSEN_BY_BROKER:
            raise NotFound(
                f"{topic.name} has the partitions 0 to {count - 1}, not {partition}; the batch was not stored"
            )
        if count == 1:
            return 0
        if header.producer_id >= 0:
            return header.producer_id % count
        chooser = self._choosers.get(topic.topic_id)
        if chooser is None or chooser.partitions != count:
            chooser = PartitionChooser(count, start=self._node_id)
            self._choosers[topic.topic_id] = chooser
        return chooser.choose(None, header.size_bytes)

    def forget(self, topic_id: int) -> None:
        """Drop the state of a deleted topic."""
        self._choosers.pop(topic_id, None)
