"""A session's administration of topics, queues and subscriptions. `node/broker/admin/` documents the operations.

Creating, changing and deleting need configure permission, or the matching Kafka ACL. Subscribing, purging and
seeking need read permission. Whatever moves messages, such as dead-lettering or a redrive, needs read permission
on the source and write permission on the target.

The session's `Guard` does the common work:

- `key(right, name)` checks a right, and turns a client's name into a key.
- `localized` turns the keys in a result back into the client's names.
- `log` begins an audit entry, and the entry's `follow` adds the outcome when a promise completes.
"""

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
from node.broker.auto_delete.dead_letter_drain import Unmoved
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
        """Create a topic or queue. Declaring one that exists changes nothing, so by default any right is enough.

        Kafka's requests to create a topic pass `right="create"`, which is then required even if the topic exists.
        `is_local` asks for its leader to be on this host.
        """
        guard = self._guard
        key = guard.key(right, name)
        settings = guard.names.qualify_settings(settings)
        guard.require_vhost()  # raises if the session's virtual host has been deleted
        # An SDK client's queue for the replies to its requests needs no create permission.
        is_reply_queue = kind == "queue" and settings == REPLY_QUEUE_SETTINGS and reply_queue_owner(key)
        if is_reply_queue and guard.may(key, "read"):
            return guard.localized(self._broker.admin.create(kind, key, settings, guard.user))
        may_create = guard.may(key, "create") and _may_dead_letter(guard, key, settings)
        if not may_create:  # the queue may exist already, or this node's copy of the rights may be outdated
            return guard.localized(self._broker.when_current(lambda: self._declare(kind, key, settings)))
        # A redeclaration or an exclusive queue is routine work, which is audited only at a limited rate.
        is_routine = guard.catalogue.topic(key) is not None or bool(settings.get("exclusive"))
        logged = {} if is_routine else _logged(settings)
        with guard.log(f"create {kind}", key, settings=logged, routine=is_routine) as audited:
            created = self._broker.admin.create(kind, key, settings, guard.user, is_local)
            return audited.follow(guard.localized(created))

    def _declare(self, kind: str, key: str, settings: dict[str, Any]) -> Promise[TopicInfo]:
        """Handle a `create` that the user seemed to lack the rights for, now that this node's metadata is current.

        An existing queue or topic is only compared with the settings. For a missing one, the rights are checked
        again.
        """
        guard = self._guard
        if guard.catalogue.topic(key) is None:
            guard.require("create", key)
            _require_dead_letter(guard, key, settings)
            with guard.log(f"create {kind}", key, settings=_logged(settings)) as audited:
                return audited.follow(self._broker.admin.create(kind, key, settings, guard.user))
        # This only compares the settings, and raises if they differ.
        guard.catalogue.check_create(CreateTopic(kind, key, settings))
        return self._broker.admin.describe(key, local=True)

    def describe(self, name: str, local: bool = False, available: bool = False) -> Promise[TopicInfo]:
        """With `local`, the figures come from this node. With `available`, a leaderless partition is no error."""
        return self._guard.localized(self._broker.admin.describe(self._guard.visible_key(name), local, available))

    def resize(self, name: str, partitions: int, replicas: int) -> Promise[TopicInfo]:
        # `replicas` is 0 if only partitions are added, for which Kafka's Alter operation is enough.
        key = self._guard.key("configure" if replicas else "alter", name)
        topic = self._guard.catalogue.topic(key)
        was = _old_values(topic.declared if topic else None, ("partitions", "replicas"))
        with self._guard.log("resize", key, partitions=partitions, replicas=replicas, was=was) as audited:
            return audited.follow(self._guard.localized(self._broker.admin.resize(key, partitions, replicas)))

    def change(self, name: str, settings: dict[str, Any], expected: Expected | None = None) -> Promise[TopicInfo]:
        guard = self._guard
        key = guard.key("alter_configs", name)
        settings = guard.names.qualify_settings(settings)
        _require_dead_letter(guard, key, settings)
        topic = guard.catalogue.topic(key)
        was = _old_values(topic.declared if topic else None, settings)
        with guard.log("change settings", key, settings=_logged(settings), was=was) as audited:
            return audited.follow(guard.localized(self._broker.admin.change(key, settings, expected)))

    def delete_key(self, name: str) -> str:
        """Check that the user may delete a queue or topic, and return its key."""
        # An ACL that allows Delete on the cluster gives "delete_any", a right on every topic.
        return self._guard.key("delete_any" if self._guard.acl("cluster", "delete") else "delete", name)

    def delete(self, name: str, topic_id: int = 0, unmoved: Unmoved = "refuse") -> Promise[None]:
        key = self.delete_key(name)
        with self._guard.log("delete", key) as audited:
            return audited.follow(self._broker.admin.delete(key, topic_id, unmoved))

    def names(self, kind: str, after_id: int = -1) -> Promise[list[TopicInfo]]:
        """List the topics and queues on which the user has any right, or the page of them after `after_id`."""
        guard = self._guard
        guard.require_login()

        def is_visible(key: str) -> bool:
            return guard.names.has(key) and guard.is_granted(key, "any")

        # The broker filters before it forms a page, so that only the last page is empty. The second filter
        # covers a right that was revoked while the page was being described.
        listed = self._broker.admin.names(kind, after_id, is_visible)
        return guard.localized(listed.map(lambda topics: [topic for topic in topics if is_visible(topic.name)]))

    def subscriptions(self, name: str, available: bool = False) -> Promise[list[SubscriptionInfo]]:
        guard = self._guard

        def is_visible(info: SubscriptionInfo) -> bool:
            return not guard.hides_group(guard.names.qualify(info.subscription))

        listed = guard.localized(self._broker.admin.subscriptions(guard.visible_key(name), available))
        return listed.map(lambda subscriptions: [*filter(is_visible, subscriptions)])


