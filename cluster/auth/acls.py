"""Kafka's ACLs, stored as "[deny ]RESOURCE OPERATION GLOB" so that they are listed as they were created.

An allow rule grants its operation and the one that it implies, as in Kafka. A deny rule denies only its own.
"""

from __future__ import annotations

import glob
import re
from typing import NamedTuple

from cluster.auth.patterns import REGEX_PREFIX, compile_rules, join_rules
from plait.wire.errors import BadRequest

RESOURCES = ("topic", "group", "cluster", "transactional_id", "delegation_token", "user")
OPERATIONS = (
    "all",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "cluster_action",
    "describe_configs",
    "alter_configs",
    "idempotent_write",
    "create_tokens",
    "describe_tokens",
    "two_phase_commit",
)
"""In the order of Kafka's numbers, like RESOURCES."""
CLUSTER = "kafka-cluster"
DENY = "deny "
_IMPLIED = {
    "read": "describe",
    "write": "describe",
    "delete": "describe",
    "alter": "describe",
    "alter_configs": "describe_configs",
}
ACL_RIGHTS: dict[tuple[str, str], tuple[str, ...]] = {
    ("topic", "read"): ("read",),
    ("topic", "write"): ("write",),
    ("topic", "create"): ("create",),
    ("topic", "describe"): ("view",),
    ("topic", "describe_configs"): ("view",),
    ("topic", "all"): ("read", "write", "configure"),
    ("group", "read"): ("group",),
    ("group", "all"): ("group",),
    ("group", "describe"): (),
    ("transactional_id", "write"): (),
    ("transactional_id", "describe"): (),
    ("transactional_id", "all"): (),
    ("cluster", "idempotent_write"): (),
}
"""Maps an allow rule's (resource, operation) to the rights of `plait user grant` that it also gives.

A rule with an empty tuple gives none of those rights.
"""

_ESCAPED_CHARACTER = r"\[[*?\[r]\]"  # [*], [?], [[] or [r]
_ORDINARY_CHARACTER = r"[^*?\[]"
_PLAIN_GLOB = re.compile(rf"(?P<name>(?:{_ESCAPED_CHARACTER}|{_ORDINARY_CHARACTER})*)(?P<star>\*?)")
"""Matches a glob that is a literal name, optionally followed by one "*" that makes it a prefix."""


class StoredAcl(NamedTuple):
    resource: str
    operation: str
    glob: str
    allows: bool

    @property
    def text(self) -> str:
        return f"{'' if self.allows else DENY}{self.resource} {self.operation} {self.glob}"

    def operations(self) -> tuple[str, ...]:
        """Return the operations that this ACL allows or denies. A deny rule implies no other operation."""
        if self.operation == "all":
            return OPERATIONS
        if self.allows and self.operation in _IMPLIED:
            return self.operation, _IMPLIED[self.operation]
        return (self.operation,)


def glob_of(name: str, is_prefix: bool) -> str:
    """Return the rule for a Kafka resource pattern. The literal name "*" means every name."""
    if name == "*" and not is_prefix:
        return name
    rule = glob.escape(name)
    if is_prefix:
        rule += "*"
    if rule.startswith(REGEX_PREFIX):  # escape the "r" of "re:", or it would be read as a regular expression
        return "[r]" + rule[1:]
    return rule


def resource_of(rule: str) -> tuple[str, bool] | None:
    """Invert `glob_of`: return (name, is_prefix), or None for a rule that is neither a name nor a prefix."""
    parsed = None if rule.startswith(REGEX_PREFIX) else _PLAIN_GLOB.fullmatch(rule)
    if parsed is None:
        return None
    if not parsed["name"]:  # the rule "*" is Kafka's literal name "*", and not an empty prefix
        return "*", False
    unescaped = re.sub(r"\[(.)\]", r"\1", parsed["name"])
    return unescaped, bool(parsed["star"])


def parse_acl(text: str) -> StoredAcl:
    parts = text.removeprefix(DENY).split(" ", 2)
    if len(parts) < 3 or parts[0] not in RESOURCES or parts[1] not in OPERATIONS:
        raise BadRequest(
            f"{text!r:.100} is not an ACL that Plait supports; nothing was changed: "
            "write [deny] RESOURCE OPERATION NAME, such as 'topic read orders'"
        )
    resource, operation, name_glob = parts
    return StoredAcl(resource, operation, name_glob, allows=not text.startswith(DENY))


def normalize_acl(typed: str) -> str:
    """Return the stored form of a rule that a person has typed. Raises BadRequest if it could never match."""
    is_deny = typed.split()[:1] == [DENY.strip()]  # whether the first word, if there is one, is "deny"
    words_before_name = 3 if is_deny else 2  # the name itself may contain spaces
    words = typed.strip().split(maxsplit=words_before_name)
    acl = parse_acl(" ".join(words))
    join_rules([acl.glob])  # raises if the glob is invalid
    if acl.resource == "cluster" and not any(rule.matches(CLUSTER) for rule in compile_rules(acl.glob)):
        raise BadRequest(f"{typed!r:.100} has no effect, because the cluster's name is {CLUSTER}")
    return acl.text


def rules_from_acls(acls: list[str], right: str) -> list[str]:
    """Return the globs of the allow rules that give a right.

    Deny rules are left out too: their first word, "deny", is not a resource in ACL_RIGHTS.
    """
    globs = []
    for acl in acls:
        words = acl.split(" ", 2)
        if len(words) != 3:
            continue
        resource, operation, name_glob = words
        if right in ACL_RIGHTS.get((resource, operation), ()):
            globs.append(name_glob)
    return globs
