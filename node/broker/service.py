"""The base of the broker facade's services: their shared dependencies, and how they run requests.

A topic's `groups` are the Raft groups of its partitions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from msgspec import Struct

from cluster.catalogue.topics import Topic
from node.broker.resolver import NameResolver
from node.coordinator.registry import coordinator_groups
from node.metadata.service import Metadata
from node.raft_groups.transient_errors import is_transient
from node.replicas import Replicas
from node.routing.rpc_client import RpcClient
from node.rpc.base import Rpc
from node.rpc.consumer_groups import FetchOffsetsRpc
from plait.wire.batch import BatchLimits
from replication.peers.peers import Peers
from replication.runtime.environment import Clock, Download, ObjectStore, Tasks, no_download
from replication.runtime.promise import Promise, spawn

T = TypeVar("T")
P = ParamSpec("P")


class BrokerContext(Struct, frozen=True):
    """The parts of a node that the broker's services share."""

    metadata: Metadata
    resolver: NameResolver
    rpc: RpcClient
    replicas: Replicas
    peers: Peers
    tasks: Tasks
    clock: Clock
    limits: BatchLimits
    download: Download = no_download
    download_from_kubernetes: Download = no_download
    objects: ObjectStore | None = None


class BrokerService:
    """One group of the operations of `Broker`."""

    def __init__(self, context: BrokerContext) -> None:
        self._metadata = context.metadata
        self._catalogue = context.metadata.catalogue
        self._resolver = context.resolver
        self._rpc = context.rpc
        self._replicas = context.replicas
        self._peers = context.peers
        self._tasks = context.tasks
        self._clock = context.clock
        self._limits = context.limits

    def _unavailable(self, topic: Topic, change: Mapping[str, Any] | None = None) -> list[int]:
        """Return the partitions that a request may leave out, because most of their voters are down or hung.

        The result never has all partitions. It is empty if the settings in `change` pause the queue, because the
        caller then relies on every partition having stopped its deliveries.
        """
        if change and change.get("paused"):
            return []
        return self._metadata.outages.skippable(topic.groups)

    def _available_groups(self, topic: Topic, change: Mapping[str, Any] | None = None) -> list[int]:
        unavailable = set(self._unavailable(topic, change))
        return [group for number, group in enumerate(topic.groups) if number not in unavailable]

    async def _ask_available(self, topic: Topic, request: Rpc[T], needed: int = 0) -> dict[int, T]:
        """Send a request to a topic's partitions, and return the answers by partition.

        Unavailable partitions are left out. But the partitions numbered below `needed` must answer, and in any
        case at least one must. Otherwise this raises the error.
        """
        skipped = {number for number in self._unavailable(topic) if number >= needed}
        numbers = [number for number in range(len(topic.groups)) if number not in skipped]
        sent = await self._rpc.call_each([topic.groups[number] for number in numbers], request)
        calls = dict(zip(numbers, sent, strict=True))
        # Leave out the transient failures of partitions that need not answer. `result` raises any other error.
        kept = {number: call for number, call in calls.items() if number < needed or not is_transient(call.error)}
        if not kept:  # all have failed, so `result` raises the first error
            kept = calls
        return {number: call.result() for number, call in kept.items()}

    async def _offsets_in(self, topic: Topic) -> dict[str, dict[int, int]]:
        """Return the committed offsets of all groups in a topic, by group and partition."""
        offsets: dict[str, dict[int, int]] = {}
        request = FetchOffsetsRpc("", topic.topic_id)  # "" selects all groups
        promises = [self._rpc.call(group, request) for group in coordinator_groups(self._catalogue)]
        for promise in promises:
            offsets |= await promise.wait()
        return offsets

    def _spawn(self, name: str, work: Awaitable[T], cancellable: bool = False) -> Promise[T]:
        return spawn(self._tasks, f"broker/{name}", work, cancellable)


S = TypeVar("S", bound=BrokerService)


def spawned(
    name: str,
) -> Callable[[Callable[Concatenate[S, P], Awaitable[T]]], Callable[Concatenate[S, P], Promise[T]]]:
    """Make an async method run in its own task and return a promise. The task continues if the caller leaves."""

    def decorate(method: Callable[Concatenate[S, P], Awaitable[T]]) -> Callable[Concatenate[S, P], Promise[T]]:
        @wraps(method)
        def start(self: S, /, *args: P.args, **kwargs: P.kwargs) -> Promise[T]:
            return self._spawn(name, method(self, *args, **kwargs))

        return start

    return decorate
