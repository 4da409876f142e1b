"""Delivers node events to Raft groups in order, in batches so that the event loop is not blocked."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Protocol

import structlog

from replication.raft.messages import Message
from replication.runtime.actor import Actor, Host, MailboxFull

_logger = structlog.get_logger("plait.peers")

SLICE_GROUPS = 256
"""Groups notified per actor turn."""


class GroupMember(Protocol):
    """The replica interface that peer links use. All methods run on the event loop and must not block."""

    group: int

    def receive(self, node_id: int, message: Message) -> None:
        """Accept a Raft message from a node. May raise MailboxFull, which drops the message."""

    def node_down(self, node_id: int) -> None:
        """Handle a node going down."""

    def node_up(self, node_id: int) -> None:
        """Handle a node coming up, possibly after a restart."""

    def unreachable(self, node_id: int) -> None:
        """Handle the possible loss of messages sent to a node."""

    def wake(self) -> None:
        """Leave quiescence because another replica appears to be awake."""


class News(Actor):
    """Queues node events and delivers them to the local Raft groups. Mailbox messages only wake the actor."""

    def __init__(self, host: Host, members: dict[int, GroupMember]) -> None:
        super().__init__(host, "peers/news")
        self._members = members
        self._changes: deque[tuple[int, bool]] = deque()
        self._telling: deque[tuple[int, Callable[[GroupMember], None]]] = deque()
        self.missed = 0
        """Number of events dropped because a group's mailbox was full."""

    def node_changed(self, node: int, up: bool) -> None:
        """Queue an up or down event for all groups, coalescing undelivered events of a flapping node."""
        waiting = [found for found in self._changes if found[0] == node]
        if len(waiting) >= 2 and waiting[0][1] == up:
            for found in waiting[1:]:
                self._changes.remove(found)
        else:
            self._changes.append((node, up))
        self._go_on()

    def unreachable(self, node: int, groups: Iterable[int]) -> None:
        """Queue an `unreachable` event for these groups."""
        self._tell(groups, lambda member: member.unreachable(node))

    def wake(self, groups: Iterable[int]) -> None:
        """Queue a `wake` event for these groups."""
        self._tell(groups, _wake)

    def handle(self, messages: list[Any]) -> None:
        """Deliver the next batch of events."""
        for _ in range(SLICE_GROUPS):
            if not self._telling and not self._next_change():
                return
            group, tell = self._telling.popleft()
            member = self._members.get(group)
            if member is not None:
                try:
                    tell(member)
                except MailboxFull:
                    self.missed += 1
                except Exception as error:  # a bug in one group must not block events for the others
                    _logger.error("group failed at news of a node", group=group, exc_info=error)
        self._go_on()

    def _tell(self, groups: Iterable[int], tell: Callable[[GroupMember], None]) -> None:
        self._telling.extend((group, tell) for group in groups)
        self._go_on()

    def _next_change(self) -> bool:
        while self._changes and not self._telling:
            node, up = self._changes.popleft()
            tell = _up(node) if up else _down(node)
            self._telling.extend((group, tell) for group in self._members)
        return bool(self._telling)

    def _go_on(self) -> None:
        if not self._scheduled and (self._telling or self._changes):
            self.post(None)


def _wake(member: GroupMember) -> None:
    member.wake()


def _up(node: int) -> Callable[[GroupMember], None]:
    return lambda member: member.node_up(node)


def _down(node: int) -> Callable[[GroupMember], None]:
    return lambda member: member.node_down(node)
