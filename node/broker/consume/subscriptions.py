"""Topic subscriptions: create, change, delete, seek, attach and filtered fetch.

The catalogue tracks the consumers of a non-durable subscription and deletes it when the last one cancels. If dead
letters are pending, `EphemeralSubscriptions` deletes it after they have drained.

A shared subscription is defined in the catalogue, and its state is in the partitions. A stream subscription is
only committed offsets on a coordinator, as in Kafka. Its seek epoch changes at each seek, so that running readers
notice.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from msgspec import convert
from msgspec.structs import replace

from cluster.catalogue.subscriptions import Subscription
from cluster.catalogue.topics import Topic
from cluster.model.names import check_subscription_name
from cluster.model.subscription_commands import (
    ChangeSubscription,
    RegisterConsumer,
    Subscribe,
    UnregisterConsumer,
    Unsubscribe,
)
from cluster.model.subscription_settings import (
    SubscriptionSettings,
    non_default_settings,
    subscription_settings_changed,
    subscription_settings_from,
)
from node.broker.auto_delete.dead_letter_drain import DeadLetterDrain, DeadLetterProbe, Unmoved
from node.broker.consume.attachment import Attachment
from node.broker.consume.filtered_fetch import FetchFrom, fetch_filtered
from node.broker.resolver import SubscriptionMissing
from node.broker.results import SubscriptionInfo
from node.broker.service import BrokerContext, BrokerService, spawned
from node.coordinator.offsets import ANY_SEEK, client_seek_epoch, resolve_seek_epoch
from node.coordinator.registry import coordinator_groups, coordinator_of
from node.coordinator.seek_watchers import Position
from node.partition.consuming.subscription_sync import LATE_START_MS
from node.partition.discard_log import check_dead_letter
from node.partition.reading.fetch import Fetched
from node.rpc.consumer_groups import CommitOffsetsRpc, FetchOffsetsRpc, SeekStreamRpc, WatchSeekRpc
from node.rpc.partition import FindOffsetRpc, SeekSharedRpc, SubscribeRpc
from plait.wire.errors import (
    NotFound,
    PlaitError,
    StaleGeneration,
    Unavailable,
    WrongKind,
    partial_purge_error,
)
from plait.wire.filters import Filter
from replication.runtime.promise import Promise

T = TypeVar("T")
SUBSCRIBE_ATTEMPTS = 3
"""Maximum tries to create a subscription, which its last consumer may concurrently delete by cancelling."""
UNKNOWN_SEEK = -1
"""Passed to `position` as the last known seek to get the offsets at once instead of waiting for a new seek."""
UNREGISTER_RETRY_MS = 250
"""Delay between attempts to remove a consumer from the catalogue."""


class TopicSubscriptions(BrokerService):
    """Manages the shared and stream subscriptions of topics (`Broker.subscriptions`)."""

    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._dead_letter_probe = DeadLetterProbe(context.metadata, context.rpc)
        self._drain = DeadLetterDrain(context)

    @spawned("subscribe")
    async def subscribe(self, name: str, subscription: str, settings: Mapping[str, Any]) -> SubscriptionInfo:
        """Create a shared subscription. Repeating the call is an error only if the settings differ.

        A subscription that starts at "end" receives everything published after this resolves.
        """
        subscription_settings_from(settings)  # raises for invalid settings
        for attempts_left in reversed(range(SUBSCRIBE_ATTEMPTS)):
            await self._metadata.submit_nowait(Subscribe(name, subscription, dict(settings))).wait()
            topic = await self._resolver.find_or_refresh(name, "topic")
            try:
                # The Raft groups of the available partitions. The others learn of the subscription later.
                groups = self._available_groups(topic)
                if len(groups) < len(topic.groups) and settings.get("start") == "end":
                    # A partition that learns of the subscription within LATE_START_MS starts it at its current
                    # end. One that learns of it later starts it at the time of the request. So wait that long
                    # before returning, or an unavailable partition could skip what the caller publishes next.
                    await self._clock.sleep_ms(LATE_START_MS)
                return await self._sync_partitions(topic, groups, subscription, settings.get("dead_letter"))
            except NotFound:  # its last consumer may just have cancelled, which deletes it
                if not attempts_left:
                    raise
        raise AssertionError("unreachable")

    @spawned("change subscription")
    async def change(self, name: str, subscription: str, settings: Mapping[str, Any]) -> SubscriptionInfo:
        """Change a shared subscription's settings and wait for the available partitions. A pause waits for all."""
        subscription_settings_changed(SubscriptionSettings(), settings)  # raises for invalid settings
        await self._metadata.submit_nowait(ChangeSubscription(name, subscription, dict(settings))).wait()
        topic = await self._resolver.find_or_refresh(name, "topic")
        groups = self._available_groups(topic, change=settings)  # all of them, if the change is a pause
        return await self._sync_partitions(topic, groups, subscription, settings.get("dead_letter"))

    @spawned("unsubscribe")
    async def unsubscribe(self, name: str, subscription: str, shared: bool, unmoved: Unmoved = "refuse") -> None:
        """Delete a subscription and notify its consumers. Rejects with NotFound.

        Rejects with InUse if dead letters cannot be moved first, unless `unmoved` allows their loss.
        """
        if shared:
            if (known := self._catalogue.topic(name)) is not None and known.kind == "topic":
                await self._drain.before_deleting(known, unmoved, subscription)
            await self._metadata.submit_nowait(Unsubscribe(name, subscription)).wait()
            return
        topic = await self._resolver.find_or_refresh(name, "topic")
        position = await self._position(name, subscription, UNKNOWN_SEEK, wait_ms=0)
        if not position.offsets:
            raise NotFound(f"topic {name} has no stream subscription {subscription!r}; nothing was done")
        await self._set_offsets(topic, subscription, [])  # a seek without offsets deletes them

    @spawned("seek")
    async def seek(
        self, name: str, subscription: str, shared: bool, partition: int, start: str | int, start_ms: int | None
    ) -> list[tuple[int, int]]:
        """Move a subscription in one partition, or in all with -1, and return the new (partition, offset) pairs.

        `start` is an offset, "start" or "end". If `start_ms` is given, it seeks to that time instead.
        Leases in those partitions end, and all records from the new offsets are delivered again.
        """
        await self._metadata.read_barrier()
        topic = await self._resolver.find_or_refresh(name, "topic")
        if partition >= len(topic.groups):
            raise NotFound(f"{name} has the partitions 0 to {len(topic.groups) - 1}; nothing was changed")
        seeks_all = partition < 0
        numbers = range(len(topic.groups)) if seeks_all else [partition]
        if shared:
            request = SeekSharedRpc(subscription, self.find(topic, subscription).subscription_id, start, start_ms)
            if seeks_all and start == "end":  # this is a purge, which goes ahead in the available partitions
                moved = await self._ask_available(topic, request)
                left_out = [number for number in numbers if number not in moved]
                if left_out:
                    raise partial_purge_error(f"subscription {subscription} of {name}", left_out)
                return list(moved.items())
            pending = [(number, self._rpc.call(topic.groups[number], request)) for number in numbers]
            return [(number, await promise.wait()) for number, promise in pending]

        # A stream subscription: look up each partition's offset, and store them on the coordinator.
        at: str | int
        if start_ms is not None:
            at = start_ms
        elif start == "end":
            at = "end"
        else:
            at = "start"  # also if `start` is an offset: that needs only the bounds, which every lookup returns
        lookups = [(number, self._rpc.call(topic.groups[number], FindOffsetRpc(at))) for number in numbers]
        positions = []
        for number, lookup in lookups:
            located = await lookup.wait()
            offset = located.offset
            if type(start) is int and start_ms is None:  # a given offset, which must be in the partition's range
                offset = min(max(start, located.start), located.end)
            positions.append((number, offset))
        await self._set_offsets(topic, subscription, positions)
        return positions

    @spawned("seek")
    async def seek_offsets(self, name: str, subscription: str, offsets: Sequence[tuple[int, int]]) -> None:
        """Move a stream subscription to (partition, offset) pairs that the caller has checked."""
        await self._set_offsets(await self._resolver.find_or_refresh(name, "topic"), subscription, offsets)

    def position(self, topic: str, name: str, known: int, wait_ms: int) -> Promise[Position]:
        """Return a stream subscription's offsets, waiting up to `wait_ms` for a seek newer than epoch `known`."""
        return self._spawn("position", self._position(topic, name, known, wait_ms), cancellable=True)

    async def prepare_partitions(self, topic: Topic, partitions: int) -> None:
        """Commit offset 0 for each stream subscription in the partitions that a resize is about to add.

        Without a committed offset, a reader that starts at "end" could skip their first records. This runs before
        the resize so that it cannot overwrite a reader's commit. It is best effort: a group with members refuses
        it, and the SDK also detects added partitions itself.
        """
        added = range(len(topic.groups), partitions)
        listing = FetchOffsetsRpc("", topic.topic_id)  # "" asks for all subscriptions
        coordinators = coordinator_groups(self._catalogue)
        commits = []
        listings = [(coordinator, self._rpc.call(coordinator, listing)) for coordinator in coordinators]
        for coordinator, listed in listings:
            with suppress(PlaitError):
                for name, stored in (await listed.wait()).items():
                    starts = [(number, 0) for number in added if number not in stored]
                    if starts:
                        commit = CommitOffsetsRpc(name, topic.topic_id, starts, ANY_SEEK)
                        commits.append(self._rpc.call(coordinator, commit))
        for committed in commits:
            with suppress(PlaitError):
                await committed.wait()

    def find(self, topic: Topic, name: str) -> Subscription:
        """Look up a shared subscription in the local catalogue. Raises SubscriptionMissing or WrongKind."""
        if topic.kind != "topic":
            raise WrongKind(f"{topic.name} is a queue, and has no subscriptions; nothing was done")
        subscription = self._catalogue.subscriptions.get(topic.topic_id, name)
        if subscription is None:
            raise SubscriptionMissing(
                f"topic {topic.name} has no shared subscription {name!r}; nothing was done: create it first"
            )
        return subscription

    async def attach(
        self, subscription: Subscription, attachment: Attachment, consumer: str, groups: Sequence[int]
    ) -> Attachment:
        """Attach a consumer to a shared subscription. Raises PlaitError."""
        attachment.subscription_id = subscription.subscription_id
        if not subscription.settings.durable:
            attachment.on_detached = partial(self._unregister, subscription.subscription_id, consumer)
            try:
                await self._metadata.submit_nowait(RegisterConsumer(subscription.subscription_id, consumer)).wait()
            except PlaitError:
                # The registration may still have committed.
                self._unregister(subscription.subscription_id, consumer, cancelled=False)
                raise
        return await attachment.attach(groups)

    def fetch(
        self, fetch: FetchFrom, record_filter: Filter, offset: int, max_bytes: int, wait_ms: int
    ) -> Promise[Fetched]:
        """Filter the records that `fetch` returns; see `fetch_filtered`."""
        fetching = fetch_filtered(fetch, record_filter, offset, max_bytes, wait_ms, self._clock, self._tasks)
        return self._spawn("fetch", fetching, cancellable=True)

    async def _sync_partitions(
        self, topic: Topic, groups: Sequence[int], subscription: str, dead_letter: str | None
    ) -> SubscriptionInfo:
        """Create or update the subscription in the partitions `groups`, and describe it. Raises NotFound."""
        stored = self.find(topic, subscription)
        for pending in [self._rpc.call(group, SubscribeRpc(stored)) for group in groups]:
            await pending.wait()
        dead_letter_warning = check_dead_letter(self._catalogue, dead_letter, topic.name, subscription)
        return convert(describe_subscription(stored) | dead_letter_warning, SubscriptionInfo)

    async def _position(self, name: str, subscription: str, known_epoch: int, wait_ms: int) -> Position:
        """Implement `position`, and rewind a reader whose topic has been recreated."""
        if known_epoch > 0 and self._metadata.resolve(name) is None:  # a reader that has seen the topic before
            # This error is retriable, so that the reader is still watching if the topic is recreated.
            raise Unavailable(f"there is no topic {name!r} at present; try again")
        topic = await self._resolver.find_or_refresh(name, "topic")
        check_subscription_name(subscription)
        coordinator = coordinator_of(self._catalogue, subscription)
        try:
            last_seek = resolve_seek_epoch(known_epoch, topic.topic_id)
            recreated = False
        except StaleGeneration:  # the epoch contains another topic's id
            last_seek = UNKNOWN_SEEK
            recreated = True
        request = WatchSeekRpc(subscription, topic.topic_id, last_seek, wait_ms)
        position = await self._rpc.call(coordinator, request).wait()
        # The reader's epoch is from a deleted topic of this name if `resolve_seek_epoch` has said so, or if it is
        # later than the coordinator's.
        if recreated or position.seek_epoch < last_seek:
            # Send it back to offset 0 in every partition that has no committed offset.
            offsets = dict.fromkeys(range(len(topic.groups)), 0) | dict(position.offsets)
            position = position._replace(offsets=list(offsets.items()))
        return position._replace(seek_epoch=client_seek_epoch(position.seek_epoch, topic.topic_id))

    async def _set_offsets(self, topic: Topic, subscription: str, positions: Sequence[tuple[int, int]]) -> None:
        check_subscription_name(subscription)
        coordinator = coordinator_of(self._catalogue, subscription)
        await self._rpc.call(coordinator, SeekStreamRpc(subscription, topic.topic_id, positions)).wait()

    def _unregister(self, subscription_id: int, consumer: str, cancelled: bool) -> Promise[None]:
        """Remove a consumer from the catalogue in the background."""
        return self._spawn(
            "unregister",
            self._submit_with_retry(UnregisterConsumer(subscription_id, consumer, cancelled)),
        )

    async def _submit_with_retry(self, command: UnregisterConsumer) -> None:
        """Unregister a consumer from the catalogue, retrying transient errors until this node stops."""
        while not self._rpc.stopped:
            if command.cancelled:
                # The last consumer's cancel would delete the subscription at once, with its pending dead letters.
                # So while there are any, report a lost connection instead, after which the deletion waits.
                has_dead_letters = await self._dead_letter_probe.pending_in_subscription(command.subscription_id)
                if has_dead_letters:
                    command = replace(command, cancelled=False)
            try:
                await self._metadata.submit_nowait(command).wait()
                return
            except PlaitError as error:
                if not error.retriable:
                    return
            await self._clock.sleep_ms(UNREGISTER_RETRY_MS)


def describe_subscription(subscription: Subscription) -> dict[str, Any]:
    """Return a subscription's name and settings, without stats."""
    return {
        "subscription": subscription.name,
        "kind": "shared",
        "durable": subscription.settings.durable,
        "settings": non_default_settings(subscription.settings),
    }
