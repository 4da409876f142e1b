"""Converts the catalogue to backup entries, and an entry to the commands that restore it."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from msgspec import UNSET

from cluster.auth.access_keys import check_key
from cluster.auth.acls import fits_level_7
from cluster.auth.patterns import split_rules
from cluster.auth.users import EVERYONE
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
from plait.backup_protocol.entries import (
    AccessKeyEntry,
    AuthenticationEntry,
    BindingEntry,
    DeadlineEntry,
    Entry,
    ExchangeEntry,
    GroupConfigsEntry,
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

    Strings are left out, and so is what belongs to a connection: exclusive queues, their bindings and
    ephemeral subscriptions. A cut also leaves out what is still being restored, whose copy would look complete.
    """
    topics = [each for each in catalogue.topics() if not each.internal and not is_exclusive(each)]
    topics = [each for each in topics if with_loading or not each.is_loading]
    names = {each.name for each in topics}
    paused = {each.name: at_ms for each in topics if each.restore and (at_ms := each.restore.deadline_ms)}
    deadlines, quotas = paused | catalogue.keys.deadlines, catalogue.definitions.quotas
    subscriptions = [
        (topic.name, each)
        for topic in topics
        for each in catalogue.subscriptions.of_topic(topic.topic_id).values()
        if each.settings.durable
    ]
    return chain(
        [SettingEntry(*each) for each in catalogue.shared_settings.to_snapshot().items()],
        list(_account_entries(catalogue)),
        [PolicyEntry(*row) for row in catalogue.definitions.policies.to_snapshot()],
        map(_topic_entry, topics, [quotas.owners.get(each.name, "") for each in topics]),
        [QuotaEntry(*row) for row in quotas.rows()],
        (SubscriptionEntry(name, each.name, non_default_settings(each.settings)) for name, each in subscriptions),
        [GroupConfigsEntry(*row) for row in catalogue.definitions.group_configs.to_snapshot()],
        list(_routing_entries(catalogue, names)),
        [OwnerEntry(*row) for row in sorted(catalogue.definitions.owners.items.items())],
        [DeadlineEntry(name, deadline_ms) for name, deadline_ms in deadlines.items() if name in names],
    )


def unavailable_partitions(catalogue: Catalogue, down: list[int]) -> list[tuple[str, int, list[str]]]:
    """Return (name, partition, its nodes that are down) for each partition that has no majority without `down`."""
    labels = {each.node_id: f"node {each.node_id} ({each.native or each.name})" for each in catalogue.nodes()}
    found = []
    for topic in catalogue.topics() if down else ():
        for number, group in enumerate(topic.groups):
            assignment = catalogue.assignment(group)
            if assignment is None or not assignment.settled:  # only the group knows its current voters
                continue
            missing = [labels[node] for node in assignment.voters.values() if node in down]
            if 2 * len(missing) >= len(assignment.voters):
                found.append((topic.name, number, missing))
    return found


def is_exclusive(topic: Topic) -> bool:
    return isinstance(topic.settings, QueueSettings) and topic.settings.exclusive is not None


def _topic_entry(topic: Topic, owner: str) -> TopicEntry:
    kind = QueueEntry if topic.kind == "queue" else TopicEntry
    settings = without_newest_defaults(settings_to_mapping(topic.declared))
    entry = kind(topic.name, settings, topic.topic_id, owner or UNSET)
    names = ("dead_letter", "dead_letter_exchange", "dead_letter_routing_key")
    if isinstance(entry, QueueEntry) and topic.overlay and topic.overlay.sources.keys() & names:
        entry.policy_dead_letter = {name: getattr(topic.settings, name) for name in names}
    return entry


def _account_entries(catalogue: Catalogue) -> Iterator[Entry]:
    if catalogue.accounts.enabled:
        yield AuthenticationEntry()
    for host in catalogue.definitions.hosts.all():
        fields = (host.changed({"state": "open"}) if host.state == "closed" else host).fields()  # for its queues
        if host.name != ROOT or fields:
            yield NamespaceEntry(host.namespace, host.name, fields or UNSET)
    users, permissions = catalogue.definitions.users.to_snapshot()
    yield from (UserEntry(*row) for row in users)
    yield from (PermissionEntry(*row) for row in permissions)
    for key_id, user, secret, created_ms in catalogue.accounts.keys.to_snapshot():
        yield AccessKeyEntry(user, key_id, secret, created_ms)
    yield from (
        IssuerEntry(row["name"], row | {"revision": 0}) for row in catalogue.accounts.issuers.to_snapshot()
    )


