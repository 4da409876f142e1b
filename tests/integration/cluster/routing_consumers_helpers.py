"""What test_routing_consumers.py shares with other tests."""

from __future__ import annotations

from tests.integration.clusters import until
from tests.integration.nodes import Inbox


async def arrived(inbox: Inbox, count: int) -> None:
    """Wait until `count` messages have arrived."""
    await until(lambda: len(inbox.items) >= count or inbox.error is not None)
    assert inbox.error is None
