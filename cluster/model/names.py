"""Name validation and namespace prefixes.

Names appear in commands, files, metrics and other protocols, so they use only characters that are safe in all of
them. The prefix "plait." is reserved.
"""

from __future__ import annotations

import re

from plait.wire.errors import NameInvalid

NAME_CHARACTERS_MAX = 200
"""Maximum length of a topic, queue or subscription name, including its namespace."""
NAMESPACE_CHARACTERS_MAX = 40
NODE_NAME_CHARACTERS_MAX = 200

INTERNAL_PREFIX = "plait."
"""Name prefix of internal topics, which users cannot create or delete."""

_NAME = re.compile(r"[A-Za-z0-9._-]+", re.ASCII)
_NAMESPACE = re.compile(r"[A-Za-z0-9_-]+", re.ASCII)


def check_topic_name(name: str) -> str:
    return _check_resource_name("topic", name)


def check_queue_name(name: str) -> str:
    return _check_resource_name("queue", name)


def check_subscription_name(name: str) -> str:
    return _check_resource_name("subscription", name)


def check_transaction_name(name: str) -> str:
    return _check_resource_name("transaction", name)


def check_node_name(name: str) -> str:
    return _check("node", name, _NAME, "letters, digits, '.', '_' and '-'", NODE_NAME_CHARACTERS_MAX)


def check_namespace(namespace: str) -> str:
    """Validate and return a namespace, which may be empty. Raises NameInvalid."""
    if namespace == "":
        return namespace
    _check("namespace", namespace, _NAMESPACE, "letters, digits, '_' and '-'", NAMESPACE_CHARACTERS_MAX)
    if qualified(namespace, "").startswith(INTERNAL_PREFIX):
        raise NameInvalid(f"namespace {namespace!r} is reserved; choose another one")
    return namespace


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


def _check_resource_name(kind: str, name: str) -> str:
    _check(kind, name, _NAME, "letters, digits, '.', '_' and '-'", NAME_CHARACTERS_MAX)
    if name in (".", ".."):
        raise NameInvalid(f"{kind} name {name!r} is a special directory name; choose another one")
    if is_internal(name):
        raise NameInvalid(f"{kind} name {name!r}: names that begin with {INTERNAL_PREFIX!r} are reserved")
    return name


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
