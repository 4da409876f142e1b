"""The lease owner ids that one session uses, so that an operator can trace a lease to its connection."""

from __future__ import annotations

from collections import deque

from node.broker.consume.attachment import Attachment
from node.broker.overview.results import ConsumerInfo
from plait.wire.native.pinning import parse_pinned

RECEIVES_MAX = 100
"""A session remembers this many of its latest receive requests that returned messages."""


class LeaseHolders:
    def __init__(self) -> None:
        self._attachments: dict[Attachment, tuple[str, str, int]] = {}
        self._prune_at = 0
        self._receives: deque[tuple[str, str, str]] | None = None  # an empty deque would cost each session 760 B

    def add_attachment(self, key: str, subscription: str, prefetch: int, attachment: Attachment) -> None:
        if len(self._attachments) >= self._prune_at:  # at doubling sizes, so that the work is linear
            self._attachments = {each: source for each, source in self._attachments.items() if not each.closed}
            self._prune_at = 2 * len(self._attachments)
        self._attachments[attachment] = key, subscription, prefetch

    def add_receive(self, key: str, subscription: str, owner: str) -> None:
        if self._receives is None:
            self._receives = deque(maxlen=RECEIVES_MAX)
        self._receives.append((key, subscription, owner))

    def describe(self) -> list[ConsumerInfo]:
        owners: dict[tuple[str, str], list[str]] = {}
        for key, subscription, owner in self._receives or ():
            owners.setdefault((_unpinned(key), subscription), []).append(owner)
        return [
            ConsumerInfo(_unpinned(key), subscription, each.changed_prefetch or prefetch, each.consumer_ids)
            for each, (key, subscription, prefetch) in self._attachments.items()
            if not each.closed
        ] + [ConsumerInfo(*source, None, ids) for source, ids in owners.items()]


def _unpinned(key: str) -> str:
    pinned = parse_pinned(key)
    return key if pinned is None else pinned.name