class SessionQueues(GuardedService):
    def purge_key(self, name: str) -> str:
        """Check that the user may purge a queue, and return its key."""
        key = self._guard.key("read", name)
        self._guard.check_acl("topic", "delete", key)  # raises only if a Kafka ACL denies deleting
        return key

    def purge(self, name: str, leased: bool, before: dict[int, int] | None, topic_id: int) -> Promise[int]:
        key = self.purge_key(name)
        with self._guard.log("purge", key) as audited:
            return audited.follow(self._broker.queues.purge(key, leased, before, topic_id))

    async def forget_dedup_ids(self, name: str) -> None:
        await self._broker.queues.forget_dedup_ids(self._guard.key("read", name))

    def redrive(self, name: str, spec: RedriveSpec) -> Promise[list[RedriveProgress]]:
        """Start a *redrive*, which moves messages out of a dead-letter queue.

        The names in `spec` become keys, and `spec.namespace` is overwritten with the session's.
        """
        guard = self._guard
        qualify = self._guard.names.qualify
        key = guard.key("read", name)
        spec = spec._replace(
            target=guard.key("write", spec.target) if spec.target else spec.target,
            origin=qualify(spec.origin),
            namespace=guard.names.prefix,
            subscription=qualify(spec.subscription),
        )

        def start() -> Promise[list[RedriveProgress]]:
            if not spec.target:  # each message returns to its source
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
        """Check the rights for a redrive that returns dead letters to where they came from.

        A message's headers name its source, and a producer can forge them. So this checks every queue and topic
        that dead-letters into this queue, unless the redrive is limited to one source queue.
        """
        guard = self._guard
        catalogue = self._guard.catalogue
        if guard.unrestricted:
            return
        sources = {}  # "queue" or "topic", by key
        for topic in catalogue.topics():
            subscriptions = catalogue.subscriptions.of_topic(topic.topic_id).values()
            targets = [topic.settings.dead_letter]
            targets += [subscription.settings.dead_letter for subscription in subscriptions]
            dead_letters_here = key in targets or exchange_leads_to(catalogue, topic, key)
            if dead_letters_here and topic.name.startswith(spec.namespace):
                sources[topic.name] = topic.kind
        if sources.get(spec.origin) == "queue":  # the redrive moves only the messages from this source
            guard.require("write", spec.origin)
            return
        for source, kind in sources.items():
            # Nothing is written to a topic: its subscription only receives the records again, as after a seek.
            guard.require("write" if kind == "queue" else "read", source)


