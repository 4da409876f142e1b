"""Turns the entries of a backup into the items of a definitions file."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, NamedTuple

import msgspec

from cluster.auth.patterns import split_rules
from cluster.catalogue.backup import entries_of, is_exclusive
from cluster.catalogue.machine import Catalogue
from cluster.exchanges.virtual_hosts import VirtualHost
from gateways.definitions import schema
from gateways.definitions.declarations import Declarations
from gateways.definitions.schema import EVERY_USER, Place, Table
from node.broker.namespace import Namespace
from plait.backup_protocol import entries
from plait.wire.quotas import USER

ABSOLUTE = "::"
"""Marks a name that is not relative to its item's namespace. Administrators can refer across namespaces."""


class Item(NamedTuple):
    entry: entries.Entry
    body: Any


class Exporter:
    def __init__(self, catalogue: Catalogue, record_limit_bytes: int) -> None:
        self._catalogue, self._record_limit_bytes = catalogue, record_limit_bytes
        self._hosts = catalogue.definitions.hosts
        self._default = self.names("")

    def names(self, namespace: str) -> Namespace:
        return Namespace(namespace, lambda name: bool(name and self._hosts.of_namespace(name)), False)

    def declarations(self, kind: str, key: str) -> Declarations:
        namespace, name = self._default.owner(key)
        host = self._hosts.of_namespace(namespace) or VirtualHost(namespace, namespace)
        return Declarations(kind, name, host, self._record_limit_bytes)

    def items(self) -> dict[Place, Item]:
        found = entries_of(self._catalogue, with_loading=False)
        return {place: Item(each, _plain(body)) for each in found for place, body in self._placed(each)}

    def is_temporary(self, entry: entries.Entry) -> bool:
        """Return whether it comes and goes with its clients, so that it is neither exported nor pruned."""
        match entry:
            case entries.BindingEntry(to="queue", destination=key) | entries.QueueEntry(name=key):
                queue = self._catalogue.topic(key)
                is_server_named = self._default.owner(key)[1].startswith("amq.")
                is_unkept = queue and (is_exclusive(queue) or getattr(queue.declared, "auto_delete", False))
                return is_server_named or bool(is_unkept)
        return False

    def document(self) -> tuple[Table, list[str]]:
        """Return the file and warnings. Empty sections are included, because only those present are pruned."""
        document: Table = {kind: {} for kind in (*schema.IN_NAMESPACE, *schema.IN_CLUSTER)}
        unregistered = set()
        for place, (entry, body) in sorted(self.items().items()):
            if (
                (namespace := schema.namespace_of(place))
                and len(place) > 2
                and namespace not in document["namespaces"]
            ):
                unregistered.add(namespace)
            elif not self.is_temporary(entry):
                parent = document
                for key in place[:-2]:
                    parent = parent.setdefault(key, {})
                if place[-2] == "bindings":
                    parent.setdefault("bindings", []).append(body)
                else:
                    empty: Table = {
                        kind: [] if kind == "bindings" else {} for kind in schema.NESTED.get(place[-2], ())
                    }
                    parent.setdefault(place[-2], {})[place[-1]] = body | empty if empty else body
        advice = "the exchanges of namespace {0} are left out; register it: plait namespace create {0} --adopt"
        return document, [advice.format(each) for each in sorted(unregistered)]

    def _placed(self, entry: entries.Entry) -> Iterator[tuple[Place, Any]]:
        match entry:
            case entries.SettingEntry(name, value):
                yield ("settings", name), value
            case entries.NamespaceEntry(name, host) if (
                name and (found := self._hosts.find(host)).state != "deleted"
            ):
                fields = found.description, found.tags, found.default_queue_type, found.protected_from_deletion
                yield ("namespaces", name), schema.Host(found.given_name, *fields)
            case entries.UserEntry(name, _, tags, namespace):
                yield ("users", name), schema.User(tags, namespace)
            case entries.IssuerEntry(name, stored):
                given = {key: stored[key] for key in schema.Issuer.__struct_fields__ if key in stored}
                yield ("issuers", name), schema.Issuer(**given | ({"keys": []} if stored["fetches_keys"] else {}))
            case entries.PermissionEntry(user, host):
                rules = [split_rules(getattr(entry, right)) for right in schema.Permission.__struct_fields__]
                yield self._in_host(host, "permissions", user or EVERY_USER), schema.Permission(*rules)
            case entries.PolicyEntry(host, name, pattern, apply_to, priority, definition, operator):
                place = self._in_host(host, "operator_policies" if operator else "policies", name)
                yield place, schema.Policy(pattern, definition, apply_to, priority)
            case entries.QuotaEntry(kind, name, limits) if kind == USER:
                yield ("user_quotas", name or EVERY_USER), limits
            case entries.QuotaEntry(_, name, limits):
                yield from ((_in_namespace(name, "quotas", quota), limit) for quota, limit in limits.items())
            case entries.GroupConfigsEntry(key, values):
                yield self.place_of("groups", key), values
            case entries.TopicEntry(key, settings):
                kind = "queue" if isinstance(entry, entries.QueueEntry) else "topic"
                yield self.place_of(f"{kind}s", key), self.declarations(kind, key).body(self._local(key, settings))
            case entries.SubscriptionEntry(key, name, settings):
                kept = {each: value for each, value in settings.items() if each != "paused"}
                name = self._local_name(self._default.owner(key)[0], name)
                yield (*self.place_of("topics", key), "subscriptions", name), self._local(key, kept)
            case entries.ExchangeEntry(host, name, kind, durable, auto_delete, internal, arguments, attributes):
                exchange = schema.Exchange(kind, durable, auto_delete, internal, arguments, attributes or None)
                yield self._in_host(host, "exchanges", name), exchange
            case entries.BindingEntry(host, source, to, name, routing_key, arguments, attributes):
                queue = self._local_name(self._hosts.namespace_of(host), name) if to == "queue" else ""
                sns = self._local(name, attributes) or None
                binding = schema.Binding(queue, "" if queue else name, routing_key, arguments, sns)
                yield self._in_host(host, "exchanges", source, "bindings", binding.label), binding

    def _in_host(self, host: str, *keys: str) -> Place:
        return _in_namespace(self._hosts.namespace_of(host), *keys)

    def place_of(self, kind: str, key: str) -> Place:
        namespace, name = self._default.owner(key)
        return _in_namespace(namespace, kind, name)

    def _local(self, key: str, settings: Table) -> Table:
        target, namespace = settings.get("dead_letter"), self._default.owner(key)[0]
        return settings | {"dead_letter": self._local_name(namespace, target)} if target else settings

    def _local_name(self, namespace: str, key: str) -> str:
        names = self.names(namespace)
        return (
            name if names.has(key) and not (name := names.unqualify(key)).startswith(ABSOLUTE) else ABSOLUTE + key
        )

    def key(self, namespace: str, name: str) -> str:
        """Return the key of a name by which one item refers to another."""
        return name.removeprefix(ABSOLUTE) if name.startswith(ABSOLUTE) else self.names(namespace).qualify(name)


def _in_namespace(namespace: str, *keys: str) -> Place:
    return ("namespaces", namespace, *keys) if namespace else keys


def _plain(body: object) -> Any:
    if not isinstance(body, schema.Body):
        return body
    fields = msgspec.to_builtins(body, builtin_types=[bytes])
    return {
        name: value for name, value in fields.items() if getattr(body, name) != _defaults(type(body)).get(name)
    }


@cache
def _defaults(kind: type[schema.Body]) -> Table:
    """`omit_defaults` compares text by identity."""
    return {each.name: each.default for each in msgspec.structs.fields(kind)}
