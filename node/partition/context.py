"""The node-wide dependencies of partitions.

A `Topic` is the catalogue's record of a topic or a queue.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

import trio

from cluster.admission.limits import MEMORY_TIGHT_PERCENT, NodePressure
from cluster.catalogue.cluster_settings import ClusterSettings
from cluster.catalogue.subscriptions import Subscription
from cluster.catalogue.topics import Topic
from cluster.model.features import FEATURES
from node.clock.cluster_clock import ClockStatus
from node.delivery.inflight_window import WINDOW_LIMIT
from node.partition.counters import TrafficCounters
from node.partition.discard_log import DiscardLog
from node.partition.mailbox import Published
from node.partition.permit_requests import Grant, PermitRequest
from node.raft_groups.leader_hints import LeaderHints
from node.raft_groups.leader_moves import MoveLeader, move_unrecorded
from node.records.archive_cache import ArchiveCache
from node.records.redis.entry_cache import EntryCache
from node.records.validation import BatchValidator
from node.state.routed_dead_letters import Route
from node.state.transactions import Transactions
from plait.wire.errors import Unavailable
from plait.wire.headers.dead_letters import Headers
from replication.group.driver import Group
from replication.machine.interface import Entry, Range
from replication.runtime.actor import Actor, ActorScheduler, ActorTasks
from replication.runtime.environment import Clock, ObjectStore, Tasks
from replication.runtime.promise import Promise, rejected, resolved
from replication.storage.throttle import Throttle


async def _no_dead_letters(_: Topic) -> bool:
    return False


class TargetPartition(NamedTuple):
    """The partition of a queue that a redrive moves messages to."""

    name: str
    partition: int
    group: int
    """The partition's Raft group, which differs if the queue was recreated."""


SendBatch = Callable[[str | TargetPartition, int, bytes], Promise[Published]]
"""Publishes a batch to another queue. The arguments are the target queue, the source Raft group and the batch."""


class DeadLetterRouter(Protocol):
    """The catalogue lookups for a queue's dead-letter exchange."""

    async def refresh(self) -> None:
        """Bring the catalogue up to date. Raises PlaitError."""

    async def current_route(self, queue: str) -> Route:
        """Bring the catalogue up to date, and return where the queue's dead letters go. Raises PlaitError."""

    async def match(self, queue: str, exchange: str, routing_keys: Sequence[str], headers: Headers) -> list[Topic]:
        """Route a message from an exchange in the queue's namespace."""

    def leads_to(self, source: Topic, queue: str) -> bool:
        """Return whether the dead-letter exchange of `source` has a path to `queue`."""

    def queue_name(self, group: int) -> str:
        """Return the name of a Raft group's queue or topic, or an empty string if it is unknown."""

    async def find_queue(self, group: int) -> str:
        """Like `queue_name`, but waits for a stale catalogue. Raises PlaitError."""


class Tap(Protocol):
    """How the test controls (node/testing/) watch and disturb partitions."""

    def before_apply(self, topic: Topic, partition: int, entry: Entry, transactions: Transactions) -> None: ...

    def split_ack(self, key: str, group: int, command: list[Any]) -> tuple[list[Any], list[Any]] | None:
        """Return two commands to propose instead of an ack, or None."""


