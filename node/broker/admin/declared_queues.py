"""Queue lookup with current counts, and conditional deletion, for protocols whose clients declare queues.

`delete` removes only the queue with the given id, so it spares a newer one of the same name.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from msgspec import Struct

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings, settings_to_mapping
from node.broker.admin.topics import TopicAdmin
from node.broker.auto_delete.dead_letter_drain import DeadLetterDrain
from node.broker.auto_delete.exclusive_queues import ExclusiveQueues, node_of_owner
from node.broker.exchanges.dead_letter_barrier import DeadLetterBarrier
from node.broker.service import BrokerContext, BrokerService, spawned
from node.rpc.partition import IdempotentCommandRpc
from node.rpc.queues import QueueCountsRpc, WitnessedCountsRpc
from node.state.commands import usage
from plait.common.backoff import Backoff
from plait.wire.errors import InUse, NotFound, PlaitError, Unavailable
from replication.group.witness import witness_of
from replication.peers.channels import Response
from replication.runtime.peer_messages import Message
from replication.runtime.promise import Promise, resolved

CHANNEL = "exclusive-owner"
"""Peer channel that asks whether the connection that owns an exclusive queue is open."""
ASK_MS = 2_000
"""Timeout for a request on that channel."""
DELETION_WAIT_MS = 10_000
"""How long a lookup waits for the automatic deletion of a queue to finish."""
DELETION_POLL_MS = 5
"""The first interval between checks for that. It doubles up to DELETION_POLL_MS_MAX."""
DELETION_POLL_MS_MAX = 250


class AskOwner(Message):
    """Asks a node about one of its connections. The response is OwnerState."""

    IGNORES_EXTRA = True
    owner: str


class OwnerState(Message):
    is_open: bool


class QueueStatus(Struct, frozen=True):
    """A queue or topic with its current counts."""

    id: int
    kind: str
    settings: dict[str, Any]
    ready: int
    """Messages that are not leased. For a topic, all retained records."""
    consumers: int
    leased: int = 0
    delayed: int = 0
    """The part of `ready` that waits for a delay to end."""
    dead_letters: int = 0
    """Messages that wait to move to the dead-letter queue. They are not part of `ready`."""
    declared: dict[str, Any] = {}
    """The settings without policies, which a redeclaration compares."""
    is_partial: bool = False
    """Whether the counts leave out unavailable partitions."""

    @property
    def deliverable(self) -> int:
        """The messages that a consumer could get now, which is what clients and autoscalers call ready."""
        return self.ready - self.delayed


class DeclaredQueues(BrokerService):
    """Looks up and deletes queues and topics on behalf of a connection (`Broker.declared`)."""

    def __init__(self, context: BrokerContext, admin: TopicAdmin, exclusives: ExclusiveQueues) -> None:
        super().__init__(context)
        self._admin = admin
        self._drain = DeadLetterDrain(context)
        self._exclusives = exclusives
        self.dead_letters = DeadLetterBarrier(context)
        context.peers.serve(CHANNEL, self._serve)

    @spawned("queue-status")
    async def status(self, name: str, client: str, touch: bool, exact: bool) -> QueueStatus | None:
        """Return the current status, or None if the name is free. `touch` restarts the queue's expiry period.

        Unless `exact` is set, the counts leave out unavailable partitions.
        Waits for an automatic deletion that has begun. Rejects with InUse for another client's exclusive queue.
        """
        clock = self._clock
        poll_ms = Backoff(DELETION_POLL_MS, DELETION_POLL_MS_MAX)
        until_ns = clock.monotonic_ns() + DELETION_WAIT_MS * 1_000_000
        await self._metadata.create_deferred(name)  # a broker-named queue may not be in the catalogue yet
        caller_id = self._exclusives.owner_id(client)
        may_skip_barrier = self._metadata.is_known_to_exist(self._catalogue.topic(name))
        while clock.monotonic_ns() < until_ns:
            # Local metadata is enough for the client's own exclusive queue, whose deletion waits for this node.
            is_own = _owner_of(self._catalogue.topic(name)) == caller_id
            if not (may_skip_barrier or is_own):
                await self._metadata.read_barrier()
            may_skip_barrier = False  # the loop repeats only to await a deletion, which needs current metadata
            topic = self._catalogue.topic(name)
            if topic is None or topic.internal:
                return None
            owner = _owner_of(topic)
            if owner is None or owner == caller_id:
                with suppress(NotFound):
                    status = await self._count(topic, touch, exact)
                    if status is not None:
                        return status
            elif not await self._may_be_closing(owner):
                raise InUse(f"{name} is an exclusive queue that belongs to another connection")
            # The queue is being deleted, or its owner may be closing. Wait, and look again.
            await clock.sleep_ms(poll_ms.next())
        raise Unavailable(f"{name} is still being deleted; nothing was done; try again")

    @spawned("queue-delete")
    async def delete(self, name: str, topic_id: int, if_empty: bool) -> bool:
        """Delete a queue if it still exists. Resolves with False if `if_empty` is set and it has ready messages.

        This checks only the first partition for messages. If there are several, check their `status` first.
        Dead letters get some time to move. Those that remain count for `if_empty`, and are otherwise deleted.
        """
        topic = self._catalogue.topic_by_id(topic_id)
        if topic is None or topic.name != name:
            return True
        if if_empty and await self._drain.wait(topic):
            return False
        # `expire_if_empty` marks an empty queue for deletion, and returns whether it did. A marked queue deletes
        # itself, and may do so before the call below, which then raises NotFound.
        with suppress(NotFound):
            if if_empty and topic.kind == "queue" and not await self._apply(topic, usage.expire_if_empty()):
                return False
            await self._admin.delete(name, topic_id, unmoved="wait").wait()
        return True

    async def _may_be_closing(self, owner: str) -> bool:
        """Return whether the connection that owns an exclusive queue may be closing, which deletes the queue.

        The owner's node is asked, because a client that reconnects may reach another node or shard.
        """
        node = node_of_owner(owner)
        if self._exclusives.is_closing(owner):
            return True
        if node == self._metadata.node_id:
            return False
        try:
            head, _ = await self._peers.call(node, CHANNEL, AskOwner(owner).to_head(), timeout_ms=ASK_MS).wait()
        except PlaitError:
            return True  # the node may be stopping or starting, and the caller asks again
        return not OwnerState.from_head(head).is_open

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        is_open = self._exclusives.is_open(AskOwner.from_head(head).owner)
        return resolved(OwnerState(is_open).to_response())

    async def _count(self, topic: Topic, touch: bool, exact: bool) -> QueueStatus | None:
        """Ask the partitions' leaders. Return None if the queue is about to be deleted."""
        settings = settings_to_mapping(topic.settings)
        # The first `needed` partitions must answer. The others are left out if they are unavailable.
        if exact:
            needed = len(topic.groups)
        elif settings.get("auto_delete") or settings.get("expires_ms"):
            needed = 1  # the first partition decides on automatic deletion, so it must answer
        else:
            needed = 0
        counts = list((await self._ask_available(topic, self._counts_request(topic), needed)).values())
        if counts[0].ending:  # the queue is about to be deleted automatically
            return None
        expires = isinstance(topic.settings, QueueSettings) and topic.settings.expires_ms is not None
        if touch and expires and not await self._apply(topic, usage.touch()):
            return None  # it expired before the touch
        has_policy_or_default = bool(topic.overlay)
        return QueueStatus(
            topic.topic_id,
            topic.kind,
            settings,
            ready=sum(partition.ready for partition in counts),
            consumers=max(partition.consumers for partition in counts),  # a consumer attaches to every partition
            leased=sum(partition.leased for partition in counts),
            delayed=sum(partition.delayed for partition in counts),
            dead_letters=sum(partition.dead_letters for partition in counts),
            declared=settings_to_mapping(topic.declared) if has_policy_or_default else settings,
            is_partial=len(counts) < len(topic.groups),
        )

    def _counts_request(self, topic: Topic) -> QueueCountsRpc:
        """Build the request for a partition's counts.

        Before it answers, a leader must confirm that a majority is still in its Raft term. If this node has a
        replica, the request can carry that replica's term as a *witness*, which may save a round of heartbeats.
        """
        if len(topic.groups) > 1:
            return QueueCountsRpc()
        witness = witness_of(self._replicas.group(topic.groups[0]))
        return QueueCountsRpc() if witness is None else WitnessedCountsRpc(*witness)

    async def _apply(self, topic: Topic, command: list[Any]) -> bool:
        """Apply a command in a queue's first partition, and return whether it succeeded."""
        return bool(await self._rpc.call(topic.groups[0], IdempotentCommandRpc(command)).wait())


def _owner_of(topic: Topic | None) -> str | None:
    """Return the id of the connection that owns an exclusive queue, and otherwise None."""
    return topic.settings.exclusive if topic is not None and isinstance(topic.settings, QueueSettings) else None
