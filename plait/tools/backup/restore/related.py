"""The definitions that come back with a queue or topic that is restored by name.

A queue or topic that keeps its name gets its bindings back, and its namespace if that was deleted. A renamed copy
gets neither, because it must not receive the original's traffic.

`names` maps the old names to the new ones. `saved` has the backup's definitions, and `existing` the cluster's.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from plait.tools.backup.restore.names import namespace_of
from plait.wire.backup.entries import (
    BindingEntry,
    Entry,
    ExchangeEntry,
    NamespaceEntry,
    PermissionEntry,
    PolicyEntry,
    QueueEntry,
    SubscriptionEntry,
    TopicEntry,
    UserEntry,
)

EVERY_USER = "*"
ROOT_VHOST = "/"


def definitions_for(saved: list[Entry], existing: list[Entry], names: Mapping[str, str]) -> list[Entry]:
    """Return the entries to restore before the messages."""
    deleted_vhosts = _deleted_vhosts(saved, existing, names)
    users = {entry.name for entry in existing if isinstance(entry, UserEntry)} | {EVERY_USER}

    def is_needed(entry: Entry) -> bool:
        match entry:
            case TopicEntry():  # includes its subclass QueueEntry
                return entry.name in names
            case SubscriptionEntry():
                return entry.topic in names
            case NamespaceEntry() | PolicyEntry():
                return entry.host in deleted_vhosts
            case PermissionEntry():
                return entry.host in deleted_vhosts and entry.user in users
        return False

    return [entry for entry in saved if is_needed(entry)]


def routing_for(saved: list[Entry], existing: list[Entry], names: Mapping[str, str]) -> list[Entry]:
    """Return the exchanges and bindings to restore after the messages."""
    deleted_vhosts = _deleted_vhosts(saved, existing, names)
    unrenamed = _unrenamed(names)
    host_of = {entry.name: entry.host for entry in saved if isinstance(entry, NamespaceEntry)}
    bindings: list[Entry] = []
    needed = set()  # exchanges, as (vhost, name)
    for entry in saved:
        if isinstance(entry, BindingEntry):
            # A binding to a queue is restored with that queue. One to an exchange is restored with its vhost.
            is_needed = entry.destination in unrenamed if entry.to == "queue" else entry.host in deleted_vhosts
            if is_needed:
                bindings.append(entry)
                needed.add((entry.host, entry.source))
        elif isinstance(entry, ExchangeEntry) and entry.host in deleted_vhosts:
            needed.add((entry.host, entry.name))
        elif isinstance(entry, QueueEntry) and entry.name in unrenamed:
            # The queue needs its dead-letter exchange. If it has none, the name "" matches no saved exchange.
            vhost = host_of.get(namespace_of(entry.name), ROOT_VHOST)
            needed.add((vhost, entry.settings.get("dead_letter_exchange", "")))
    needed -= {(entry.host, entry.name) for entry in existing if isinstance(entry, ExchangeEntry)}
    exchanges = [
        entry for entry in saved if isinstance(entry, ExchangeEntry) and (entry.host, entry.name) in needed
    ]
    return [*exchanges, *bindings]


def left_out(saved: list[Entry], present: list[Entry], names: Mapping[str, str]) -> list[str]:
    """Describe the routing and policies that the namespaces of the restored queues had, and now lack.

    `present` has the cluster's definitions after the restore: the existing ones plus the restored ones.
    """
    vhosts = {namespace.host for namespace in _namespaces(saved, names)}

    def described(entries: Iterable[Entry]) -> set[str]:
        return {
            entry.label
            for entry in entries
            if isinstance(entry, BindingEntry | ExchangeEntry | PolicyEntry) and entry.host in vhosts
        }

    return [f"the {label}" for label in sorted(described(saved) - described(present))]


def _unrenamed(names: Mapping[str, str]) -> set[str]:
    return {old for old, new in names.items() if old == new}


def _namespaces(saved: list[Entry], names: Mapping[str, str]) -> list[NamespaceEntry]:
    """Return the namespaces of the queues and topics that keep their names."""
    prefixes = {namespace_of(name) for name in _unrenamed(names) if "." in name}
    return [entry for entry in saved if isinstance(entry, NamespaceEntry) and entry.name in prefixes]


def _deleted_vhosts(saved: list[Entry], existing: list[Entry], names: Mapping[str, str]) -> set[str]:
    """Find the virtual hosts of the queues and topics that keep their names. Return those that were deleted."""
    usable = {
        (entry.host, entry.name)
        for entry in existing
        if isinstance(entry, NamespaceEntry) and (entry.fields or {}).get("state") != "deleted"
    }
    return {entry.host for entry in _namespaces(saved, names) if (entry.host, entry.name) not in usable}
