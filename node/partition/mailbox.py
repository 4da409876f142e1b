"""Messages for the partition actor. `Publish`, `Fetch` and `Locate` are defined beside their handlers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec import Struct, field

from node.delivery.record_state import CRASHED, Loss
from node.dispatch.consumer import NOTHING_DELIVERED, Consumer, Delivered
from plait.wire.errors import PlaitError
from replication.machine.interface import Range
from replication.runtime.promise import Promise


class Published(Struct):
    """The result of a publish that a majority of replicas has synced."""

    partition: int
    base_offset: int
    timestamp_ms: int
    """The log time at which the leader accepted the batch."""
    throttle_ms: int
    """How long the producer should wait before publishing again."""
    duplicate: bool
    """Whether an earlier request from the same producer had already stored the batch."""
    start_offset: int = 0
    """A lower bound on the partition's first offset. It is exact for a new batch on the local leader."""

    def part(self, index: int) -> Published:
        """Return the result of one of the publishes that were merged into this batch."""
        offset = self.base_offset + index
        return Published(self.partition, offset, self.timestamp_ms, self.throttle_ms, self.duplicate)


class Attach(Struct):
    """Attach or reattach a consumer. Records leased to it after `delivered` are sent again."""

    consumer: Consumer
    delivered: Delivered = NOTHING_DELIVERED
    promise: Promise[None] = field(default_factory=Promise)


class Detach(Struct):
    """Detach consumers without releasing their leases."""

    consumers: list[str]


class Submit(Struct):
    """Propose one command (see node/state/commands/). The promise resolves with its result."""

    command: list[Any]
    promise: Promise[Any] = field(default_factory=Promise)
    outcomes: Sequence[bytes] = ()
    """For an ack, return or reject of jobs, the encoded `Outcome` of each offset."""


class Exclusive(Struct):
    """Hold later requests until `PartitionLeader.end_exclusive`. Resolves once the earlier ones are applied."""

    promise: Promise[None] = field(default_factory=Promise)


class ClientGone(Struct):
    """A client disconnected: drop its publishes that are waiting under backpressure."""

    client: str


class ClientsGone(Struct):
    """A node disconnected: drop the waiting publishes of all clients whose names start with `prefix`."""

    prefix: str


class DeadLettered(Struct):
    """Remove records from the pending dead letters, now that the dead-letter queue has stored them."""

    moved: Range
    promise: Promise[None] = field(default_factory=Promise)


class ConsumersGone(Struct):
    """Detach consumers and requeue their leased records. Sent by the node that they were connected to."""

    consumers: list[str]
    promise: Promise[None] = field(default_factory=Promise)
    cancelled: bool = False
    """Whether the clients cancelled explicitly, and so are not expected to reconnect."""
    loss: Loss = CRASHED
    held_elsewhere: int | None = None
    """How many records the connection held in its other consumers and partitions, or None if that is unknown."""


class NodesChanged(Struct):
    """A node restarted, died or was removed: release the leases of its former consumers."""


class PeerDown(Struct):
    """A node became unreachable, and its clients may hold leases without a deadline."""


class SettingsChanged(Struct):
    """The settings of the topic or queue changed."""


class SubscriptionsChanged:
    """The topic's shared subscriptions changed in the catalogue."""


class Poll(Struct):
    """Wake the partition so that it leases available records and resumes paused deliveries."""


class Alarm(Struct):
    """The partition's timer fired."""


def reject_all(messages: list[Any], error: PlaitError) -> None:
    for message in messages:
        promise = getattr(message, "promise", None)
        if promise is not None:
            promise.reject(error)
