"""How the test controls keep their state through a restart, and share it between the nodes of one machine."""

from __future__ import annotations

from typing import Any, Protocol


class EventLog(Protocol):
    """A sequence of JSON arrays, which every node reads in the same order."""

    is_shared: bool

    def read(self) -> list[list[Any]]:
        """Return the events that this process has not yet got."""

    def append(self, *event: object) -> list[list[Any]]:
        """Add an event. Return the unread events, up to and including this one."""

    def truncate(self) -> None:
        """Delete all events, unless other nodes read them."""
