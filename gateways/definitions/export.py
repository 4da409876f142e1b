"""Exports the catalogue as a definitions file, by converting the entries of a backup.

An *item* is one definition, such as a queue. Its *place* is the path of keys that leads to it in the file, and its
*body* is the value there.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, NamedTuple

import msgspec

from cluster.auth.claims import can_expand
from cluster.auth.issuers import issuer_from
from cluster.auth.patterns import split_rules
from cluster.catalogue.backup import entries_of
from gateways.definitions import schema
from gateways.definitions.places import EVERY_USER, Names, Place
from gateways.definitions.schema import Table
from gateways.definitions.state import State
from plait.wire.backup import entries
from plait.wire.quotas import USER

_Bodies = Iterator[tuple[Place, Any]]


class Item(NamedTuple):
    entry: entries.Entry
    body: Any


Items = dict[Place, Item]


def items_of(state: State) -> Items:
    items = {}
    for entry in entries_of(state.catalogue, with_loading=False):  # without topics that are still being restored
        for place, body in _bodies(state, entry):
            items[place] = Item(entry, _plain(body))
    return items


def export_file(state: State) -> tuple[Table, list[str]]:
    """Return the file and warnings. Empty sections are included, because `--prune` skips a missing section."""
    file = _empty_sections(schema.IN_NAMESPACE + schema.IN_CLUSTER)
    unregistered = set()  # namespaces that clients use, but that nobody has created ("registered")
    # Sorting by place puts each item after the one that contains it. So a registered namespace is already in
    # `file` when the loop reaches its items.
    for place, item in sorted(items_of(state).items()):
        is_in_namespace = place.namespace and place.kind != "namespaces"
        if is_in_namespace and place.namespace not in file["namespaces"]:
            unregistered.add(place.namespace)
        elif not state.is_temporary(item.entry):
            _insert(file, place, item.body)
    # Put the token issuers back in their order of creation. That order matters: a token that matches several
    # issuers belongs to the oldest.
    oldest_first = state.catalogue.accounts.issuers.by_name
    file["issuers"] = {name: file["issuers"][name] for name in oldest_first}
    warnings = [
        f"the exchanges of namespace {name} are left out; register it: plait namespace create {name} --adopt"
        for name in sorted(unregistered)
    ]
    return file, warnings


def _insert(file: Table, place: Place, body: Any) -> None:
    parent = file
    for key in place.parent:
        parent = parent.setdefault(key, {})
    if place.kind == "bindings":
        parent.setdefault("bindings", []).append(body)
        return
    if place.kind in schema.NESTED:
        body = body | _empty_sections(schema.NESTED[place.kind])
    parent.setdefault(place.kind, {})[place.name] = body


def _empty_sections(kinds: tuple[str, ...]) -> Table:
    return {kind: [] if kind == "bindings" else {} for kind in kinds}


def _bodies(state: State, entry: entries.Entry) -> _Bodies:
    """Yield the items of an entry. Secrets and messages have none."""
    names = state.names
    match entry:
        case entries.SettingEntry():
            yield Place.of("settings", entry.name), entry.value
        case entries.NamespaceEntry():
            yield from _namespace(state, entry)
        case entries.UserEntry():
            yield Place.of("users", entry.name), schema.User(entry.tags, entry.namespace)
        case entries.IssuerEntry():
            yield Place.of("issuers", entry.name), _issuer(entry)
        case entries.PermissionEntry():
            rules = {right: split_rules(getattr(entry, right)) for right in schema.Permission.__struct_fields__}
            place = names.place_in_vhost(entry.host, "permissions", entry.user or EVERY_USER)
            yield place, schema.Permission(**rules)
        case entries.PolicyEntry():
            kind = "operator_policies" if entry.operator else "policies"
            policy = schema.Policy(entry.pattern, entry.definition, entry.apply_to, entry.priority)
            yield names.place_in_vhost(entry.host, kind, entry.name), policy
        case entries.QuotaEntry() if entry.kind == USER:
            yield Place.of("user_quotas", entry.name or EVERY_USER), entry.limits
        case entries.QuotaEntry():
            for quota, limit in entry.limits.items():
                yield Place.of("quotas", quota, namespace=entry.name), limit
        case entries.GroupConfigsEntry():
            yield names.place_of("groups", entry.name), entry.values
        case entries.TopicEntry():
            place = names.place_of(f"{entry.type}s", entry.name)
            yield place, state.declarations(place).body(_with_reference(names, place, entry.settings))
        case entries.SubscriptionEntry():
            place = names.place_of_subscription(entry.topic, entry.name)
            settings = {name: value for name, value in entry.settings.items() if name != "paused"}
            yield place, _with_reference(names, place, settings)
        case entries.ExchangeEntry():
            exchange = schema.Exchange(
                entry.kind,
                entry.durable,
                entry.auto_delete,
                entry.internal,
                entry.arguments,
                entry.attributes or None,
            )
            yield names.place_in_vhost(entry.host, "exchanges", entry.name), exchange
        case entries.BindingEntry():
            yield _binding(names, entry)


def _namespace(state: State, entry: entries.NamespaceEntry) -> _Bodies:
    vhost = state.tables.vhosts.find(entry.host)
    if entry.name and vhost.state != "deleted":
        body = schema.Vhost(
            vhost.given_name,
            vhost.description,
            vhost.tags,
            vhost.default_queue_type,
            vhost.protected_from_deletion,
        )
        yield Place.of("namespaces", entry.name), body


def _issuer(entry: entries.IssuerEntry) -> schema.Issuer:
    issuer = issuer_from(entry.fields)
    return schema.Issuer(
        url=issuer.url,
        audience=issuer.audience,
        user_claim=issuer.user_claim,
        users=issuer.users,
        close_on_expiry=issuer.close_on_expiry,
        keys=[] if issuer.fetches_keys else issuer.keys,
        audience_claim=issuer.audience_claim,
        expand_claim=issuer.expand_claim if can_expand(issuer.user_claim) else None,
        kubernetes=issuer.kubernetes,
        claim_is_user=not issuer.users,  # without a mapping to users, the claim itself is the user name
    )


def _binding(names: Names, entry: entries.BindingEntry) -> tuple[Place, schema.Binding]:
    source = names.place_in_vhost(entry.host, "exchanges", entry.source)
    binding = schema.Binding(routing_key=entry.routing_key, arguments=entry.arguments)
    if entry.to == "queue":
        binding.queue = names.reference_to(source.namespace, entry.destination)
    else:
        binding.exchange = entry.destination
    if entry.attributes:
        binding.sns = _with_reference(names, source, entry.attributes)
    return source.child("bindings", binding.label), binding


def _with_reference(names: Names, place: Place, settings: Table) -> Table:
    """Return `settings` with the dead-letter queue named relative to the namespace of `place`."""
    target = settings.get("dead_letter")
    if not target:
        return settings
    return settings | {"dead_letter": names.reference_to(place.namespace, target)}


def _plain(body: object) -> Any:
    """Convert a body to plain values, without the fields that have their defaults."""
    if not isinstance(body, schema.Body):
        return body
    defaults = _defaults(type(body))
    fields = msgspec.to_builtins(body, builtin_types=[bytes])
    return {name: value for name, value in fields.items() if getattr(body, name) != defaults[name]}


@cache
def _defaults(kind: type[schema.Body]) -> Table:
    """Return the default of each field.

    msgspec's `omit_defaults` is not enough: it compares strings by identity.
    """
    return {field.name: field.default for field in msgspec.structs.fields(kind)}
