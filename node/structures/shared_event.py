"""One shared event in place of the many that were set, each of which would keep 300 bytes."""

from __future__ import annotations

import trio

_SET = trio.Event()
_SET.set()


def set_and_share(event: trio.Event) -> trio.Event:
    """Set `event`, and return an event to keep in its place."""
    event.set()
    return _SET
