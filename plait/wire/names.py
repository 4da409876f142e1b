"""Size limits and escaping of the names of topics, queues, subscriptions, groups and transactions."""

from collections.abc import Callable

NAME_BYTES_MAX = 255
"""Maximum size of a name in UTF-8, not counting its namespace."""
QUALIFIED_NAME_BYTES_MAX = 300
"""Upper bound on the size of a name together with its namespace prefix."""
ESCAPE = "/"
"""Starts the key of a name in the default namespace that would otherwise belong to a registered namespace."""


def collides(name: str, is_registered: Callable[[str], bool]) -> bool:
    """Return whether a name in the default namespace needs ESCAPE."""
    namespace, dot, _ = name.lstrip(ESCAPE).partition(".")
    return bool(dot) and is_registered(namespace)
