"""Kafka's ACLs, stored as "[deny ]RESOURCE OPERATION GLOB" so that they are listed as they were created."""

from __future__ import annotations

import glob
import re
from typing import NamedTuple

from cluster.auth.patterns import REGEX_PREFIX, compile_rules, join_rules
from plait.wire.errors import BadRequest

RESOURCES = ("topic", "group", "cluster", "transactional_id", "delegation_token", "user")
OPERATIONS = (
    *("all", "read", "write", "create", "delete", "alter", "describe", "cluster_action", "describe_configs"),
    *("alter_configs", "idempotent_write", "create_tokens", "describe_tokens", "two_phase_commit"),
)
"""In the order of Kafka's numbers, like RESOURCES."""
CLUSTER = "kafka-cluster"
DENY = "deny "
_IMPLIED = dict.fromkeys(("read", "write", "delete", "alter"), "describe") | {"alter_configs": "describe_configs"}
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
"""The allow rules that feature level 7 knows, and the rights of `plait user grant` that they also give."""

_PLAIN_GLOB = re.compile(r"((?:\[[*?\[r]\]|[^*?\[])*)(\*?)")


class StoredAcl(NamedTuple):
    resource: str
    operation: str
    glob: str
    allows: bool

    @property
    def text(self) -> str:
        return f"{'' if self.allows else DENY}{self.resource} {self.operation} {self.glob}"

    def operations(self) -> tuple[str, ...]:
        """Return the operations that it decides. A deny rule implies no other operation."""
        if self.operation == "all":
            return OPERATIONS
        implied = self.allows and _IMPLIED.get(self.operation)
        return (self.operation, implied) if implied else (self.operation,)


def glob_of(name: str, is_prefix: bool) -> str:
    """Return the rule for a Kafka resource pattern. The literal name "*" means every name."""
    if name == "*" and not is_prefix:
        return name
    rule = glob.escape(name) + "*" * is_prefix
    return "[r]" + rule[1:] if rule.startswith(REGEX_PREFIX) else rule


def resource_of(rule: str) -> tuple[str, bool] | None:
    """Invert `glob_of`. Return None for a rule that is neither a name nor a prefix."""
    parsed = None if rule.startswith(REGEX_PREFIX) else _PLAIN_GLOB.fullmatch(rule)
    if parsed is None:
        return None
    return (re.sub(r"\[(.)\]", r"\1", parsed[1]), bool(parsed[2])) if parsed[1] else ("*", False)


def parse_acl(text: str) -> StoredAcl:
    parts = text.removeprefix(DENY).split(" ", 2)
    if len(parts) < 3 or parts[0] not in RESOURCES or parts[1] not in OPERATIONS:
        raise BadRequest(
            f"{text!r:.100} is not an ACL that Plait supports; nothing was changed: "
            "write [deny] RESOURCE OPERATION NAME, such as 'topic read orders'"
        )
    return StoredAcl(parts[0], parts[1], parts[2], not text.startswith(DENY))


def normalize_acl(typed: str) -> str:
    """Return the stored form of a rule that a person has typed. Raises BadRequest if it could never match."""
    is_deny = typed.split()[:1] == [DENY.strip()]
    acl = parse_acl(" ".join(typed.strip().split(maxsplit=3 if is_deny else 2)))
    join_rules([acl.glob])
    if acl.resource == "cluster" and not any(rule.matches(CLUSTER) for rule in compile_rules(acl.glob)):
        raise BadRequest(f"{typed!r:.100} has no effect, because the cluster's name is {CLUSTER}")
    return acl.text


def fits_level_7(acls: list[str]) -> bool:
    """Return whether nodes of feature level 7 enforce all of them. Raises BadRequest."""
    parsed = list(map(parse_acl, acls))
    return all(each.allows and each[:2] in ACL_RIGHTS for each in parsed)


def rules_from_acls(acls: list[str], right: str) -> list[str]:
    parts = (each.split(" ", 2) for each in acls)
    return [each[2] for each in parts if len(each) == 3 and right in ACL_RIGHTS.get((each[0], each[1]), ())]
