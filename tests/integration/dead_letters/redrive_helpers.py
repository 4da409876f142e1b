"""What test_redrive.py shares with other tests."""

from __future__ import annotations

import anyio

import plait


async def arrived(queue: plait.Queue, count: int) -> None:
    """Wait until a queue has so many messages."""
    with anyio.fail_after(20):
        while (await queue.backlog()).records != count:  # noqa: ASYNC110 - nothing would set an event
            await anyio.sleep(0.02)


async def over(queue: plait.Queue) -> plait.RedriveStatus:
    """Wait until a redrive is over."""
    with anyio.fail_after(60):
        while (found := await queue.redrive_status()).state == "running":  # noqa: ASYNC110 - nothing would set an event
            await anyio.sleep(0.02)
    return found
