"""Detaches a connection's consumers before it leaves a slow or distant host.

No message that the program is working on may be requeued. A consumer that can keep its leases detaches at once.
Any other first stops taking new messages, and detaches only if the program settles (acks, nacks or rejects) the
ones that it has within SETTLE_S.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

import anyio

SETTLE_S = 5.0
POLL_S = 0.05


class Movable(Protocol):
    @property
    def may_move(self) -> bool: ...

    @property
    def may_detach(self) -> bool: ...

    def suspend(self) -> None: ...

    def resume(self) -> None: ...

    def detach(self) -> None: ...


async def detach_consumers(by_tag: Mapping[int, Movable]) -> bool:
    """Return whether all consumers have detached. They attach again on the next connection."""
    consumers = dict.fromkeys(by_tag.values())  # a copy, because `by_tag` can change during the wait

    def may_move() -> bool:
        """Return whether every consumer may move, and none was added since they were suspended."""
        return all(consumer.may_move and consumer in consumers for consumer in by_tag.values())

    if not may_move():
        return False
    for consumer in consumers:
        consumer.suspend()
    deadline_s = anyio.current_time() + SETTLE_S
    try:
        while may_move() and anyio.current_time() < deadline_s:
            if all(consumer.may_detach for consumer in by_tag.values()):
                for consumer in by_tag.values():
                    consumer.detach()
                return True
            await anyio.sleep(POLL_S)
        return False
    finally:
        # Detached consumers resume too, so that they receive messages on the next connection.
        for consumer in consumers:
            consumer.resume()
