"""What test_topic_subscriptions.py shares with other tests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import anyio

WAIT_S = 30.0


async def until(look: Callable[[], Awaitable[bool]]) -> None:
    with anyio.fail_after(WAIT_S):
        while not await look():  # noqa: ASYNC110 - nothing would set an event
            await anyio.sleep(0.05)