def _routing_entries(catalogue: Catalogue, queues: set[str]) -> Iterator[Entry]:
    exchanges = catalogue.definitions.exchanges

    def is_kept(each: Binding) -> bool:
        if each.to == "exchange" or each.destination in queues:
            return True
        is_subscription = bool(exchanges.attributes.get((each.host, each.source, each.destination)))
        return is_subscription and catalogue.topic(each.destination) is None

    bindings = list(filter(is_kept, exchanges.bindings))
    auto_delete = {(each.host, each.name) for each in exchanges.declared() if each.auto_delete}
    auto_delete &= {(each.host, each.source) for each in exchanges.bindings}
    dropped: set[tuple[str, str]] = set()
    # An auto-delete exchange goes with its last binding, and so do the bindings to it.
    while unbound := auto_delete - dropped - {(each.host, each.source) for each in bindings}:
        dropped |= unbound
        bindings = [b for b in bindings if b.to != "exchange" or (b.host, b.destination) not in unbound]
    for each in exchanges.declared():
        if (each.host, each.name) in dropped:
            continue
        attributes = dict(exchanges.attributes.get((each.host, each.name, "")))
        flags = each.durable, each.auto_delete, each.internal
        yield ExchangeEntry(each.host, each.name, each.type, *flags, dict(each.arguments), attributes)
    for bound in bindings:
        owner = bound.host, bound.source, bound.destination
        attributes = dict(exchanges.attributes.get(owner)) if bound.is_plain else {}
        route = bound.host, bound.source, bound.to, bound.destination, bound.routing_key
        yield BindingEntry(*route, dict(bound.arguments), attributes)


def restore_commands(entry: Entry, catalogue: Catalogue, now_ms: int, avoid: list[int]) -> list[Command]:
    """Return the commands for an entry, which are safe to repeat. Keys and offsets have none.

    A user that exists keeps its password and role, so a restore cannot lock out the administrator who runs it.
    `avoid` lists the nodes that are down.
    """
    match entry:
        case SettingEntry(name, value):
            return [ChangeClusterSettings({name: value}, [], now_ms)]
        case NamespaceEntry(name, host, dict(fields)):
            put = PutVirtualHost(str(fields.get("given_name", host)), name, fields, now_ms)
            return [put] if "given_name" in fields else [CreateVirtualHost(host, name, now_ms), put]
        case NamespaceEntry(name, host):
            return [CreateVirtualHost(host, name, now_ms)]
        case UserEntry(name, password_hash, tags) if not catalogue.accounts.exists(name):
            commands: list[Command] = [PutUser(name, password_hash, False, tags, now_ms)]
            if entry.namespace:
                commands.append(SetDefaultNamespace(name, check_namespace(entry.namespace), now_ms))
            if entry.is_paired is True:
                commands.append(
                    PutAccount(name, join_pair(password_hash, entry.password_sha512), False, tags, now_ms)
                )
            elif entry.password_sha512:
                commands.append(SetCredential(name, SHA_512, entry.password_sha512, now_ms))
            return commands
        case PermissionEntry(user, host, configure, write, read):
            is_old = fits_level_7(split_rules(entry.acls))
            acls = ChangeAcls(host, user, False, entry.acls, now_ms)  # first, because they may deny
            if user == EVERYONE:
                return [acls]
            added = {
                right: rules for right in ("view", "group", "create", "acls") if (rules := getattr(entry, right))
            }
            changes = [ChangeRights(host, user, False, added, now_ms)] if added else []
            return [
                *([] if is_old else [acls]),
                SetPermissions(host, user, configure, write, read, now_ms),
                *changes,
            ]
        case AccessKeyEntry(user, key_id, secret, created_ms):
            check_key(key_id, secret)
            return [CreateAccessKey(user, key_id, secret, min(created_ms, now_ms))]
        case IssuerEntry(name, fields) if name not in catalogue.accounts.issuers.by_name:
            return [PutIssuer(fields, now_ms)]
        case PolicyEntry(host, name, pattern, apply_to, priority, definition, operator):
            check_policy(Policy(name, pattern, apply_to, priority, definition, operator))
            return [PutPolicy(host, name, pattern, apply_to, priority, definition, operator, now_ms)]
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
        case GroupConfigsEntry(name, values):
            return [ChangeGroupConfigs(name, values, now_ms)]
        case ExchangeEntry(host, name, kind, durable, auto_delete, internal, arguments, attributes):
            declare = DeclareExchange(host, name, kind, durable, auto_delete, internal, arguments, now_ms)
            return [declare, *_attribute_commands(host, name, "", attributes, now_ms)]
        case BindingEntry(host, source, to, destination, routing_key, arguments, attributes):
            if attributes and catalogue.topic(destination) is None:  # an SNS subscription without its queue
                return [ConfigureFanout(host, source, destination, True, attributes, now_ms)]
            bind = Bind(host, source, to, destination, routing_key, arguments, now_ms)
            return [bind, *_attribute_commands(host, source, destination, attributes, now_ms)]
    return []


def _attribute_commands(
    host: str, exchange: str, queue: str, values: dict[str, str], now_ms: int
) -> list[Command]:
    return [ConfigureFanout(host, exchange, queue, False, values, now_ms)] if values else []