@dataclass(slots=True)
class PartitionContext:
    """Services and catalogue lookups shared by all partitions of a node."""

    scheduler: ActorScheduler
    clock: Clock
    tasks: Tasks
    pressure: NodePressure
    alone: Callable[[], bool]
    """Returns whether this node hosts the only replicas."""
    leader_hints: LeaderHints
    send_dead_letters: SendBatch
    topic: Callable[[str], Topic | None] = lambda name: None
    is_deleted: Callable[[int], bool] = lambda group: False
    """Returns whether a Raft group belonged to a topic or queue that has been deleted."""
    cluster_settings: Callable[[], ClusterSettings] = ClusterSettings
    features: Callable[[], int] = lambda: FEATURES
    """Returns the cluster's feature level, which says what log formats and commands all nodes understand."""
    catalogue_version: Callable[[], int] = lambda: 0
    """Returns the version of this node's copy of the catalogue (the cluster metadata)."""
    subscriptions: Callable[[int], tuple[int, dict[str, Subscription]]] = lambda topic_id: (0, {})
    """Returns the catalogue version and a topic's shared subscriptions by name."""
    submit_to_leader: Callable[[int, list[Any]], Promise[Any]] = lambda group, command: rejected(
        Unavailable("there are no other partitions")
    )
    """Submits a command to a Raft group's leader. The command may be retried, so it must be idempotent."""
    leader_end_offset: Callable[[int], Promise[Any]] = lambda group: rejected(
        Unavailable("there are no other nodes")
    )
    """Requests a partition's end offset, as a `Located`, from the leader of its Raft group."""
    await_jobs: Callable[[int, list[Range]], Promise[list[Range]]] = lambda group, ranges: rejected(
        Unavailable("there are no other partitions")
    )
    """Waits a while for jobs of a Raft group to end, and returns those that were unfinished at first."""
    request_permits: Callable[[int, PermitRequest], Promise[dict[bytes, Grant]]] = lambda group, request: rejected(
        Unavailable("there are no other partitions")
    )
    """Asks the leader of a Raft group for permits under a delivery rate limit."""
    find_unread: Callable[[Topic], Promise[int | None]] = lambda topic: resolved(None)
    """Requests the lowest offset of a stream that a group or subscription with committed offsets still needs."""
    on_leadership: Callable[[Group, bool], None] = lambda group, leads: None
    """Called after each role change with whether this node serves the Raft group as leader."""
    move_leader: MoveLeader = move_unrecorded
    throttle: Throttle | None = None
    """The disk budget of compaction."""
    compaction_lock: trio.Lock = field(default_factory=trio.Lock)
    """Limits compaction to one partition per node at a time."""
    delete: Callable[[Topic], Promise[Any]] = lambda topic: rejected(Unavailable("there is no catalogue"))
    """Deletes exactly this topic from the catalogue, never a later one with the same name."""
    has_pending_dead_letters: Callable[[Topic], Awaitable[bool]] = _no_dead_letters
    """Returns whether any partition of a queue has, or may soon have, dead letters to move."""
    dead_letter_router: DeadLetterRouter | None = None
    has_exited: Callable[[int], bool] = lambda node: True
    """Returns whether an unreachable node's process is known to have ended."""
    is_healthy: Callable[[int], bool] = lambda node: True
    """Returns whether a node is fit to serve clients."""
    may_serve_readers: Callable[[int], Promise[bool]] = lambda group: resolved(True)
    """Asks a Raft group's leader whether this node's follower is current enough to serve fetches."""
    is_up: Callable[[int], bool] = lambda node: True
    """Returns whether a node is reachable from this one."""
    is_connected: Callable[[int], bool] = lambda node: True
    """Returns False as soon as the connection to a node breaks, while it still counts as up."""
    is_restoring: Callable[[], bool] = lambda: False
    """Returns whether a backup is being restored into the cluster."""
    clock_status: ClockStatus = field(default_factory=ClockStatus)
    tap: Tap | None = None
    objects: ObjectStore | None = None
    """The object store that holds the archive, or None if this node has none."""
    archive: ArchiveCache = field(init=False)
    validator: BatchValidator = field(init=False)
    discard_log: DiscardLog = field(init=False)
    stream_cache: EntryCache = field(init=False)
    closed_traffic: TrafficCounters = field(default_factory=TrafficCounters)
    """The summed counters of closed partitions."""
    # `__post_init__` sets these four to the private methods of the same names. Python creates a new bound method
    # at each lookup, so a partition that stored one would have its own. This way, up to 100,000 share one.
    has_spare_memory: Callable[[], bool] = field(init=False)
    count_full_window: Callable[[], None] = field(init=False)
    allows_large_windows: Callable[[], bool] = field(init=False)
    dead_letters_may_be_dropped: Callable[[int], bool] = field(init=False)

    def __post_init__(self) -> None:
        self.archive = ArchiveCache(self.objects, self.tasks, self.clock, self._has_spare_memory)
        self.validator = BatchValidator(self.tasks)
        self.discard_log = DiscardLog(self.scheduler)
        self.stream_cache = EntryCache(self.pressure.input)
        self.has_spare_memory = self._has_spare_memory
        self.count_full_window = self._count_full_window
        self.allows_large_windows = self._allows_large_windows
        self.dead_letters_may_be_dropped = self._dead_letters_may_be_dropped

    def for_partition(self, partition: Actor) -> PartitionContext:
        """Return a copy whose background tasks belong to `partition`."""
        context = object.__new__(PartitionContext)  # `copy` takes several times as long
        for name in self.__slots__:
            setattr(context, name, getattr(self, name))
        context.tasks = ActorTasks(partition, self.tasks)
        return context

    def _has_spare_memory(self) -> bool:
        return self.pressure.memory_percent <= MEMORY_TIGHT_PERCENT

    def _count_full_window(self) -> None:
        self.pressure.limits_reached.update([WINDOW_LIMIT])

    def _allows_large_windows(self) -> bool:
        """Return whether a window may grow beyond its normal limit, up to LARGE_WINDOW_MAX messages."""
        return self.pressure.memory_percent < 100

    def _dead_letters_may_be_dropped(self, group: int) -> bool:
        """Return whether a full target drops the dead letters that come from a Raft group, as in RabbitMQ."""
        router = self.dead_letter_router
        # This is a setting of the queue that sends the dead letters, not of their target.
        source = self.topic(router.queue_name(group)) if router is not None else None
        return source is not None and source.settings.rules.dead_letters_at_most_once

    async def refresh_catalogue(self) -> None:
        """Wait until this node has every catalogue change made so far. Raises PlaitError."""
        if self.dead_letter_router is not None:  # its `refresh` updates the whole catalogue, not only routes
            await self.dead_letter_router.refresh()

    def dead_letter_of(self, topic: Topic, subscription: str) -> str:
        """Return the dead-letter queue of a queue or shared subscription, or an empty string if it has none."""
        _, subscriptions = self.subscriptions(topic.topic_id)
        owner = subscriptions.get(subscription) or topic  # a queue has no named subscriptions
        return owner.settings.dead_letter or ""
