"""What test_delivery.py shares with other tests."""

from __future__ import annotations

import anyio

import plait


async def ready(queue: plait.Queue, at_least: int = 0) -> list[bytes]:
    """The first `at_least` messages and any that follow promptly. All are returned to the queue."""
    async with queue.consume() as consumer:
        with anyio.fail_after(60):
            values = [(await anext(consumer)).value for _ in range(at_least)]
        with anyio.move_on_after(0.4):
            async for message in consumer:
                values.append(message.value)
    return values
