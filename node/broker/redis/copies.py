"""Counts the replicas that have synced what a Redis connection has written. A `group` is a Raft group."""

from __future__ import annotations

from typing import NamedTuple

from cluster.catalogue.redis_keys import STRINGS_TOPIC
from node.broker.service import BrokerService
from node.coordinator.registry import coordinator_groups
from node.rpc.redis.copies import CountSyncedRpc, SyncedReplicas
from plait.common.backoff import Backoff
from plait.wire.errors import PlaitError
from replication.runtime.environment import NS_PER_MS
from replication.runtime.pacing import paced

GROUPS_REMEMBERED = 1_000
POLL_MS_MAX = 100
STRINGS = -1
"""Stands for the group of all strings."""


class Copies(NamedTuple):
    local: int
    """1 if the leaders have synced the writes, otherwise 0."""
    replicas: int

    def satisfy(self, wanted: Copies) -> bool:
        return self.local >= wanted.local and self.replicas >= wanted.replicas


class UsedGroups:
    """The groups in which a connection may have writes that some replica lacks."""

    def __init__(self) -> None:
        self.counts: dict[int, SyncedReplicas | None] = {}
        """None until a group has been counted after its last use."""
        self.has_overflowed = False

    def add(self, group: int) -> None:
        if len(self.counts) < GROUPS_REMEMBERED or group in self.counts:
            self.counts[group] = None
        else:
            self.has_overflowed = True

    def lowest(self) -> tuple[int, SyncedReplicas]:
        """Return the counted group with the fewest synced followers, and its count."""
        counted = [(group, count) for group, count in self.counts.items() if count is not None]
        return min(counted, key=lambda each: each[1].synced_followers)

    def forget_complete(self) -> None:
        """Of the groups whose replicas all have the writes, keep only the smallest, which limits the count."""
        complete = {
            group: count.followers
            for group, count in self.counts.items()
            if count is not None and count.has_leader_synced and count.synced_followers == count.followers
        }
        for group in sorted(complete, key=complete.__getitem__)[1:]:
            del self.counts[group]


class CopyCounter(BrokerService):
    """`Broker.copies`."""

    async def count(self, used: UsedGroups, wanted: Copies, timeout_ms: float) -> Copies:
        """Return the lowest counts among the groups, once they are enough or the time is up."""
        deadline_ns = self._clock.monotonic_ns() + timeout_ms * NS_PER_MS
        if used.has_overflowed:
            used.counts = dict.fromkeys([STRINGS, *(topic.groups[0] for topic in self._catalogue.topics("topic"))])
            used.has_overflowed = False
        poll_ms = Backoff(1, POLL_MS_MAX)
        while True:
            copies = await self._count_once(used, wanted)
            left_ms = (deadline_ns - self._clock.monotonic_ns()) / NS_PER_MS
            if copies.satisfy(wanted) or left_ms <= 0:
                used.forget_complete()
                return copies
            await self._clock.sleep_ms(int(min(poll_ms.next(), left_ms + 1)))

    async def _count_once(self, used: UsedGroups, wanted: Copies) -> Copies:
        self._resolve_groups(used)
        calls = {}
        async for group, count in paced(self._clock, list(used.counts.items())):
            if count is None or not _copies(count).satisfy(wanted):
                calls[group] = self._rpc.call(group, CountSyncedRpc(count.index if count else 0))
        if not calls:  # a node may have gone down or returned since the last count
            group, count = used.lowest()
            calls[group] = self._rpc.call(group, CountSyncedRpc(count.index))
        for group, call in calls.items():
            try:
                used.counts[group] = await call.wait()
            except PlaitError:
                if not self._catalogue.group_is_deleted(group):
                    raise
                return await self._count_once(used, wanted)
        counted = [_copies(count) for count in used.counts.values() if count is not None]
        return Copies(min(each.local for each in counted), min(each.replicas for each in counted))

    def _resolve_groups(self, used: UsedGroups) -> None:
        """Leave only groups that exist. If there is none, a coordinator shows how many replicas are up."""
        strings = self._catalogue.topic(STRINGS_TOPIC)
        if STRINGS in used.counts and strings is not None:
            used.counts[strings.groups[0]] = None
        used.counts.pop(STRINGS, None)
        for group in list(filter(self._catalogue.group_is_deleted, used.counts)):
            del used.counts[group]
        if not used.counts:
            used.counts[coordinator_groups(self._catalogue)[0]] = None


def _copies(count: SyncedReplicas) -> Copies:
    return Copies(int(count.has_leader_synced), count.synced_followers)