class SessionSubscriptions(GuardedService):
    def read_keys(self, topic: str, name: str) -> tuple[str, str]:
        """Check that the user may consume through a subscription. Return the keys of (topic, subscription)."""
        key = self._guard.key("read", topic)
        return key, self._guard.group_key(name, key)

    def configure_keys(self, topic: str, name: str, operation: str) -> tuple[str, str]:
        """Like `read_keys`, for a change or deletion. `operation` is its name in Kafka's ACLs."""
        key = self._guard.key("configure", topic)
        return key, self._guard.configured_group_key(name, key, operation)

    def _moved_keys(self, topic: str, name: str) -> tuple[str, str]:
        key = self._guard.key("read", topic)
        return key, self._guard.moved_group_key(name, key)

    def subscribe(self, topic: str, name: str, settings: dict[str, Any]) -> Promise[SubscriptionInfo]:
        guard = self._guard
        key = guard.key("read", topic)
        name = guard.moved_group_key(name, key)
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
        subscription = self._guard.catalogue.subscriptions.get(topic.topic_id, name) if topic else None
        return subscription.settings if subscription else None

    def _declare(self, key: str, name: str, settings: dict[str, Any]) -> Promise[SubscriptionInfo]:
        """Confirm an existing subscription for a user who may not write to its dead-letter queue."""
        catalogue = self._guard.catalogue
        topic = catalogue.topic(key)
        subscription = catalogue.subscriptions.get(topic.topic_id, name) if topic is not None else None
        if subscription is None:
            _require_dead_letter(self._guard, key, settings)
            return self._create(key, name, settings)
        check_same(name, subscription.settings, settings)
        return resolved(convert(describe_subscription(subscription), SubscriptionInfo))

    def change(self, topic: str, name: str, settings: dict[str, Any]) -> Promise[SubscriptionInfo]:
        guard = self._guard
        if settings == {"ordered": True} and self._may_begin_order(topic, name):
            key, name = self._moved_keys(topic, name)
        else:
            key, name = self.configure_keys(topic, name, "alter_configs")
        settings = guard.names.qualify_settings(settings)
        _require_dead_letter(guard, key, settings)
        was = _old_values(self._settings_of(key, name), settings)
        with guard.log(
            "change subscription", key, subscription=name, settings=_logged(settings), was=was
        ) as audited:
            return audited.follow(guard.localized(self._broker.subscriptions.change(key, name, settings)))

    def _may_begin_order(self, topic: str, name: str) -> bool:
        """Return whether `ordered` is still unset, in which case a user who may only read can turn it on."""
        names = self._guard.names
        key = names.qualify(topic)
        settings = self._settings_of(key, names.qualify(name))
        return settings is not None and settings.ordered is None and self._guard.may(key, "read")

    def unsubscribe(self, topic: str, name: str, shared: bool, unmoved: Unmoved = "refuse") -> Promise[None]:
        key, name = self.configure_keys(topic, name, "delete")
        with self._guard.log("delete subscription", key, subscription=name) as audited:
            return audited.follow(self._broker.subscriptions.unsubscribe(key, name, shared, unmoved))

    def seek(
        self, topic: str, name: str, shared: bool, partition: int, start: str | int, start_ms: int | None
    ) -> Promise[list[tuple[int, int]]]:
        key, name = self._moved_keys(topic, name)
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
        key, name = self._moved_keys(topic, name)
        with self._guard.log("reset offsets", key, group=name, offsets=offsets):
            # Commit first, because that is refused if the group has members. Then seek to the same offsets, which
            # moves the running readers that use the name without joining the group.
            await self._broker.offsets.commit(name, key, offsets).wait()
            await self._broker.subscriptions.seek_offsets(key, name, offsets).wait()

    def position(self, topic: str, name: str, known: int, wait_ms: int) -> Promise[Position]:
        """Return a subscription's offsets.

        If its latest seek still has the epoch `known`, first wait up to `wait_ms` for another seek.
        """
        key = self._guard.key("read", topic)
        name = self._guard.consumed_group_key(name, key)
        # `watch_poll` fails the request if the user loses its read permission during the wait.
        return self._guard.watch_poll(key, self._broker.subscriptions.position(key, name, known, wait_ms))

    def fetch(
        self, topic: str, fetch: FetchFrom, record_filter: Filter, offset: int, max_bytes: int, wait_ms: int
    ) -> Promise[Fetched]:
        """Read records with the given callback, which fetches from `topic` in this session, and filter them."""
        self._guard.key("read", topic)  # only checks the right
        return self._broker.subscriptions.fetch(fetch, record_filter, offset, max_bytes, wait_ms)


