"""What a blocked XREAD and a blocked XREADGROUP share: their deadline, and the wait for their streams."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from gateways.redis.keys import Seen
from gateways.redis.session import Request
from node.broker import TopicView
from node.broker.redis.stream_groups import Wakeup
from node.broker.redis.streams import WAIT_MS_MAX, Waiter
from replication.runtime.environment import NS_PER_MS
from replication.runtime.promise import Promise


class Idle(NamedTuple):
    """A stream that is known to have nothing for a read, and what to wait for before reading it again."""

    stream: TopicView
    wakeup: Wakeup

    @classmethod
    def since(cls, seen: Seen) -> Idle:
        return cls(seen.stream, Wakeup(seen.glance.end_offset, seen.glance.version, after_ms=None))


class Block:
    """The option BLOCK of one command. Its time runs from now, and 0 waits forever."""

    def __init__(self, request: Request, block_ms: int, *, for_groups: bool) -> None:
        self._streams = request.broker.streams
        self._clock = request.session.env.clock
        self._for_groups = for_groups
        self._deadline_ms = self._clock.monotonic_ns() / NS_PER_MS + (block_ms or math.inf)

    @property
    def left_ms(self) -> float:
        return max(0.0, self._deadline_ms - self._clock.monotonic_ns() / NS_PER_MS)

    async def wait(self, streams: Sequence[Idle | Callable[[], Promise[Any]]]) -> list[int]:
        """Return the indexes of the streams that may have entries, or none if it is time to look at all again.

        A stream that is not known to be idle is given as a function that starts a long poll.
        """
        timeout_ms = min(self.left_ms, WAIT_MS_MAX)
        with Waiter() as waiter:
            for index, idle in enumerate(streams):
                if not isinstance(idle, Idle):
                    waiter.poll(idle(), index)
                    continue
                self._streams.watch(waiter, index, idle.stream, idle.wakeup, self._for_groups)
                if idle.wakeup.after_ms is not None:
                    timeout_ms = min(timeout_ms, idle.wakeup.after_ms)
            return await waiter.wait(timeout_ms)
