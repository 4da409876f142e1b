"""What test_queues.py shares with other tests."""

from __future__ import annotations

import plait


async def take(queue: plait.Queue, count: int) -> list[bytes]:
    """Consume and acknowledge so many."""
    values = []
    async with queue.consume() as consumer:
        async for message in consumer:
            values.append(message.value)
            message.ack_soon()
            if len(values) == count:
                break
    return values
