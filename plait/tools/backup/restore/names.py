"""Resolves the names and patterns of a restore to queues and topics."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from fnmatch import fnmatchcase

from plait.tools.backup.archive.errors import abridged
from plait.tools.backup.restore.sources import Backup
from plait.wire.backup.entries import Entry, NamespaceEntry
from plait.wire.errors import BadRequest, NotFound


def namespace_of(name: str) -> str:
    return name.partition(".")[0]


def meanings(name: str, definitions: Iterable[Entry]) -> list[str]:
    """Return the stored names that an operator's `name` may mean, the likeliest first.

    A stored name is NAMESPACE.NAME, and each AMQP virtual host has a namespace. The operator may write
    VIRTUAL_HOST.NAME instead, because the operator cannot look up a deleted virtual host's namespace, whereas
    `definitions` still has it. The result has the longest matching virtual host first, and the unchanged
    name last.

    For example, if the virtual host "eu/shop" has the namespace "eu-shop", then "eu/shop.orders" gives
    ["eu-shop.orders", "eu/shop.orders"].
    """
    namespaces = {}  # by virtual host
    for entry in definitions:
        if isinstance(entry, NamespaceEntry) and entry.name:
            # `entry.host` is the virtual host's key in the cluster's metadata, such as "shop". If AMQP clients
            # know it by a name of their own, such as "My Shop", that is in the optional field `given_name`.
            vhost = (entry.fields or {}).get("given_name", entry.host)
            if name.startswith(f"{vhost}."):
                namespaces[vhost] = entry.name
    vhosts = sorted(namespaces, key=len, reverse=True)
    return [namespaces[vhost] + name.removeprefix(vhost) for vhost in vhosts] + [name]


def matching(names: Iterable[str], patterns: Sequence[str], definitions: Sequence[Entry]) -> list[str]:
    """Return the names that equal or match any meaning of the patterns."""
    stored_names = [stored for pattern in patterns for stored in meanings(pattern, definitions)]
    return [
        name for name in names if name in stored_names or any(fnmatchcase(name, stored) for stored in stored_names)
    ]


def select(
    backup: Backup, patterns: Sequence[str], new_name: str | None, existing: Sequence[Entry] = ()
) -> dict[str, str]:
    """Map each queue and topic that is named, or matches a pattern, to its new name. Raises PlaitError.

    `existing` has the definitions of the target cluster, whose virtual hosts `new_name` may also use.
    """
    names = {name: name for pattern in patterns for name in _find(backup, pattern)}
    if not new_name:
        return names
    if len(names) > 1:
        raise BadRequest(f"--as renames one queue or topic, and --only selects {abridged(list(names))}")
    (name,) = names
    stored_names = meanings(new_name, [*backup.definitions, *existing])
    # If the new name is ambiguous, prefer a meaning that keeps the queue or topic in its namespace.
    in_same_namespace = [stored for stored in stored_names if namespace_of(stored) == namespace_of(name)]
    candidates = in_same_namespace or stored_names
    return {name: candidates[0]}


def _find(backup: Backup, pattern: str) -> list[str]:
    """Return the backup's queues and topics that a pattern selects, or raise NotFound.

    An exact name takes precedence, because names can contain wildcards.
    """
    for stored in (pattern, *meanings(pattern, backup.definitions)):
        if stored in backup.topics:
            return [stored]
    matches = matching(backup.topics, [pattern], backup.definitions)
    if matches:
        return matches
    similar = get_close_matches(pattern, backup.topics, n=1, cutoff=0.5)
    hint = f" (did you mean {similar[0]!r}?)" if similar else ""
    raise NotFound(
        f"the backup of cluster {backup.manifest.cluster_id} at {backup.manifest.started} has no queue or "
        f"topic {pattern!r}{hint}; nothing was written. `plait backup --list` shows other times and "
        "clusters. If it is a Redis string, only a whole restore brings it back"
    )
