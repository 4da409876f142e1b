"""Pinned topic names: `name@cluster_id:topic_id`.

An offset is valid only in the topic it came from. Requests that carry offsets use a pinned name, so that the
broker refuses them if the topic was recreated or the cluster was replaced.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from plait.wire.errors import NotFound

_PINNED = re.compile(r"(.+)@([0-9a-f]{16}):([0-9]{1,19})", re.DOTALL)
"""Matches only real cluster ids, so that `user@host:5672` is an ordinary name. No topic's name may match."""


class PinnedName(NamedTuple):
    """A topic name tied to a specific cluster and topic id."""

    name: str
    cluster_id: str
    topic_id: int

    def encode(self) -> str:
        return f"{self.name}@{self.cluster_id}:{self.topic_id}"

    def gone(self, cluster_id: str) -> NotFound:
        """Build the error for a topic that the cluster `cluster_id` does not have any more."""
        cause = "was deleted"
        if cluster_id != self.cluster_id:
            cause = f"was opened on cluster {self.cluster_id!r}, but the broker now belongs to {cluster_id!r}"
        return NotFound(
            f"topic {self.name!r} {cause}; this reader's offsets are no longer valid: open a new reader",
            topic_id=self.topic_id,
        )


def parse_pinned(name: str) -> PinnedName | None:
    """Parse `name@cluster_id:topic_id`, or return None for an ordinary topic name."""
    match = _PINNED.fullmatch(name) if "@" in name else None
    return PinnedName(match[1], match[2], int(match[3])) if match else None


def unpinned(name: str) -> str:
    pinned = parse_pinned(name)
    return name if pinned is None else pinned.name
