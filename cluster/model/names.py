"""Name validation and namespace prefixes.

Topics, queues, subscriptions, groups and transactions may be named with almost any text. Code that joins a name
with other fields must therefore escape it, or allow for separators inside it: for example, split "name/partition"
at the last "/". The prefix "plait." is reserved.
"""

from __future__ import annotations

import re

from cluster.model.features import LEVEL_6
from cluster.model.level_rules import When
from plait.wire.errors import NameInvalid
from plait.wire.resource_names import (
    INTERNAL_PREFIX as INTERNAL_PREFIX,
)
from plait.wire.resource_names import (
    NAMESPACE_CHARACTERS_MAX as NAMESPACE_CHARACTERS_MAX,
)
from plait.wire.resource_names import (
    RESERVED_CHARACTER as RESERVED_CHARACTER,
)
from plait.wire.resource_names import (
    check_resource_name,
)

RACK_CHARACTERS_MAX = 64

NODE_NAME_CHARACTERS_MAX = 200

_NAME = re.compile(r"[A-Za-z0-9._-]+", re.ASCII)
_NAMESPACE = re.compile(r"[A-Za-z0-9_-]+", re.ASCII)
_BASIC_NAME = re.compile(r"[A-Za-z0-9._-]{1,200}")
"""The names that every feature level accepts."""


def check_topic_name(name: str) -> str:
    return check_resource_name("topic", name)


def check_queue_name(name: str) -> str:
    return check_resource_name("queue", name)


def check_subscription_name(name: str) -> str:
    return check_resource_name("subscription", name)


def check_transaction_name(name: str) -> str:
    return check_resource_name("transaction", name)


def check_node_name(name: str) -> str:
    return _check("node", name, _NAME, "letters, digits, '.', '_' and '-'", NODE_NAME_CHARACTERS_MAX)


def check_namespace(namespace: str) -> str:
    """Validate and return a namespace, which may be empty. Raises NameInvalid."""
    if namespace == "":
        return namespace
    _check("namespace", namespace, _NAMESPACE, "letters, digits, '_' and '-'", NAMESPACE_CHARACTERS_MAX)
    prefix = qualified(namespace, "")  # such as "shop."
    if prefix.startswith(INTERNAL_PREFIX):
        raise NameInvalid(f"namespace {namespace!r} is reserved; choose another one")
    return namespace


def _is_beyond_basic(name: object) -> bool:
    """An invalid name needs no feature level, because all levels refuse it."""
    if not isinstance(name, str) or _BASIC_NAME.fullmatch(name):
        return False
    try:
        check_resource_name("resource", name)
    except NameInvalid:
        return False
    return True


NAME_LEVEL = When("any text", _is_beyond_basic, LEVEL_6)
"""Replay only: the catalogue's logs of 0.1.0 may hold such names, which that release refused."""


def is_internal(name: str) -> bool:
    return name.startswith(INTERNAL_PREFIX)


def qualified(namespace: str, name: str) -> str:
    return f"{namespace}.{name}" if namespace else name


def unqualified(namespace: str, name: str) -> str | None:
    """Strip the namespace from a name. Return None if the name is outside the namespace."""
    if not namespace:
        return name
    prefix = f"{namespace}."
    return name[len(prefix) :] if name.startswith(prefix) else None


def _check(kind: str, name: str, allowed: re.Pattern[str], allowed_text: str, characters_max: int) -> str:
    if not isinstance(name, str) or not name:
        raise NameInvalid(f"a {kind} needs a name that is a string of 1 to {characters_max} characters")
    if len(name) > characters_max:
        raise NameInvalid(
            f"{kind} name of {len(name)} characters ({name[:20]!r}...): at most {characters_max} are allowed"
        )
    if allowed.fullmatch(name) is None:
        raise NameInvalid(f"{kind} name {name!r}: only {allowed_text} are allowed")
    return name
