"""A session's administration of topics, queues and subscriptions. The broker's parts document the operations."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import convert

from cluster.catalogue.topics import Expected
from cluster.model.commands import CreateTopic
from cluster.model.subscription_settings import SubscriptionSettings, check_same
from node.broker.access.exchanges import DEFAULT_EXCHANGE_ALIAS
from node.broker.access.guard import DENY_ADVICE, Guard, GuardedService
from node.broker.auth.rights import Right
from node.broker.consume.filtered_fetch import FetchFrom
from node.broker.consume.subscriptions import describe_subscription
from node.broker.exchanges.dead_letter_router import exchange_leads_to
from node.broker.namespace import EXCHANGE_NAMESPACE
from node.broker.results import RedriveProgress, SubscriptionInfo, TopicInfo
from node.coordinator.seek_watchers import Position
from node.partition.reading.fetch import Fetched
from node.state.redrive import RedriveSpec
from plait.wire.filters import Filter
from plait.wire.names import ESCAPE
from plait.wire.reply_queues import REPLY_QUEUE_SETTINGS, reply_queue_owner
from replication.runtime.promise import Promise, resolved


class SessionAdmin(GuardedService):
    def create(
        self, kind: str, name: str, settings: dict[str, Any], right: Right = "any", is_local: bool = False
    ) -> Promise[TopicInfo]:
        """Create a topic or queue. Declaring one that exists changes nothing, so any right on it is enough."""
        guard = self._guard
        key, settings = guard.key(right, name), guard.names.qualify_settings(settings)
        guard.require_host()
        is_reply_queue = kind == "queue" and settings == REPLY_QUEUE_SETTINGS and reply_queue_owner(key)
        if is_reply_queue and guard.may(key, "read"):
            return guard.localized(self._broker.admin.create(kind, key, settings, guard.user))
        if not (guard.may(key, "create") and _may_dead_letter(guard, key, settings)):
            return guard.localized(self._broker.when_current(lambda: self._declare(kind, key, settings)))
        is_routine = guard.catalogue.topic(key) is not None or bool(settings.get("exclusive"))
        with guard.log(
            f"create {kind}", key, settings={} if is_routine else _logged(settings), routine=is_routine
        ) as audited:
            created = self._broker.admin.create(kind, key, settings, guard.user, is_local)
            return audited.follow(guard.localized(created))

    def _declare(self, kind: str, key: str, settings: dict[str, Any]) -> Promise[TopicInfo]:
        guard = self._guard
        if guard.catalogue.topic(key) is None:
            guard.require("create", key)
            _require_dead_letter(guard, key, settings)
            with guard.log(f"create {kind}", key, settings=_logged(settings)) as audited:
                return audited.follow(self._broker.admin.create(kind, key, settings, guard.user))
        guard.catalogue.check_create(CreateTopic(kind, key, settings, 0))
        return self._broker.admin.describe(key, True)

    def describe(self, name: str, local: bool = False, available: bool = False) -> Promise[TopicInfo]:
        return self._guard.localized(self._broker.admin.describe(self._guard.visible_key(name), local, available))

    def resize(self, name: str, partitions: int, replicas: int) -> Promise[TopicInfo]:
        key = self._guard.key("configure" if replicas else "alter", name)
        topic = self._guard.catalogue.topic(key)
        was = _were(topic and topic.declared, ("partitions", "replicas"))
        with self._guard.log("resize", key, partitions=partitions, replicas=replicas, was=was) as audited:
            return audited.follow(self._guard.localized(self._broker.admin.resize(key, partitions, replicas)))

    def change(self, name: str, settings: dict[str, Any], expected: Expected | None = None) -> Promise[TopicInfo]:
        guard = self._guard
        key, settings = guard.key("alter_configs", name), guard.names.qualify_settings(settings)
        _require_dead_letter(guard, key, settings)
        topic = guard.catalogue.topic(key)
        with guard.log(
            "change settings", key, settings=_logged(settings), was=_were(topic and topic.declared, settings)
        ) as audited:
            return audited.follow(guard.localized(self._broker.admin.change(key, settings, expected)))

    def delete_key(self, name: str) -> str:
        return self._guard.key("delete_any" if self._guard.acl("cluster", "delete") else "delete", name)

    def delete(self, name: str, topic_id: int = 0) -> Promise[None]:
        key = self.delete_key(name)
        with self._guard.log("delete", key) as audited:
            return audited.follow(self._broker.admin.delete(key, topic_id))

    def names(self, kind: str, after_id: int = -1) -> Promise[list[TopicInfo]]:
        """List the topics and queues on which the user has any right, or the page of them after `after_id`."""
        guard = self._guard
        guard.require_login()

        def is_visible(key: str) -> bool:
            return guard.names.has(key) and guard.is_granted(key, "any")

        listed = self._broker.admin.names(kind, after_id, is_visible)  # so that a page is empty only at the end
        return guard.localized(listed.map(lambda found: [each for each in found if is_visible(each.name)]))

    def subscriptions(self, name: str, available: bool = False) -> Promise[list[SubscriptionInfo]]:
        guard = self._guard

        def is_visible(each: SubscriptionInfo) -> bool:
            return not guard.hides_group(guard.names.qualify(each.subscription))

        listed = guard.localized(self._broker.admin.subscriptions(guard.visible_key(name), available))
        return listed.map(lambda found: [*filter(is_visible, found)])


class SessionQueues(GuardedService):
    def purge_key(self, name: str) -> str:
        key = self._guard.key("read", name)
        self._guard.check_acl("topic", "delete", key)
        return key

    def purge(self, name: str, leased: bool, before: dict[int, int] | None, topic_id: int) -> Promise[int]:
        key = self.purge_key(name)
        with self._guard.log("purge", key) as audited:
            return audited.follow(self._broker.queues.purge(key, leased, before, topic_id))

    async def forget_dedup_ids(self, name: str) -> None:
        await self._broker.queues.forget_dedup_ids(self._guard.key("read", name))

    def redrive(self, name: str, spec: RedriveSpec) -> Promise[list[RedriveProgress]]:
        """Start a redrive. The session sets `spec.namespace`."""
        guard, qualify = self._guard, self._guard.names.qualify
        key = guard.key("read", name)
        spec = spec._replace(
            target=spec.target and guard.key("write", spec.target),
            origin=qualify(spec.origin),
            namespace=guard.names.prefix,
            subscription=qualify(spec.subscription),
        )

        def start() -> Promise[list[RedriveProgress]]:
            if not spec.target:
                self._require_sources(key, spec)
            with guard.log("redrive", key, to=spec.target) as audited:
                return audited.follow(self._broker.queues.redrive(key, spec))

        return guard.localized(self._broker.when_current(start))

    def redrives(self, name: str, stop: bool = False) -> Promise[list[RedriveProgress]]:
        key = self._guard.key("read", name)
        if not stop:
            return self._guard.localized(self._broker.queues.redrives(key, stop))
        with self._guard.log("stop redrive", key) as audited:
            return audited.follow(self._guard.localized(self._broker.queues.redrives(key, stop)))

    def _require_sources(self, key: str, spec: RedriveSpec) -> None:
        """Check every source that a message could return to. Headers name it, and a producer can forge them."""
        guard, catalogue = self._guard, self._guard.catalogue
        if guard.unrestricted:
            return
        sources = {}
        for topic in catalogue.topics():
            shared = catalogue.subscriptions.of_topic(topic.topic_id).values()
            targets = [topic.settings.dead_letter, *(each.settings.dead_letter for each in shared)]
            if (key in targets or exchange_leads_to(catalogue, topic, key)) and topic.name.startswith(
                spec.namespace
            ):
                sources[topic.name] = topic.kind
        for source in [spec.origin] if sources.get(spec.origin) == "queue" else sources:
            # a subscription only receives its own records again, as after a seek
            guard.require("write" if sources[source] == "queue" else "read", source)


class SessionSubscriptions(GuardedService):
    def read_keys(self, topic: str, name: str) -> tuple[str, str]:
        return self._guard.key("read", topic), self._guard.group_key(name)

    def configure_keys(self, topic: str, name: str, operation: str) -> tuple[str, str]:
        return self._guard.key("configure", topic), self._guard.subscription_key(name, operation)

    def subscribe(self, topic: str, name: str, settings: dict[str, Any]) -> Promise[SubscriptionInfo]:
        guard = self._guard
        key, name = guard.key("read", topic), guard.group_key(name)
        settings = guard.names.qualify_settings(settings)
        if _may_dead_letter(guard, key, settings):
            return guard.localized(self._create(key, name, settings))
        return guard.localized(self._broker.when_current(lambda: self._declare(key, name, settings)))

    def _create(self, key: str, name: str, settings: dict[str, Any]) -> Promise[SubscriptionInfo]:
        is_routine = self._settings_of(key, name) is not None or settings.get("durable") is False
        with self._guard.log(
            "create subscription", key, subscription=name, settings=_logged(settings), routine=is_routine
        ) as audited:
            return audited.follow(self._broker.subscriptions.subscribe(key, name, settings))

    def _settings_of(self, key: str, name: str) -> SubscriptionSettings | None:
        topic = self._guard.catalogue.topic(key)
        found = self._guard.catalogue.subscriptions.get(topic.topic_id, name) if topic else None
        return found.settings if found else None

    def _declare(self, key: str, name: str, settings: dict[str, Any]) -> Promise[SubscriptionInfo]:
        """Confirm an existing subscription for a user who may not write to its dead-letter queue."""
        catalogue = self._guard.catalogue
        topic = catalogue.topic(key)
        found = catalogue.subscriptions.get(topic.topic_id, name) if topic is not None else None
        if found is None:
            _require_dead_letter(self._guard, key, settings)
            return self._create(key, name, settings)
        check_same(name, found.settings, settings)
        return resolved(convert(describe_subscription(found), SubscriptionInfo))

    def change(self, topic: str, name: str, settings: dict[str, Any]) -> Promise[SubscriptionInfo]:
        guard = self._guard
        key, name = self.configure_keys(topic, name, "alter_configs")
        settings = guard.names.qualify_settings(settings)
        _require_dead_letter(guard, key, settings)
        was = _were(self._settings_of(key, name), settings)
        with guard.log(
            "change subscription", key, subscription=name, settings=_logged(settings), was=was
        ) as audited:
            return audited.follow(guard.localized(self._broker.subscriptions.change(key, name, settings)))

    def unsubscribe(self, topic: str, name: str, shared: bool) -> Promise[None]:
        key, name = self.configure_keys(topic, name, "delete")
        with self._guard.log("delete subscription", key, subscription=name) as audited:
            return audited.follow(self._broker.subscriptions.unsubscribe(key, name, shared))

    def seek(
        self, topic: str, name: str, shared: bool, partition: int, start: str | int, start_ms: int | None
    ) -> Promise[list[tuple[int, int]]]:
        key, name = self.read_keys(topic, name)
        with self._guard.log(
            "seek",
            key,
            subscription=name,
            to=start,
            to_ms=start_ms,
            partition=partition,
        ) as audited:
            return audited.follow(self._broker.subscriptions.seek(key, name, shared, partition, start, start_ms))

    async def reset_offsets(self, topic: str, name: str, offsets: list[tuple[int, int]]) -> None:
        """Set the (partition, offset) pairs of a group without members. Raises PlaitError."""
        key, name = self.read_keys(topic, name)
        with self._guard.log("reset offsets", key, group=name, offsets=offsets):
            # Unlike a seek, a commit is refused if a member has joined. The seek moves readers that never join.
            await self._broker.offsets.commit(name, key, offsets).wait()
            await self._broker.subscriptions.seek_offsets(key, name, offsets).wait()

    def position(self, topic: str, name: str, known: int, wait_ms: int) -> Promise[Position]:
        key, name = self._guard.key("read", topic), self._guard.group_key(name)
        return self._guard.watch_poll(key, self._broker.subscriptions.position(key, name, known, wait_ms))

    def fetch(
        self, topic: str, fetch: FetchFrom, record_filter: Filter, offset: int, max_bytes: int, wait_ms: int
    ) -> Promise[Fetched]:
        """Filter the records that `fetch` reads from `topic` through this session."""
        self._guard.key("read", topic)
        return self._broker.subscriptions.fetch(fetch, record_filter, offset, max_bytes, wait_ms)


def _may_dead_letter(guard: Guard, source: str, settings: dict[str, Any]) -> bool:
    exchange = _exchange_key(guard, source, settings)
    if exchange is not None and not (guard.may(source, "read") and guard.is_granted(exchange, "write")):
        return False
    if exchange is not None and guard.has_denied_writes():  # it could come to route to a denied name
        return False
    target = settings.get("dead_letter")
    return not (isinstance(target, str) and target) or (guard.may(source, "read") and guard.may(target, "write"))


def _require_dead_letter(guard: Guard, source: str, settings: dict[str, Any]) -> None:
    """Dead-lettering copies messages, so it needs read on the source and write on the target."""
    if not _may_dead_letter(guard, source, settings):
        guard.require("read", source)
        exchange = _exchange_key(guard, source, settings)
        if exchange is not None and not guard.is_granted(exchange, "write"):
            guard.refuse(f"write permission on exchange {guard.names.owner(exchange)[1]!r:.300}")
        if exchange is not None and guard.has_denied_writes():
            guard.refuse("write permission on every name that a dead-letter exchange could reach", DENY_ADVICE)
        guard.require("write", settings["dead_letter"])


def _exchange_key(guard: Guard, source: str, settings: dict[str, Any]) -> str | None:
    """Return the permission key of the exchange that `settings` make `source` write to, or None if they do not.

    As in RabbitMQ, setting a dead-letter exchange needs write permission on it.
    """
    if settings.get("dead_letter_exchange") is None and "dead_letter_routing_key" not in settings:
        return None
    topic = guard.catalogue.topic(source)
    current = topic and topic.settings
    exchange = settings.get("dead_letter_exchange", getattr(current, "dead_letter_exchange", None) or "")
    if not isinstance(exchange, str):
        return None
    name = exchange or DEFAULT_EXCHANGE_ALIAS
    unregistered = settings.get(EXCHANGE_NAMESPACE, getattr(current, EXCHANGE_NAMESPACE, None))
    if namespace := guard.names.owner(source)[0] or unregistered:
        return f"{namespace}.{name}"
    return name if guard.names.owner(name) == ("", name) else ESCAPE + name


def _logged(settings: Mapping[str, Any]) -> dict[str, str]:
    """The values are not validated yet, and may be long."""
    return {name: f"{value!s:.1000}" for name, value in settings.items()}


def _were(settings: object, names: Iterable[str]) -> dict[str, str]:
    return _logged({name: getattr(settings, name) for name in names if hasattr(settings, name)})
