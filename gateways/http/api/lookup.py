"""Finds one object's row in the overview, and its details that need a quorum."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from gateways.http.api.call import Call, Json, fields_of
from node.broker.overview.results import Overview
from plait.wire.errors import NotFound, NotLeader, PlaitError, TimedOut, Unavailable

T = TypeVar("T")
DETAIL_S = 2.0
"""How long a response waits for the details that need a quorum."""
NEW_ROW_MS = 1_500
"""How long a request waits for a name that is newer than the cached overview."""
NEW_ROW_POLL_MS = 100


async def find_row(
    call: Call,
    kind: str,
    name: str,
    select: Callable[[Overview], list[T]],
    is_complete: Callable[[Overview], bool] = lambda _: True,
) -> Json:
    """Return the first row that `select` finds in the overview. Raises NotFound or Unavailable."""
    clock = call.env.clock
    deadline_ns = clock.monotonic_ns() + NEW_ROW_MS * 1_000_000
    while True:
        found = await call.broker.overview.get().wait()
        if rows := select(found):
            return fields_of(rows[0]) | {"time_ms": found.time_ms}
        if clock.monotonic_ns() >= deadline_ns:
            if not is_complete(found):
                raise Unavailable(f"cannot look up the {kind} {name!r:.300} while nodes are down; check the nodes")
            raise NotFound(f"there is no {kind} {name!r:.300}")
        await clock.sleep_ms(NEW_ROW_POLL_MS)


async def try_detail(call: Call, work: Awaitable[T]) -> tuple[T | None, Json | None]:
    """Return the result of `work`, or the reason why there is none."""
    error: PlaitError = TimedOut(f"no response came within {DETAIL_S:g} s; a majority of the replicas must be up")
    with trio.move_on_after(DETAIL_S):
        try:
            return await work, None
        except NotLeader:
            error = Unavailable(
                "the details need a leader, and none is elected; a majority of the nodes must be up"
            )
        except PlaitError as failure:
            error = call.broker.names.error(failure)
    return None, {"error": error.message, "code": error.code}
