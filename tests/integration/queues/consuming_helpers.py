"""What test_consuming.py shares with other tests."""

from __future__ import annotations

import anyio

import plait


async def gone(client: plait.Client, name: str) -> None:
    """Wait until the queue is deleted."""
    with anyio.fail_after(20):
        while name in [each.name for each in await client.list("queue")]:  # noqa: ASYNC110 - nothing sets an event
            await anyio.sleep(0.02)
