"""Bounded send queue for a peer's control connection, with two priority levels.

Heartbeats, votes and responses go first, so that a backlog of entries cannot delay them. Appends and snapshot
offers fill each frame up to `frame_bytes`. Order is preserved within a priority level and within a frame.
"""

from __future__ import annotations

from collections import deque

from replication.peers.codec import Addressed, payload_bytes
from replication.peers.settings import PeerSettings
from replication.raft.messages import Append, Message, SnapshotOffer

FRAME_MESSAGES_MAX = 1_024
"""Maximum messages per frame, which bounds how long decoding blocks the receiver's event loop."""


class SendQueue:
    def __init__(self, settings: PeerSettings) -> None:
        self._settings = settings
        self._urgent: deque[tuple[int, Addressed]] = deque()
        self._appends: deque[tuple[int, Addressed, int]] = deque()
        self._number = 0  # sequence of the last message queued, across both levels
        self.waiting_bytes = 0
        """Total payload of the queued appends."""

    def __len__(self) -> int:
        return len(self._urgent) + len(self._appends)

    def post(self, group: int, message: Message) -> bool:
        """Queue a message. Return False if it was dropped because it does not fit."""
        if len(self._urgent) + len(self._appends) >= self._settings.queue_messages:
            return False
        kind = type(message)
        self._number += 1
        if kind is Append or kind is SnapshotOffer:
            size_bytes = payload_bytes(message)
            over = self._appends and self.waiting_bytes + size_bytes > self._settings.queue_bytes
            if over or size_bytes > self._settings.payload_bytes_max:
                return False
            self._appends.append((self._number, (group, message), size_bytes))
            self.waiting_bytes += size_bytes
        else:
            self._urgent.append((self._number, (group, message)))
        return True

    def take(self) -> list[Addressed]:
        """Remove and return the messages for the next frame, at least one if any are queued."""
        batch: list[tuple[int, Addressed]] = []
        while self._urgent and len(batch) < FRAME_MESSAGES_MAX:
            batch.append(self._urgent.popleft())
        urgent_count = len(batch)
        left_bytes = self._settings.frame_bytes
        while self._appends and left_bytes > 0 and len(batch) < FRAME_MESSAGES_MAX:
            number, addressed, size_bytes = self._appends[0]
            if size_bytes > left_bytes < self._settings.frame_bytes:
                break
            self._appends.popleft()
            self.waiting_bytes -= size_bytes
            left_bytes -= size_bytes
            batch.append((number, addressed))
        if 0 < urgent_count < len(batch):
            batch.sort(key=lambda item: item[0])
        return [addressed for _, addressed in batch]

    def clear(self) -> list[int]:
        """Drop all messages and return the sorted ids of the affected groups."""
        groups = {addressed[0]: None for _, addressed in self._urgent}
        groups.update((addressed[0], None) for _, addressed, _ in self._appends)
        self._urgent.clear()
        self._appends.clear()
        self.waiting_bytes = 0
        return sorted(groups)
