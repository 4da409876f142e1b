"""The warning for delivery options that are published to a topic, where they have no effect."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Collection, Mapping
from types import FrameType

from plait.client.messages.types import Message

QUEUE_ONLY = ("delay_s", "deliver_at", "ttl_s", "expires_at", "priority", "group", "dedup_id")
"""Options that topics and all their subscriptions, including shared ones, ignore."""


class IgnoredOptions:
    """Warns once for each option that a topic ignores. For a queue, it never warns."""

    def __init__(self, name: str, *, is_topic: bool) -> None:
        self._name = name
        self._not_warned = list(QUEUE_ONLY) if is_topic else []

    def check(self, options: Mapping[str, object]) -> None:
        """Warn at the application's calling line, which must be on the current thread's stack."""
        # A TTL of 0 expires a queue's message, whereas a delay or priority of 0 asks for nothing.
        names = [
            name
            for name in options
            if name in self._not_warned and (options[name] or (name == "ttl_s" and options[name] is not None))
        ]
        if names:
            warnings.warn(
                f"Topic {self._name!r} and its subscriptions ignore {', '.join(names)}. Publish to a queue to "
                "use delivery options.",
                stacklevel=_caller_level(),
            )
            self._not_warned = [name for name in self._not_warned if name not in names]

    def check_messages(self, messages: Collection[object]) -> None:
        if self._not_warned and Message in set(map(type, messages)):
            for message in messages:
                if isinstance(message, Message) and message.delivery:
                    self.check(message.delivery)


def _caller_level() -> int:
    """Return the `stacklevel` of the first frame outside the SDK."""
    level = 1
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_globals.get("__name__", "").startswith("plait."):
        level, frame = level + 1, frame.f_back
    return level
