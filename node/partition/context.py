"""What the partitions of a node share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from copy import copy
from dataclasses import dataclass, field
from typing import Any

import trio

from cluster.admission.limits import NodePressure
from cluster.catalogue.cluster_settings import ClusterSettings
from cluster.catalogue.subscriptions import Subscription
from cluster.catalogue.topics import Topic
from cluster.model.features import FEATURES
from node.groups.leader_hints import Whereabouts
from node.partition.counters import Traffic
from node.partition.dead_letter_mover import Send
from node.partition.discard_log import DiscardLog
from node.records.validation import Inspection
from plait.wire.errors import Unavailable
from replication.group.driver import Group
from replication.runtime.actor import Actor, Host, OwnTasks, Promise, rejected
from replication.runtime.environment import Clock, Tasks


async def _nothing_waits(_: Topic) -> bool:
    return False


@dataclass(slots=True)
class PartitionContext:
    """What the partitions of a node share."""

    host: Host
    clock: Clock
    tasks: Tasks
    pressure: NodePressure
    alone: Callable[[], bool]
    """Whether groups have no replicas but those of this node."""
    whereabouts: Whereabouts
    send_dead_letters: Send
    topic: Callable[[str], Topic | None] = lambda name: None
    """What the catalogue has of that name."""
    is_deleted: Callable[[int], bool] = lambda group: False
    """Whether a group was given out, and its topic or queue is deleted."""
    shared: Callable[[], ClusterSettings] = ClusterSettings
    """The cluster's settings, as they are now."""
    features: Callable[[], int] = lambda: FEATURES
    """What may be written into their logs."""
    catalogue_version: Callable[[], int] = lambda: 0
    """Of the catalogue whose settings they go by."""
    subscriptions: Callable[[int], tuple[int, dict[str, Subscription]]] = lambda topic_id: (0, {})
    """The catalogue's version, and a topic's shared subscriptions by name."""
    apply_elsewhere: Callable[[int, list[Any]], Promise[Any]] = lambda group, command: rejected(
        Unavailable("there are no other partitions")
    )
    """Have a command applied by whoever leads that group; one that does no harm when it is applied twice."""
    end_elsewhere: Callable[[int], Promise[Any]] = lambda group: rejected(Unavailable("there is nobody else"))
    """Where a group's log ends (Located), as whoever leads it says."""
    standing: Callable[[Group, bool], None] = lambda group, leads: None
    """A group is led here, and served; or it is not."""
    cleaning: trio.Lock = field(default_factory=trio.Lock)
    """Held by the partition that is being compacted."""
    delete: Callable[[Topic], Promise[Any]] = lambda topic: rejected(Unavailable("there is no catalogue"))
    """Have the catalogue delete a topic, and not another one of its name."""
    letters_wait: Callable[[Topic], Awaitable[bool]] = _nothing_waits
    """Whether dead letters of a queue are on their way, or may be soon (node/broker/dead_letter_drain.py)."""
    inspection: Inspection = field(init=False)
    """Where batches are looked at before they are offered to a partition."""
    discard_log: DiscardLog = field(init=False)
    past: Traffic = field(default_factory=Traffic)
    """What went through partitions that are closed by now."""

    def __post_init__(self) -> None:
        self.inspection = Inspection(self.tasks)
        self.discard_log = DiscardLog(self.host)

    def of(self, partition: Actor) -> PartitionContext:
        """The same for one partition, whose tasks are its own."""
        own = copy(self)
        own.tasks = OwnTasks(partition, self.tasks)
        return own

    def dead_letter_of(self, topic: Topic, subscription: str) -> str:
        """Where dead letters of a queue, or of a topic's shared subscription, go now; "": nowhere."""
        _, subscriptions = self.subscriptions(topic.topic_id)
        return (subscriptions.get(subscription) or topic).settings.dead_letter or ""