def _may_dead_letter(guard: Guard, source: str, settings: dict[str, Any]) -> bool:
    """Return whether the user may send dead letters from `source` to the exchange or queue in `settings`."""
    exchange = _exchange_key(guard, source, settings)
    if exchange is not None:
        if not (guard.may(source, "read") and guard.is_granted(exchange, "write")):
            return False
        if guard.has_denied_writes():  # a later binding could route to a denied name
            return False
    target = settings.get("dead_letter")
    if isinstance(target, str) and target:
        return guard.may(source, "read") and guard.may(target, "write")
    return True


def _require_dead_letter(guard: Guard, source: str, settings: dict[str, Any]) -> None:
    """Unless `_may_dead_letter`, raise a PermissionDenied that names the missing right."""
    if not _may_dead_letter(guard, source, settings):
        # Repeat its checks one by one. One of them raises.
        guard.require("read", source)
        exchange = _exchange_key(guard, source, settings)
        if exchange is not None and not guard.is_granted(exchange, "write"):
            _, exchange_name = guard.names.owner(exchange)
            guard.refuse(f"write permission on exchange {exchange_name!r:.300}")
        if exchange is not None and guard.has_denied_writes():
            guard.refuse("write permission on every name that a dead-letter exchange could reach", DENY_ADVICE)
        guard.require("write", settings["dead_letter"])


def _exchange_key(guard: Guard, source: str, settings: dict[str, Any]) -> str | None:
    """Return the key of the dead-letter exchange on which the user needs write permission, as in RabbitMQ.

    That is the exchange that `settings` set for the queue `source`. If they set only the routing key, it is the
    queue's current exchange, or the default exchange if it has none. If they set neither, the result is None.
    """
    if settings.get("dead_letter_exchange") is None and "dead_letter_routing_key" not in settings:
        return None
    topic = guard.catalogue.topic(source)
    current = topic.settings if topic else None
    current_exchange = getattr(current, "dead_letter_exchange", None) or ""
    exchange = settings.get("dead_letter_exchange", current_exchange)
    if not isinstance(exchange, str):  # the exchange is being removed, or the setting is invalid
        return None
    name = exchange or DEFAULT_EXCHANGE_ALIAS

    # The exchange is in the source's namespace. If that namespace is not registered, the source's key does
    # not show it, so the setting EXCHANGE_NAMESPACE records it.
    namespace, _ = guard.names.owner(source)
    if not namespace:
        namespace = settings.get(EXCHANGE_NAMESPACE, getattr(current, EXCHANGE_NAMESPACE, ""))
    if namespace:
        return f"{namespace}.{name}"
    # In the default namespace, escape a name that would be read as one of another namespace.
    needs_no_escape = guard.names.owner(name) == ("", name)
    return name if needs_no_escape else ESCAPE + name


def _logged(settings: Mapping[str, Any]) -> dict[str, str]:
    """Return settings as truncated text for the audit log, because they are not validated yet."""
    return {name: f"{value!s:.1000}" for name, value in settings.items()}


def _old_values(settings: object, names: Iterable[str]) -> dict[str, str]:
    """Return the current values of the named settings, for the audit log."""
    return _logged({name: getattr(settings, name) for name in names if hasattr(settings, name)})
