"""Handlers that wait on promises instead of running in a task, which costs more than the rest of a send."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from gateways.sqs.queue import SqsQueue
from gateways.sqs.request import Request, Result
from gateways.sqs.topics import find_any, lookup_any
from replication.runtime.promise import Promise, all_of, resolved

Pending = Promise[Result] | Awaitable[Result]


def on_queue(request: Request, url: str, action: Callable[[SqsQueue], Pending]) -> Pending:
    """Call `action` with the queue at `url`: at once, unless this node must first learn of the queue."""
    name = request.queue_name(url)
    queue = lookup_any(request.broker, name)
    if queue is not None:
        return action(queue)

    async def after_refresh() -> Result:
        return await result_of(action(await find_any(request.broker, name)))

    return after_refresh()


def result_of(pending: Pending) -> Awaitable[Result]:
    return pending.wait() if isinstance(pending, Promise) else pending


def when_done(sources: Sequence[Promise[Any]], finish: Callable[[], Result | Promise[Result]]) -> Promise[Result]:
    """Return a promise of `finish()`, called once all `sources` are done. Abandoning it abandons them."""
    done = all_of(sources)
    for source in sources:
        done.when_abandoned(source.abandon)
    return done.and_then(lambda _: result if isinstance(result := finish(), Promise) else resolved(result))
