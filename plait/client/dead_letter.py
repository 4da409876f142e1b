"""Client-side checks of the `dead_letter` setting."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from plait.wire.errors import SettingInvalid

# Not `warnings.warn`: creating the dead-letter queue second is valid, and must not raise under `-W error`.
logger = logging.getLogger("plait.client.dead_letter")


class SettingTypeError(SettingInvalid, TypeError):
    """A setting has the wrong type. Existing programs catch this as either SettingInvalid or TypeError."""


def check_dead_letter(settings: Mapping[str, Any]) -> None:
    """Raise SettingInvalid if `dead_letter` is not a name, for example a `Queue` object."""
    value = settings.get("dead_letter")
    if value is not None and not isinstance(value, str):
        raise SettingTypeError(f"dead_letter must be a queue name, got {type(value).__name__}.")


def warn_if_missing(response: Mapping[str, Any], source: str, settings: Mapping[str, Any]) -> None:
    """Log a warning if the broker reports that the dead-letter queue named in `settings` does not exist."""
    if response.get("dead_letter_missing"):
        logger.warning(
            "The dead-letter queue %r of %r does not exist. Dead letters wait until you create it.",
            settings.get("dead_letter"),
            source,
        )
