"""Namespaces: a client that names one in HELLO sees only the names with that prefix, with the prefix removed.

In namespace "tests-7", the client's "orders" is the broker's "tests-7.orders".
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from plait.wire.errors import NameInvalid, PlaitError

NAMESPACE_PATTERN = re.compile(r"[A-Za-z0-9_-]{1,40}")
NAMESPACE_RESERVED = "plait"
"""The namespace of the broker's internal topics."""
NAMES_CACHED = 1_024
"""Maximum qualified names cached per connection."""
NAME_SETTINGS = ("dead_letter",)
"""Settings whose value names another queue, and so needs the namespace prefix."""
ERROR_MESSAGE_CHARACTERS = 2_000
"""Length at which the message of an ERROR frame is truncated."""


class Namespace:
    """Adds and removes one connection's namespace prefix. Raises NameInvalid for an invalid namespace."""

    __slots__ = ("_cache", "_pattern", "prefix")

    def __init__(self, name: str) -> None:
        if name and (not NAMESPACE_PATTERN.fullmatch(name) or name == NAMESPACE_RESERVED):
            raise NameInvalid(
                f"invalid namespace {name[:100]!r}: use 1 to 40 of A-Z a-z 0-9 _ - (and not "
                f"{NAMESPACE_RESERVED!r})"
            )
        self.prefix = f"{name}." if name else ""
        prefix = re.escape(self.prefix)
        self._pattern = re.compile(rf"(?<![A-Za-z0-9._-]){prefix}(?=\S)|(?<='){prefix}")
        self._cache: dict[str, str] = {}

    def qualify(self, name: str) -> str:
        """Add the namespace prefix to a name sent by the client. An empty name stays empty."""
        if not self.prefix or not name:
            return name
        found = self._cache.get(name)
        if found is None:
            if len(self._cache) >= NAMES_CACHED:
                self._cache.clear()
            found = self._cache[name] = self.prefix + name
        return found

    def unqualify(self, name: str) -> str:
        return name.removeprefix(self.prefix)

    def has(self, name: str) -> bool:
        """Return whether a fully qualified name is in this namespace."""
        return name.startswith(self.prefix)

    def qualify_settings(self, settings: dict[str, Any]) -> dict[str, Any]:
        """Add the namespace prefix to settings that name a queue, such as `dead_letter`."""
        return self._with_names(settings, self.qualify) if self.prefix else settings

    def unqualify_settings(self, settings: dict[str, Any]) -> dict[str, Any]:
        return self._with_names(settings, self.unqualify)

    def text(self, text: str) -> str:
        """Remove the prefix from names in a human-readable message, and truncate the message."""
        if self.prefix and self.prefix in text:
            text = self._pattern.sub("", text)
        return text[:ERROR_MESSAGE_CHARACTERS]

    def error(self, error: PlaitError) -> PlaitError:
        """Copy an error for the client, with namespace prefixes removed and details made serializable."""
        details = {key: self._encodable(value) for key, value in error.details.items()}
        return type(error)(self.text(error.message), **details)

    def _encodable(self, value: Any) -> Any:
        if value is None or isinstance(value, bool | int | float):
            return value
        if isinstance(value, list | tuple):
            return [self._encodable(item) for item in value]
        return self.text(str(value))

    @staticmethod
    def _with_names(settings: dict[str, Any], translate: Callable[[str], str]) -> dict[str, Any]:
        changed = dict(settings)
        for key in NAME_SETTINGS:
            if isinstance(changed.get(key), str) and changed[key]:
                changed[key] = translate(changed[key])
        return changed
