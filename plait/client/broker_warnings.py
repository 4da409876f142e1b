"""Logs the warnings in a broker's response to creating or resizing a topic or queue."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

logger = logging.getLogger("plait.client.broker_warnings")


def log_warnings(response: Mapping[str, Any]) -> None:
    for warning in response.get("warnings", ()):
        logger.warning("%s %s: %s", response["kind"], response["name"], warning)
