"""Warn when a request names a dead-letter queue that does not exist."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

# Not `warnings.warn`: creating the dead-letter queue second is valid, and must not raise under `-W error`.
logger = logging.getLogger("plait.client.dead_letter")


def warn_if_missing(response: Mapping[str, Any], source: str, settings: Mapping[str, Any]) -> None:
    """Log a warning if the broker's response flags the dead-letter queue in the request's `settings`."""
    if response.get("dead_letter_missing"):
        logger.warning(
            "The dead-letter queue %r of %r does not exist. Dead letters wait until you create it.",
            settings.get("dead_letter"),
            source,
        )
