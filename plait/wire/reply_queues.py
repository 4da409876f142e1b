"""Names of the SDK's reply queues. A name identifies its user, who needs no grant to create and consume it."""

from __future__ import annotations

import re
from hashlib import sha256
from typing import Any

REPLY_PREFIX = "replies."
REPLY_QUEUE_SETTINGS: dict[str, Any] = {"auto_delete": True, "expires_ms": 60_000}
"""The broker deletes a reply queue that has had no consumer for a minute."""
_REPLY_QUEUE = re.compile(r"(?:[A-Za-z0-9_-]+\.)?replies\.([0-9a-f]{32})\.[0-9a-f]{24}")


def reply_queue_name(user: str, random_bits: int) -> str:
    """Name a reply queue, given the user ("" without a login) and 96 random bits."""
    return REPLY_PREFIX + (f"{user_tag(user)}." if user else "") + f"{random_bits:024x}"


def reply_queue_owner(name: str) -> str | None:
    """Return the `user_tag` in a reply queue's name, which may have a namespace prefix. None for another name."""
    match = _REPLY_QUEUE.fullmatch(name)
    return match[1] if match else None


def user_tag(user: str) -> str:
    return sha256(user.encode()).hexdigest()[:32]
