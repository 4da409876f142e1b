"""Asks a topic's leaders how many records its stream subscriptions and consumer groups have yet to read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from cluster.catalogue.topics import Topic
from cluster.model.features import LEVEL_11
from node.broker.service import BrokerService
from node.partition.describe import PartitionStats
from node.rpc.partition import CountUnreadRpc, DescribeRpc
from replication.runtime.pacing import paced

ByPartition = dict[int, int]


class LagService(BrokerService):
    async def lags(
        self, topic: Topic, positions: Mapping[str, Mapping[int, int]], stats: Sequence[PartitionStats] = ()
    ) -> dict[str, ByPartition]:
        """Return the lags for the committed `positions`, which are by subscription and partition.

        `stats` spares a request. A partition that they report as failed has no lag. Raises PlaitError.
        """
        if not stats:
            calls = [self._rpc.call(group, DescribeRpc()) async for group in paced(self._clock, topic.groups)]
            stats = [await call.wait() for call in calls]
        lags: dict[str, ByPartition] = {name: {} for name in positions}
        counting = {}
        async for number, (group, each) in paced(self._clock, enumerate(zip(topic.groups, stats, strict=True))):
            start = each.partition["start"]
            offsets = [max(start, committed.get(number, 0)) for committed in positions.values()]
            distances = [max(0, each.partition["end"] - offset) for offset in offsets]
            for name, distance in zip(positions, distances, strict=True):
                lags[name][number] = distance
            # The distance to the end includes aborted and removed records, which only the leader can leave out.
            if any(distances) and not each.partition["failure"] and self._catalogue.features >= LEVEL_11:
                counting[number] = self._rpc.call(group, CountUnreadRpc(offsets))
        for number, call in counting.items():
            for name, lag in zip(positions, await call.wait(), strict=True):
                lags[name][number] = lag
        return lags
