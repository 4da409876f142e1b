"""Converts the catalogue to backup entries, and an entry to the commands that restore it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

from msgspec import UNSET

from cluster.auth.access_keys import check_key
from cluster.auth.users import EVERYONE
from cluster.catalogue.cluster_settings import MOVES_PAUSED
from cluster.catalogue.machine import Catalogue
from cluster.catalogue.quotas import check_quotas
from cluster.catalogue.topics import Topic
from cluster.exchanges.binding import Binding
from cluster.exchanges.virtual_hosts import ROOT
from cluster.model.account_commands import (
    ChangeAcls,
    ChangeRights,
    CreateAccessKey,
    PutAccount,
    PutIssuer,
    SetCredential,
    SetDefaultNamespace,
)
from cluster.model.commands import Command, CreateOwnedTopic, CreateTopic
from cluster.model.definition_commands import (
    Bind,
    ChangeClusterSettings,
    ChangeGroupConfigs,
    ClaimGroup,
    ConfigureFanout,
    CreateVirtualHost,
    DeclareExchange,
    PutPolicy,
    PutUser,
    PutVirtualHost,
    SetOwnedItems,
    SetPermissions,
    SetQuota,
)
from cluster.model.names import check_namespace
from cluster.model.subscription_commands import Subscribe
from cluster.model.subscription_settings import non_default_settings
from cluster.model.topic_settings import QueueSettings, settings_to_mapping, without_newest_defaults
from cluster.policies.policy import Policy, check_policy
from plait.wire.backup.entries import (
    AccessKeyEntry,
    AuthenticationEntry,
    BindingEntry,
    DeadlineEntry,
    Entry,
    ExchangeEntry,
    GroupConfigsEntry,
    GroupOwnerEntry,
    IssuerEntry,
    NamespaceEntry,
    OwnerEntry,
    PermissionEntry,
    PolicyEntry,
    QueueEntry,
    QuotaEntry,
    SettingEntry,
    SubscriptionEntry,
    TopicEntry,
    UserEntry,
    encode_entry,
)
from plait.wire.passwords import SHA_512, join_pair


def encoded_entries(catalogue: Catalogue, *, with_loading: bool = True) -> Iterator[bytes]:
    return map(encode_entry, entries_of(catalogue, with_loading=with_loading))


def entries_of(catalogue: Catalogue, *, with_loading: bool) -> Iterator[Entry]:
    """Capture the catalogue as it is now, and convert it lazily. An entry follows those that it refers to.

    Redis strings are left out, and so is what belongs to a connection: exclusive queues, their bindings and
    ephemeral subscriptions. Topics that are still being restored are included only with `with_loading`, because
    their partial data would look complete in a backup.
    """
    topics = [topic for topic in catalogue.topics() if not topic.internal and not is_exclusive(topic)]
    if not with_loading:
        topics = [topic for topic in topics if not topic.is_loading]
    names = {topic.name for topic in topics}
    paused_deadlines = {}  # the expiry times of restored Redis keys whose expiry has not resumed yet
    subscriptions = []
    for topic in topics:
        if topic.restore and topic.restore.deadline_ms:
            paused_deadlines[topic.name] = topic.restore.deadline_ms
        for subscription in catalogue.subscriptions.of_topic(topic.topic_id).values():
            if subscription.settings.durable:
                subscriptions.append((topic.name, subscription))
    deadlines = paused_deadlines | catalogue.keys.deadlines
    quotas = catalogue.definitions.quotas
    owners = [quotas.owners.get(topic.name, "") for topic in topics]
    settings = catalogue.shared_settings.to_snapshot()
    # Lists capture the tables that can change. Topics and subscriptions are immutable, and are converted later.
    return chain(
        [SettingEntry(name, value) for name, value in settings.items() if name != MOVES_PAUSED],
        list(_account_entries(catalogue)),
        [PolicyEntry(*row) for row in catalogue.definitions.policies.to_snapshot()],
        map(_topic_entry, topics, owners),
        [QuotaEntry(*row) for row in quotas.rows()],
        (
            SubscriptionEntry(name, subscription.name, non_default_settings(subscription.settings))
            for name, subscription in subscriptions
        ),
        [GroupConfigsEntry(*row) for row in catalogue.definitions.group_configs.to_snapshot()],
        [GroupOwnerEntry(*claim) for claim in sorted(catalogue.definitions.group_owners)],
        list(_routing_entries(catalogue, names)),
        [OwnerEntry(*row) for row in sorted(catalogue.definitions.owners.items.items())],
        [DeadlineEntry(name, deadline_ms) for name, deadline_ms in deadlines.items() if name in names],
    )


def unavailable_partitions(catalogue: Catalogue, down: list[int]) -> list[tuple[str, int, list[str]]]:
    """Return (name, partition, its nodes that are down) for each partition that has lost its majority."""
    if not down:
        return []
    labels = {node.node_id: f"node {node.node_id} ({node.native or node.name})" for node in catalogue.nodes()}
    unavailable = []
    for topic in catalogue.topics():
        for number, group in enumerate(topic.groups):
            assignment = catalogue.assignment(group)
            if assignment is None or assignment.is_moving:  # during a move, only the group knows its voters
                continue
            missing = [labels[node] for node in assignment.voters.values() if node in down]
            has_lost_majority = 2 * len(missing) >= len(assignment.voters)
            if has_lost_majority:
                unavailable.append((topic.name, number, missing))
    return unavailable


def is_exclusive(topic: Topic) -> bool:
    return isinstance(topic.settings, QueueSettings) and topic.settings.exclusive is not None


def _topic_entry(topic: Topic, owner: str) -> TopicEntry:
    kind = QueueEntry if topic.kind == "queue" else TopicEntry
    settings = without_newest_defaults(settings_to_mapping(topic.declared))
    return kind(topic.name, settings, topic.topic_id, owner or UNSET)


def _account_entries(catalogue: Catalogue) -> Iterator[Entry]:
    if catalogue.accounts.enabled:
        yield AuthenticationEntry()
    for vhost in catalogue.definitions.vhosts.all():
        if vhost.state == "closed":  # it is being deleted, but must be open for its queues to be restored
            vhost = vhost.changed({"state": "open"})
        fields = vhost.fields()
        if vhost.name != ROOT or fields:
            yield NamespaceEntry(vhost.namespace, vhost.name, fields or UNSET)
    users, permissions = catalogue.definitions.users.to_snapshot()
    yield from (UserEntry(*row) for row in users)
    yield from (PermissionEntry(*row) for row in permissions)
    for key_id, user, secret, created_ms in catalogue.accounts.keys.to_snapshot():
        yield AccessKeyEntry(user, key_id, secret, created_ms)
    yield from (
        # `revision` is a version of this cluster's catalogue, so it means nothing in a restored cluster.
        IssuerEntry(row["name"], row | {"revision": 0})
        for row in catalogue.accounts.issuers.to_snapshot()
    )


def _routing_entries(catalogue: Catalogue, queues: set[str]) -> Iterator[Entry]:
    """Yield the exchanges and bindings that would remain if only `queues` existed."""
    exchanges = catalogue.definitions.exchanges
    bindings = [binding for binding in exchanges.bindings if _is_backed_up(binding, catalogue, queues)]
    auto_delete = {(exchange.vhost, exchange.name) for exchange in exchanges.declared() if exchange.auto_delete}
    auto_delete &= _sources_of(exchanges.bindings)  # an exchange that was never bound is not deleted
    dropped: set[tuple[str, str]] = set()
    # Drop each auto-delete exchange that has no binding left, along with the bindings to it. That may leave
    # another exchange without bindings, so repeat until none is dropped.
    while True:
        unbound = auto_delete - dropped - _sources_of(bindings)
        if not unbound:
            break
        dropped |= unbound
        bindings = [binding for binding in bindings if binding.destination_key not in unbound]
    for exchange in exchanges.declared():
        if (exchange.vhost, exchange.name) in dropped:
            continue
        # Attributes hold SNS's settings, by (vhost, exchange, queue). The queue "" means the exchange itself.
        attributes = dict(exchanges.attributes.get((exchange.vhost, exchange.name, "")))
        yield ExchangeEntry(
            exchange.vhost,
            exchange.name,
            exchange.type,
            exchange.durable,
            exchange.auto_delete,
            exchange.internal,
            dict(exchange.arguments),
            attributes,
        )
    for binding in bindings:
        attributes_key = binding.vhost, binding.source, binding.destination
        # Only a plain binding, one to a queue without a routing key or arguments, can have attributes.
        attributes = dict(exchanges.attributes.get(attributes_key)) if binding.is_plain else {}
        yield BindingEntry(
            binding.vhost,
            binding.source,
            binding.to,
            binding.destination,
            binding.routing_key,
            dict(binding.arguments),
            attributes,
        )


def _is_backed_up(binding: Binding, catalogue: Catalogue, queues: set[str]) -> bool:
    if binding.to == "exchange" or binding.destination in queues:
        return True
    # A binding with attributes is an SNS subscription, which can exist without its queue.
    attributes = catalogue.definitions.exchanges.attributes.get(
        (binding.vhost, binding.source, binding.destination)
    )
    return bool(attributes) and catalogue.topic(binding.destination) is None


def _sources_of(bindings: Iterable[Binding]) -> set[tuple[str, str]]:
    """Return the (virtual host, name) of each exchange that has one of the bindings."""
    return {(binding.vhost, binding.source) for binding in bindings}


def restore_commands(entry: Entry, catalogue: Catalogue, now_ms: int, avoid: list[int]) -> list[Command]:
    """Return the commands that restore an entry. They are safe to repeat. Redis keys and offsets get none here.

    A user that exists keeps its password and role, so a restore cannot lock out the administrator who runs it.
    `avoid` lists the nodes that are down.
    """
    match entry:
        case SettingEntry(name, value):
            return [ChangeClusterSettings({name: value}, [], now_ms)]
        case NamespaceEntry(name, vhost, dict(fields)):  # a virtual host with settings
            # The optional field `given_name` is the name by which AMQP clients know the vhost.
            put = PutVirtualHost(str(fields.get("given_name", vhost)), name, fields, now_ms)
            # PutVirtualHost would set `given_name` if it created the vhost. So create a vhost without one first.
            return [put] if "given_name" in fields else [CreateVirtualHost(vhost, name, now_ms), put]
        case NamespaceEntry(name, vhost):
            return [CreateVirtualHost(vhost, name, now_ms)]
        case UserEntry(name, password_hash, tags) if not catalogue.accounts.exists(name):
            commands: list[Command] = [
                PutUser(name, password_hash, keep_password=False, tags=tags, log_time_ms=now_ms)
            ]
            if entry.namespace:
                commands.append(SetDefaultNamespace(name, check_namespace(entry.namespace), now_ms))
            # `is_paired` is True or UNSET. If it is True, both hashes are of one password, and are set together.
            if entry.is_paired is True:
                pair = join_pair(password_hash, entry.password_sha512)
                commands.append(PutAccount(name, pair, keep_password=False, tags=tags, log_time_ms=now_ms))
            elif entry.password_sha512:
                commands.append(SetCredential(name, SHA_512, entry.password_sha512, now_ms))
            return commands
        case PermissionEntry(user, vhost, configure, write, read):
            base = SetPermissions(vhost, user, configure, write, read, now_ms)
            return _permission_commands(entry, base, now_ms)
        case AccessKeyEntry(user, key_id, secret, created_ms):
            check_key(key_id, secret)
            return [CreateAccessKey(user, key_id, secret, min(created_ms, now_ms))]
        case IssuerEntry(name, fields) if name not in catalogue.accounts.issuers.by_name:
            return [PutIssuer(fields, now_ms)]
        case PolicyEntry(vhost, name, pattern, apply_to, priority, definition, operator):
            check_policy(Policy(name, pattern, apply_to, priority, definition, operator))
            return [PutPolicy(vhost, name, pattern, apply_to, priority, definition, operator, now_ms)]
        case TopicEntry(name, settings):
            kind = "queue" if isinstance(entry, QueueEntry) else "topic"
            if entry.owner is not UNSET:
                return [CreateOwnedTopic(kind, name, settings, now_ms, avoid, entry.owner)]
            return [CreateTopic(kind, name, settings, now_ms, avoid)]
        case QuotaEntry(kind, name, limits):
            check_quotas(kind, name, limits)
            return [SetQuota(kind, name, limits, now_ms)]
        case SubscriptionEntry(topic, name, settings):
            return [Subscribe(topic, name, settings, now_ms)]
        case OwnerEntry(name, items):
            return [SetOwnedItems(name, items, now_ms)]
        case GroupOwnerEntry(name, topic, user):
            return [ClaimGroup(name, topic, user, now_ms)]
        case GroupConfigsEntry(name, values):
            return [ChangeGroupConfigs(name, values, now_ms)]
        case ExchangeEntry(vhost, name, kind, durable, auto_delete, internal, arguments, attributes):
            declare = DeclareExchange(vhost, name, kind, durable, auto_delete, internal, arguments, now_ms)
            return [declare, *_attribute_commands(vhost, name, queue="", values=attributes, now_ms=now_ms)]
        case BindingEntry(vhost, source, to, destination, routing_key, arguments, attributes):
            if attributes and catalogue.topic(destination) is None:  # an SNS subscription without its queue
                return [
                    ConfigureFanout(
                        vhost, source, destination, create=True, attributes=attributes, log_time_ms=now_ms
                    )
                ]
            bind = Bind(vhost, source, to, destination, routing_key, arguments, now_ms)
            return [bind, *_attribute_commands(vhost, source, destination, attributes, now_ms)]
    return []  # a user or issuer that exists already, or a kind of entry that gets no command here


def _permission_commands(entry: PermissionEntry, base: SetPermissions, now_ms: int) -> list[Command]:
    """Return `base`, which grants configure, write and read, with the commands for the entry's other rights."""
    add_acls = ChangeAcls(base.vhost, base.user, remove=False, acls=entry.acls, log_time_ms=now_ms)
    if base.user == EVERYONE:  # Kafka's `User:*`, which has only ACLs
        return [add_acls]
    commands: list[Command] = []
    if entry.acls:  # ACLs may deny, so they must be in place before anything is granted
        commands.append(add_acls)
    commands.append(base)
    rights = {"view": entry.view, "group": entry.group, "create": entry.create, "acls": entry.acls}
    added = {right: pattern for right, pattern in rights.items() if pattern}
    if added:
        commands.append(ChangeRights(base.vhost, base.user, remove=False, patterns=added, log_time_ms=now_ms))
    return commands


def _attribute_commands(
    vhost: str, exchange: str, queue: str, values: dict[str, str], now_ms: int
) -> list[Command]:
    if not values:
        return []
    return [ConfigureFanout(vhost, exchange, queue, create=False, attributes=values, log_time_ms=now_ms)]
