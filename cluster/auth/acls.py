"""Kafka's allow rules, stored as "RESOURCE OPERATION GLOB" so that they are listed as they were created."""

from __future__ import annotations

import glob
import re

from cluster.auth.patterns import REGEX_PREFIX
from plait.wire.errors import BadRequest

ACL_RIGHTS: dict[tuple[str, str], tuple[str, ...]] = {
    ("topic", "read"): ("read",),
    ("topic", "write"): ("write",),
    ("topic", "create"): ("create",),
    ("topic", "describe"): ("view",),
    ("topic", "describe_configs"): ("view",),
    ("topic", "all"): ("read", "write", "configure"),
    ("group", "read"): ("group",),
    ("group", "all"): ("group",),
    # The rights on topics decide these.
    ("group", "describe"): (),
    ("transactional_id", "write"): (),
    ("transactional_id", "describe"): (),
    ("transactional_id", "all"): (),
    ("cluster", "idempotent_write"): (),
}
"""The rights that each supported (resource, operation) gives."""

_PLAIN_GLOB = re.compile(r"((?:\[[*?\[r]\]|[^*?\[])*)(\*?)")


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


def check_acls(acls: list[str]) -> None:
    for each in acls:
        if each.count(" ") < 2 or tuple(each.split(" ")[:2]) not in ACL_RIGHTS:
            raise BadRequest(f"{each!r:.100} is not an ACL that Plait supports; nothing was changed")


def rules_from_acls(acls: list[str], right: str) -> list[str]:
    parts = (each.split(" ", 2) for each in acls)
    return [each[2] for each in parts if len(each) == 3 and right in ACL_RIGHTS.get((each[0], each[1]), ())]
