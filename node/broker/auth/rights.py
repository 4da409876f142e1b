"""Combines a user's grants and Kafka ACLs in one namespace into the rules of each right."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from cluster.auth.acls import CLUSTER, parse_acl, resource_of, rules_from_acls
from cluster.auth.patterns import Rule, compile_rules, split_rules
from cluster.auth.users import Permissions

TopicOperation = Literal[
    "read", "write", "create", "delete", "alter", "describe", "describe_configs", "alter_configs"
]
Right = TopicOperation | Literal["configure", "view", "any", "use", "group", "move", "delete_any"]
"""With "any", a user sees a queue, topic or exchange. With "use", a gateway may look it up for the user."""
Acls = dict[tuple[str, str], list[tuple[bool, Rule]]]
"""(allows, rule) pairs by (resource, operation), with the deny rules first."""

CONFIGURE: tuple[Right, ...] = ("create", "delete", "alter", "alter_configs")
_ANY = ("read", "write", "configure", "view", "create")
_GRANTED_BY: dict[Right, tuple[str, ...]] = {
    **dict.fromkeys(CONFIGURE, ("configure",)),
    **dict.fromkeys(("any", "use", "describe", "describe_configs"), _ANY),
    "create": ("create", "configure"),
}
"""The grants that give a right, if not only the one of the same name."""
DENIED_BY: dict[str, tuple[str, ...]] = {
    "configure": CONFIGURE,
    "view": ("describe",),
    "use": ("all",),
    "any": ("describe", "describe_configs"),  # outside Kafka's protocol, a description includes the settings
}
"""The operations whose deny rules remove a right, if not the one of the same name."""
_FROM_CLUSTER: dict[str, Right] = {"create": "create", "delete": "delete_any", "alter": "move"}
"""The right on every topic that an operation on the cluster gives. As in Kafka, no rule on a topic removes it."""
_FROM_TOPICS: tuple[Right, ...] = ("read", "write", "configure", "view", "group", *_GRANTED_BY)


def compile_acls(stored: Iterable[str]) -> Acls:
    acls: Acls = {}
    for acl in sorted(map(parse_acl, stored), key=lambda each: each.allows):
        for rule in compile_rules(acl.glob):
            for operation in acl.operations():
                acls.setdefault((acl.resource, operation), []).append((acl.allows, rule))
    return acls


def decide(acls: Acls, resource: str, operation: str, name: str) -> bool | None:
    """Return whether the ACLs allow an operation, or None if none of them matches."""
    for allows, rule in acls.get((resource, operation), ()):
        matches = rule.matches(name)
        if matches or (matches is None and not allows):  # a deny rule that takes too much work denies
            return allows
    return None


def compile_grant(granted: Permissions, field: str) -> list[Rule]:
    rules = split_rules(getattr(granted, field)) + rules_from_acls(split_rules(granted.acls), field)
    return compile_rules("\n".join(rules))


def compile_rights(granted: Permissions, acls: Acls) -> dict[Right, list[Rule]]:
    """Deny rules become part of the rules that allow, so that no check can miss them."""
    grants, rights = {field: compile_grant(granted, field) for field in (*_ANY, "group")}, {}
    for right in _FROM_TOPICS:
        rules = {rule.text: rule for field in _GRANTED_BY.get(right, (right,)) for rule in grants[field]}
        rules |= {rule.text: rule for allows, rule in acls.get(("topic", right), ()) if allows}
        operations = DENIED_BY.get(right, (right,))
        denied = [rule for each in operations for allows, rule in acls.get(("topic", each), ()) if not allows]
        if kept := [rule for rule in rules.values() if not (denied and _is_covered(rule, denied))]:
            rights[right] = [_without(rule, denied) if denied else rule for rule in kept]
    for operation, right in _FROM_CLUSTER.items():
        if decide(acls, "cluster", operation, CLUSTER):
            rights[right] = compile_rules("*")
    return rights


def _is_covered(rule: Rule, denied: list[Rule]) -> bool:
    """Return whether one deny rule removes all of a name or prefix. Only a wildcard matches the added NUL."""
    pattern = ("", True) if rule.text == "*" else resource_of(rule.text)
    return pattern is not None and any(each.matches(pattern[0] + "\0" * pattern[1]) for each in denied)


def _without(rule: Rule, denied: list[Rule]) -> Rule:
    """The result has no text, so that it never counts as a rule for every name."""
    return Rule("", lambda name: rule.matches(name) and all(each.matches(name) is False for each in denied))
