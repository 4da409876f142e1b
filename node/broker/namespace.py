"""Translates between a client's names and the keys under which the broker stores them.

In namespace "shop", the name "orders" has the key "shop.orders". A key belongs to the namespace before its first
dot if that is registered, and otherwise to the default namespace. See docs/decisions/0012-namespaces.md.

A client of the default namespace may use the name "shop.orders" too. If "shop" is registered, that name *collides*
with the keys of "shop". It is then stored with ESCAPE, a slash, in front: "/shop.orders".
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from cluster.admission.limit_log import LimitLog
from cluster.model.names import check_namespace
from plait.wire.errors import PlaitError
from plait.wire.names import ESCAPE, collides

NAME_SETTINGS = ("dead_letter",)
"""Settings whose value names another queue, and so needs the namespace prefix."""
EXCHANGE_NAMESPACE = "dead_letter_namespace"
"""The setting that records where a dead-letter exchange is. Clients cannot set it."""
ERROR_MESSAGE_CHARACTERS = 2_000
"""Length at which an error message for a client is truncated."""


class Namespace:
    """One session's view of names. Raises NameInvalid for an invalid namespace.

    In the default namespace, a session with `qualified_names` uses keys as names and so reaches every namespace.
    """

    __slots__ = ("_is_registered", "_limits", "_pattern", "escapes", "name", "prefix")

    def __init__(
        self,
        name: str,
        is_registered: Callable[[str], bool],
        qualified_names: bool,
        limits: LimitLog | None = None,
    ) -> None:
        self.name = check_namespace(name)
        self.prefix = f"{name}." if name else ""
        self.escapes = not name and not qualified_names
        """Whether the session is confined to the default namespace, so that its colliding names are escaped."""
        self._is_registered = is_registered
        self._limits = limits
        prefix = re.escape(self.prefix)
        # Matches the prefix where a name begins in a message: at the start of a word, or after a quote.
        self._pattern = re.compile(rf"(?<![A-Za-z0-9._-]){prefix}(?=\S)|(?<='){prefix}")

    def qualify(self, name: str) -> str:
        """Return the key of a name sent by the client. An empty name stays empty."""
        if self.escapes and collides(name, self._is_registered):
            return ESCAPE + name
        return self.prefix + name if name else name

    def unqualify(self, key: str) -> str:
        if self.escapes and collides(key, self._is_registered):
            return key.removeprefix(ESCAPE)
        return key.removeprefix(self.prefix)

    def has(self, key: str) -> bool:
        """Return whether a key is within the session's reach, so that the session has a name for it."""
        if self.escapes:
            namespace, _ = self.owner(key)
            return not namespace
        return key.startswith(self.prefix)

    def owner(self, key: str) -> tuple[str, str]:
        """Return the namespace that a key belongs to, and its name there."""
        # With "shop" registered: "orders" gives ("", "orders"), "/shop.orders" gives ("", "shop.orders"), and
        # "shop.orders" gives ("shop", "orders").
        if not collides(key, self._is_registered):  # `collides` ignores a leading ESCAPE
            return "", key
        if key.startswith(ESCAPE):
            return "", key.removeprefix(ESCAPE)
        namespace, _, name = key.partition(".")
        return namespace, name

    def ambiguous_owner(self, name: str) -> str | None:
        """Return None if the key of `name` shows its namespace. Otherwise return this namespace's name.

        While "shop" is not registered, the key "shop.orders" may be from "shop" or from the default namespace.
        """
        key = self.qualify(name)
        # A key is clear if it has no dot, has AMQP's reserved prefix, or begins with a registered namespace.
        is_clear = "." not in key or key.startswith("amq.") or collides(key, self._is_registered)
        return None if is_clear else self.name

    def qualify_settings(self, settings: dict[str, Any]) -> dict[str, Any]:
        """Add the namespace prefix to settings that name a queue, such as `dead_letter`."""
        qualified = self._with_names(settings, self.qualify)
        # The queue's key shows only a registered namespace. Record any other, so that the exchange can be found.
        if self.name and settings.get("dead_letter_exchange") is not None and not self._is_registered(self.name):
            qualified[EXCHANGE_NAMESPACE] = self.name
        return qualified

    def unqualify_settings(self, settings: dict[str, Any]) -> dict[str, Any]:
        return self._with_names(settings, self.unqualify)

    def text(self, text: str) -> str:
        """Remove the prefix from names in a human-readable message, and truncate the message."""
        if self.prefix and self.prefix in text:
            text = self._pattern.sub("", text)
        return text[:ERROR_MESSAGE_CHARACTERS]

    def error(self, error: PlaitError) -> PlaitError:
        """Copy an error for the client, with namespace prefixes removed and details made serializable.

        Every error for a client passes here. So if the error says that a limit was reached, this also counts it
        for the metrics, unless a partition has done so and set `counted`.
        """
        if self._limits is not None and not error.counted:
            self._limits.refused(error)
        details = {key: self._encodable(value) for key, value in error.details.items() if key != "counted"}
        return type(error)(self.text(error.message), **details)

    def _encodable(self, value: Any) -> Any:
        if value is None or isinstance(value, bool | int | float):
            return value
        if isinstance(value, list | tuple):
            return [self._encodable(item) for item in value]
        return self.text(str(value))

    @staticmethod
    def _with_names(settings: dict[str, Any], translate: Callable[[str], str]) -> dict[str, Any]:
        changed = {key: value for key, value in settings.items() if key != EXCHANGE_NAMESPACE}
        for key in NAME_SETTINGS:
            if isinstance(changed.get(key), str) and changed[key]:
                changed[key] = translate(changed[key])
        return changed
