"""Names of the SDK's reply queues. A name identifies its user, who needs no grant to create and consume it."""

from __future__ import annotations

import re
from hashlib import sha256
from typing import Any

REPLY_PREFIX = "replies."
REPLY_QUEUE_SETTINGS: dict[str, Any] = {"auto_delete": True, "expires_ms": 60_000}
"""The broker deletes a reply queue that has had no consumer for a minute."""
NAMESPACE_HEADER = "plait.reply-namespace"
"""Header of a request with the requester's namespace, to which the name of its reply queue is relative."""
_NAMESPACE_PREFIX = re.compile(r"[A-Za-z0-9_-]{1,40}\.")
_QUALIFIED_REPLY_QUEUE = re.compile(r"[A-Za-z0-9_-]+\.replies\.(?:[0-9a-f]{32}\.)?[0-9a-f]{24}")
_REPLY_QUEUE = re.compile(r"(?:[A-Za-z0-9_-]+\.)?replies\.([0-9a-f]{32})\.[0-9a-f]{24}")


def reply_queue_name(user: str, random_bits: int) -> str:
    """Name a reply queue, given the user ("" without a login) and 96 random bits."""
    return REPLY_PREFIX + (f"{user_tag(user)}." if user else "") + f"{random_bits:024x}"


def namespace_prefix(queue: str) -> str:
    """Return the start of a name that may be a namespace, such as "shop." of "shop.rpc", or ""."""
    match = _NAMESPACE_PREFIX.match(queue)
    return match[0] if match else ""


def local_reply_queue(reply_to: str, requester_namespace: str, namespace: str) -> str:
    """Return the name by which a responder in `namespace` reaches a request's reply queue."""
    if requester_namespace:
        reply_to = f"{requester_namespace}.{reply_to}"
    elif not _QUALIFIED_REPLY_QUEUE.fullmatch(reply_to):
        return reply_to
    return reply_to.removeprefix(f"{namespace}.") if namespace else reply_to


def reply_queue_owner(name: str) -> str | None:
    """Return the `user_tag` in a reply queue's name, which may have a namespace prefix. None for another name."""
    match = _REPLY_QUEUE.fullmatch(name)
    return match[1] if match else None


def user_tag(user: str) -> str:
    return sha256(user.encode()).hexdigest()[:32]
