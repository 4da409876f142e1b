"""Committed offsets of stream subscriptions."""

from __future__ import annotations

from collections.abc import Sequence

from cluster.model.names import check_subscription_name
from node.broker.requests import spawn_request
from node.broker.resolver import NameResolver, TopicMissing
from node.coordinator.offsets import ANY_SEEK, resolve_seek_epoch
from node.coordinator.registry import coordinator_of
from node.metadata.service import Metadata
from node.routing.rpc_client import RpcClient
from node.rpc.groups import CommitOffsetsRpc, FetchOffsetsRpc
from plait.wire.errors import NotFound, PlaitError
from replication.runtime.environment import Tasks
from replication.runtime.promise import Promise, rejected


class CommittedOffsets:
    """Commits and reads offsets without consumer group membership (`Broker.offsets`)."""

    def __init__(self, metadata: Metadata, resolver: NameResolver, rpc: RpcClient, tasks: Tasks) -> None:
        self._metadata = metadata
        self._resolver = resolver
        self._rpc = rpc
        self._tasks = tasks

    def commit(
        self, subscription: str, name: str, positions: Sequence[tuple[int, int]], seek_epoch: int = ANY_SEEK
    ) -> Promise[None]:
        """Commit (partition, next offset to read) pairs for a stream subscription.

        Rejects with StaleGeneration if there has been a seek since `seek_epoch`.
        """
        return self._resolver.retry_if_stale(lambda: self._commit(subscription, name, positions, seek_epoch))

    def committed(self, subscription: str, name: str) -> Promise[list[tuple[int, int]]]:
        """Return the committed (partition, offset) pairs of a stream subscription."""
        return spawn_request(self._tasks, "committed", self._committed(subscription, name))

    def _commit(
        self, subscription: str, name: str, positions: Sequence[tuple[int, int]], seek_epoch: int
    ) -> Promise[None]:
        try:
            check_subscription_name(subscription)
            topic = self._resolver.find(name, kind="topic")
            coordinator = coordinator_of(self._metadata.catalogue, subscription)
            for number, offset in positions:
                if not 0 <= number < len(topic.groups):
                    raise TopicMissing(f"{topic.name} has no partition {number}; no position was stored")
                if offset < 0:
                    raise NotFound(f"there is no offset {offset}; no position was stored")
            known = resolve_seek_epoch(seek_epoch, topic.topic_id, self._metadata.catalogue.features)
        except PlaitError as error:
            return rejected(error)
        return self._rpc.call(coordinator, CommitOffsetsRpc(subscription, topic.topic_id, positions, known))

    async def _committed(self, subscription: str, name: str) -> list[tuple[int, int]]:
        check_subscription_name(subscription)
        topic = await self._resolver.find_or_refresh(name, "topic")
        request = FetchOffsetsRpc(subscription, topic.topic_id)
        coordinator = coordinator_of(self._metadata.catalogue, subscription)
        stored = await self._rpc.call(coordinator, request).wait()
        return list(stored[subscription].items())
