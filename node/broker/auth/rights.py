"""Combines a user's grants and Kafka ACLs in one namespace into the rules of each right.

A *grant* is one of Plait's own permissions, such as "read", with the patterns of the names that it covers.

A user has a right on a name if a grant or an allow ACL matches the name, and no deny ACL does. A `Rule` is a
compiled pattern. Its `matches` returns None if matching takes too much work, and that never gives access.
"""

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
"""With "any", a user sees a queue, topic or exchange. With "use", a gateway may look it up for the user.

"view" shows consumers' progress but no messages, and "group" is a right on consumer groups. "move" (replicas and
leaders) and "delete_any" come only from ACLs on the cluster.
"""
Acls = dict[tuple[str, str], list[tuple[bool, Rule]]]
"""Maps (resource type, operation) to its (allows, rule) pairs, with the deny rules first."""

CONFIGURE: tuple[Right, ...] = ("create", "delete", "alter", "alter_configs")
_ANY = ("read", "write", "configure", "view", "create")
_GRANTED_BY: dict[Right, tuple[str, ...]] = {
    "create": ("create", "configure"),
    "delete": ("configure",),
    "alter": ("configure",),
    "alter_configs": ("configure",),
    "any": _ANY,
    "use": _ANY,
    "describe": _ANY,
    "describe_configs": _ANY,
}
"""The grants that give each right. A right that is not listed comes from the grant of the same name."""
DENIED_BY: dict[str, tuple[str, ...]] = {
    "configure": CONFIGURE,
    "view": ("describe",),
    "use": ("all",),
    "any": ("describe", "describe_configs"),  # outside Kafka's protocol, a description includes the settings
}
"""The Kafka operations whose deny ACLs remove each right. By default, that is the one of the same name."""
_FROM_CLUSTER: dict[str, Right] = {"create": "create", "delete": "delete_any", "alter": "move"}
"""The right on every topic that an operation on the cluster gives. As in Kafka, no rule on a topic removes it."""
_FROM_TOPICS: tuple[Right, ...] = ("read", "write", "configure", "view", "group", *_GRANTED_BY)
"""The rights that come from grants and from ACLs on topics."""


def compile_acls(stored: Iterable[str]) -> Acls:
    acls: Acls = {}
    for acl in sorted(map(parse_acl, stored), key=lambda acl: acl.allows):  # deny rules first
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
    """Return the rules of one field of `granted`, such as "read", with those of the equivalent ACLs."""
    rules = split_rules(getattr(granted, field)) + rules_from_acls(split_rules(granted.acls), field)
    return compile_rules("\n".join(rules))


def compile_rights(granted: Permissions, acls: Acls) -> dict[Right, list[Rule]]:
    """Return the rules of each right that the user has.

    Deny rules become part of the rules that allow, so that no check can miss them.
    """
    grants = {field: compile_grant(granted, field) for field in (*_ANY, "group")}
    rights = {}
    for right in _FROM_TOPICS:
        rules = _allow_rules(right, grants, acls)
        denied = _deny_rules(right, acls)
        if denied:
            # Drop the rules that are wholly denied, and narrow the others.
            rules = [_without(rule, denied) for rule in rules if not _is_covered(rule, denied)]
        if rules:
            rights[right] = rules
    for operation, right in _FROM_CLUSTER.items():
        if decide(acls, "cluster", operation, CLUSTER):
            rights[right] = compile_rules("*")
    return rights


def _allow_rules(right: Right, grants: dict[str, list[Rule]], acls: Acls) -> list[Rule]:
    """Return the rules of the grants and ACLs that give a right, without duplicates."""
    by_text = {}
    for field in _GRANTED_BY.get(right, (right,)):
        for rule in grants[field]:
            by_text[rule.text] = rule
    for allows, rule in acls.get(("topic", right), ()):
        if allows:
            by_text[rule.text] = rule
    return list(by_text.values())


def _deny_rules(right: Right, acls: Acls) -> list[Rule]:
    denied = []
    for operation in DENIED_BY.get(right, (right,)):
        denied += [rule for allows, rule in acls.get(("topic", operation), ()) if not allows]
    return denied


def _is_covered(rule: Rule, denied: list[Rule]) -> bool:
    """Return whether one deny rule matches every name that `rule` does. Only names and prefixes are examined."""
    # A resource is (name, is_prefix), and "*" is the empty prefix. Any other kind of pattern gives None.
    resource = ("", True) if rule.text == "*" else resource_of(rule.text)
    if resource is None:
        return False
    name, is_prefix = resource
    if is_prefix:
        # Test the prefix followed by a character that no real name has. For example, for the rule "a*", the name
        # is "a" plus NUL. The deny rules "a*" and "*" match it, and they cover the whole prefix. "a" and "ab*" do
        # not.
        name += "\0"
    return any(deny_rule.matches(name) for deny_rule in denied)


def _without(rule: Rule, denied: list[Rule]) -> Rule:
    """Return a rule that matches what `rule` does, unless a deny rule may match.

    Its text is empty, so that it is never mistaken for "*", which stands for every name.
    """
    return Rule(
        "", lambda name: rule.matches(name) and all(deny_rule.matches(name) is False for deny_rule in denied)
    )
