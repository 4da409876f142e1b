"""Delays the deletion of a queue or subscription until its dead letters have been moved.

An automatic deletion is refused, for the caller to retry, while any partition has pending dead letters, could
still produce some, or does not respond. A queue is shut down before the last check, so that it produces no more
dead letters: expiry and overflow would produce them even without a consumer. A subscription needs no shutdown.
Only messages that it has delivered become dead letters, and a new consumer cancels the deletion.

An explicit deletion (`DeadLetterDrain`) waits only for the dead letters that exist already. It leaves out
partitions that do not respond, so that a queue which has lost its replicas can still be deleted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Literal

from cluster.catalogue.topics import Topic
from cluster.model.commands import Command, DeleteTopic
from cluster.model.subscription_commands import ExpireSubscription
from cluster.model.topic_settings import has_dead_letter_target
from node.broker.service import BrokerService
from node.metadata.service import Metadata
from node.partition.dead_letters.shutdown import shut_down_queue
from node.routing.rpc_client import RpcClient
from node.rpc.partition import DescribeRpc, IdempotentCommandRpc
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.common.backoff import Backoff
from plait.common.plural import plural
from plait.wire.errors import InUse, PlaitError, Unavailable
from replication.runtime.environment import NS_PER_MS, Tasks
from replication.runtime.promise import Promise, all_of, spawn

DRAIN_WAIT_MS = 15_000
"""How long an explicit deletion waits for dead letters that keep moving."""
DRAIN_STALL_MS = 3_000
"""How long it waits while their number does not fall. That covers an election, and a retry of the move."""
DRAIN_POLL_MS = 2
"""The first interval between counts. It doubles up to DRAIN_POLL_MS_MAX."""
DRAIN_POLL_MS_MAX = 100

Unmoved = Literal["refuse", "wait", "discard"]
"""What an explicit deletion does about pending dead letters: wait and then refuse if any remain, wait and then
delete those that remain, or delete them at once.
"""


class DeadLetterProbe:
    """Asks partition leaders whether messages may still need dead-lettering. A failed request counts as yes."""

    def __init__(self, metadata: Metadata, rpc: RpcClient) -> None:
        self._metadata = metadata
        self._catalogue = metadata.catalogue
        self._rpc = rpc

    async def pending_in_queue(self, topic_id: int) -> bool:
        topic = self._catalogue.topic_by_id(topic_id)
        return topic is not None and await self._pending(topic, QUEUE_SUBSCRIPTION)

    async def pending_after_shutdown(self, topic_id: int) -> bool:
        """Shut down a queue that has a dead-letter target, and check it once more. Raises PlaitError."""
        topic = self._catalogue.topic_by_id(topic_id)
        if topic is None or not has_dead_letter_target(topic.settings):
            return False
        await shut_down_queue(topic, lambda group, command: self._rpc.call(group, IdempotentCommandRpc(command)))
        return await self.pending_in_queue(topic_id)

    async def pending_in_subscription(self, subscription_id: int) -> bool:
        subscription = self._catalogue.subscriptions.by_id(subscription_id)
        topic = self._catalogue.topic_by_id(subscription.topic_id) if subscription is not None else None
        if subscription is None or topic is None or subscription.settings.dead_letter is None:
            return False
        return await self._pending(topic, subscription.name)

    async def _pending(self, topic: Topic, subscription: str) -> bool:
        try:
            await self._metadata.read_barrier()  # the local settings or partition list may be stale
            topic = self._catalogue.topic_by_id(topic.topic_id) or topic
            if topic.kind == "queue" and not has_dead_letter_target(topic.settings):
                return False
            calls = [self._rpc.call(group, DescribeRpc()) for group in topic.groups]
            for call in calls:
                stats = await call.wait()
                _, leased, consumers = stats.shared.get(subscription, (0, 0, 0))
                # A leased message, or one that a consumer is about to get, may still become a dead letter.
                if stats.pending_dead_letters(subscription) or leased or consumers:
                    return True
        except PlaitError:  # the caller retries
            return True
        return False


class DeadLetterDrain(BrokerService):
    """Counts and awaits pending dead letters before an explicit deletion.

    Without `subscription`, the methods cover a queue, or all shared subscriptions of a topic. They send no request
    if none of these has a dead-letter target.
    """

    async def before_deleting(self, topic: Topic, unmoved: Unmoved, subscription: str | None = None) -> None:
        """Wait for the dead letters as `unmoved` says. Raises InUse."""
        if unmoved == "discard":
            return
        remaining = await self.wait(topic, subscription)
        if remaining and unmoved == "refuse":
            source = topic.name if subscription is None else f"subscription {subscription} of {topic.name}"
            raise InUse(
                f"{source} has {plural(remaining, 'dead letter')} that its dead-letter target has yet to store; "
                "nothing was deleted: create the target or make room in it, or unset it to discard them"
            )

    async def wait(self, topic: Topic, subscription: str | None = None) -> int:
        """Wait a bounded time for the dead letters to move, and return how many remain."""
        clock = self._clock
        poll_ms = Backoff(DRAIN_POLL_MS, DRAIN_POLL_MS_MAX)
        remaining = await self.count(topic, subscription)
        until_ns = clock.monotonic_ns() + DRAIN_WAIT_MS * NS_PER_MS
        stalled_ns = clock.monotonic_ns() + DRAIN_STALL_MS * NS_PER_MS
        while remaining and clock.monotonic_ns() < min(until_ns, stalled_ns):
            await clock.sleep_ms(poll_ms.next())
            before = remaining
            remaining = await self.count(topic, subscription)
            if remaining < before:
                stalled_ns = clock.monotonic_ns() + DRAIN_STALL_MS * NS_PER_MS
        return remaining

    async def count(self, topic: Topic, subscription: str | None = None) -> int:
        """Count the pending dead letters of the partitions that respond."""
        sources = self._sources(topic, subscription)
        if not sources:
            return 0
        calls = [self._rpc.call(group, DescribeRpc()) for group in self._available_groups(topic)]
        await all_of(calls).wait()
        answers = [call.result() for call in calls if call.error is None]
        return sum(stats.pending_dead_letters(source) for stats in answers for source in sources)

    def _sources(self, topic: Topic, subscription: str | None) -> list[str]:
        """Return the names of the subscriptions that have a dead-letter target."""
        if topic.kind == "queue":
            return [QUEUE_SUBSCRIPTION] if has_dead_letter_target(topic.settings) else []
        return [
            shared.name
            for shared in self._catalogue.subscriptions.of_topic(topic.topic_id).values()
            if shared.settings.dead_letter is not None and subscription in (None, shared.name)
        ]


class AutoDeleter:
    """Submits automatic deletions to the catalogue once no dead letters are pending."""

    def __init__(self, submit: Callable[[Command], Promise[Any]], tasks: Tasks) -> None:
        self._submit = submit
        self._tasks = tasks
        self.probe: DeadLetterProbe | None = None
        """Checks for dead letters that are not yet moved. None while this node is starting."""

    def delete(self, command: DeleteTopic | ExpireSubscription) -> Promise[Any]:
        """Submit a deletion. Rejects with Unavailable while dead letters are pending."""
        if isinstance(command, DeleteTopic):
            assert command.topic_id, (
                "without an id, the checks would find no queue and the deletion would go ahead"
            )
        drained = spawn(self._tasks, "auto-delete", self._require_drained(command))
        return drained.and_then(lambda _: self._submit(command))

    async def _require_drained(self, command: DeleteTopic | ExpireSubscription) -> None:
        probe = self.probe
        if probe is None:
            must_wait = True
        elif isinstance(command, ExpireSubscription):
            must_wait = await probe.pending_in_subscription(command.subscription_id)
        else:
            must_wait = await probe.pending_in_queue(command.topic_id)
            if not must_wait:
                must_wait = await probe.pending_after_shutdown(command.topic_id)
        if must_wait:
            raise Unavailable("cannot delete while dead letters are pending; try again")
