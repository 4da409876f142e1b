"""Converts settings to their wire form, and logs the broker's warnings about them."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Protocol

from plait.client.destination import Destination
from plait.wire.errors import SettingInvalid

# Not `warnings.warn`: the dead-letter queue may be created later, so this must not raise under `-W error`.
dead_letter_logger = logging.getLogger("plait.client.dead_letter")
broker_logger = logging.getLogger("plait.client.broker_warnings")


class SettingTypeError(SettingInvalid, TypeError):
    """A setting has the wrong type. Existing programs catch this as either SettingInvalid or TypeError."""


class Named(Protocol):
    """A `Queue` or `Topic`, async or blocking."""

    @property
    def name(self) -> str: ...


def plain_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Replace each timedelta by milliseconds, and a `dead_letter` object by its name. Raises SettingInvalid."""
    plain = dict(settings)
    for name, value in settings.items():
        if isinstance(value, timedelta):
            if not name.endswith("_ms"):
                raise SettingTypeError(f"{name} does not take a timedelta; only settings that end in _ms do.")
            plain[name] = round(value / timedelta(milliseconds=1))
        elif name == "dead_letter" and value is not None and not isinstance(value, str):
            unwrapped = getattr(value, "_object", value)  # blocking objects wrap async ones
            if not isinstance(unwrapped, Destination):
                raise SettingTypeError(f"dead_letter must be a queue or its name, got {type(value).__name__}.")
            plain[name] = value.name
    return plain


def warn_if_missing(response: Mapping[str, Any], source: str, settings: Mapping[str, Any]) -> None:
    """Log a warning if the broker reports that the dead-letter queue named in `settings` does not exist."""
    if response.get("dead_letter_missing"):
        dead_letter_logger.warning(
            "The dead-letter queue %r of %r does not exist. Dead letters wait until you create it.",
            settings.get("dead_letter"),
            source,
        )


def log_warnings(response: Mapping[str, Any]) -> None:
    """Log the warnings in the response to a change of a topic, queue or policy."""
    for warning in response.get("warnings", ()):
        broker_logger.warning("%s %s: %s", response["kind"], response["name"], warning)
