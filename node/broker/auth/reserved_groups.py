"""Works out how a change of one user's rights on consumer groups affects the other users.

Any user with read permission in a namespace may join its groups. But once some user's `group` pattern matches a
group, it is *reserved*: only users with a matching pattern may join. So a grant can lock others out.
"""

from __future__ import annotations

from collections.abc import Iterator

from cluster.auth.accounts import ADMINISTRATOR
from cluster.auth.acls import resource_of, rules_from_acls
from cluster.auth.patterns import compile_rules, sample_name, split_rules
from cluster.auth.users import EVERYONE, NO_PERMISSIONS, Permissions
from cluster.catalogue.machine import Catalogue
from plait.common.plural import listing


def excluded_readers(catalogue: Catalogue, namespace: str, group: str) -> Iterator[str]:
    """Yield the users who may join a group only while it is not reserved."""
    users = catalogue.definitions.users
    vhost = catalogue.definitions.vhosts.name_of(namespace)
    granted_to_everyone = users.permissions(EVERYONE, vhost) or NO_PERMISSIONS
    for user in users.all():
        held = [users.permissions(user.name, vhost) or NO_PERMISSIONS]
        if user.namespace == namespace:  # a grant to everyone applies only in the user's default namespace
            held.append(granted_to_everyone)
        if ADMINISTRATOR in user.tags or not any(map(_may_read, held)):
            continue  # a reservation makes no difference: this user may always join, or never
        if not any(_matches(rule, group) for granted in held for rule in _group_rules(granted)):
            yield user.name


def effects_on_others(
    catalogue: Catalogue, namespace: str, user: str, rules: list[str], remove: bool
) -> list[str]:
    """Describe what adding or removing a user's group patterns would do to the other users."""
    if not rules or user == EVERYONE:
        return []
    users = catalogue.definitions.users
    vhost = catalogue.definitions.vhosts.name_of(namespace)
    own = users.permissions(user, vhost)
    remaining = []  # the patterns that exist both before and after the change
    for granted in users.permissions_in(vhost):
        for rule in _group_rules(granted):
            is_removed = remove and granted is own and rule in rules
            if not is_removed:
                remaining.append(rule)
    effects = []
    for text in rules:
        group = sample_name(text) or text  # one name that stands for all that the pattern matches
        if any(rule == text or _matches(rule, group) for rule in remaining):
            continue  # the group is reserved both before and after the change
        readers = [reader for reader in excluded_readers(catalogue, namespace, group) if reader != user]
        if readers:
            verb = "can now" if remove else "can no longer"
            effects.append(f"{listing(readers)} {verb} join the groups that match {text!r}")
    return effects


def _may_read(granted: Permissions) -> bool:
    return bool(granted.read or rules_from_acls(split_rules(granted.acls), "read"))


def _group_rules(granted: Permissions) -> list[str]:
    return split_rules(granted.group) + rules_from_acls(split_rules(granted.acls), "group")


def _matches(rule: str, group: str) -> bool:
    """Return whether a pattern matches a group.

    Plain names and prefixes are compared without compiling them, for speed: an import of ACLs checks every user's
    patterns for each ACL that it adds.
    """
    resource = resource_of(rule)
    if resource is None or rule == "*":  # `resource_of` returns "*" as a plain name, but it matches every group
        return any(compiled.matches(group) for compiled in compile_rules(rule))
    name, is_prefix = resource
    return group.startswith(name) if is_prefix else group == name
