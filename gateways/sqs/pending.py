"""Handlers that wait on promises instead of running in a task, which costs more than the rest of a send."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from gateways.sqs.queue import SqsQueue
from gateways.sqs.request import Context, Request, Result
from gateways.sqs.topics import find_any, lookup_any
from node.broker import BrokerSession
from replication.runtime.promise import Promise, all_of

QUEUES_CACHED = 4_096

Pending = Promise[Result] | Awaitable[Result]


class QueueCache:
    """The queues that sessions have found since the catalogue last changed. Its version covers permissions too."""

    def __init__(self, context: Context) -> None:
        self._catalogue = context.node.access.catalogue
        self._version = -1
        self._queues: dict[tuple[BrokerSession, str], SqsQueue] = {}

    def lookup(self, session: BrokerSession, name: str) -> SqsQueue | None:
        if self._version != self._catalogue.version or len(self._queues) > QUEUES_CACHED:
            self._version, self._queues = self._catalogue.version, {}
        queue = self._queues.get((session, name))
        if queue is None and (queue := lookup_any(session, name)) is not None:
            self._queues[session, name] = queue
        return queue


def on_queue(request: Request, url: str, action: Callable[[SqsQueue], Pending]) -> Pending:
    """Call `action` with the queue at `url`: at once, unless this node must first learn of the queue."""
    name = request.queue_name(url)
    queue = request.context.state(QueueCache).lookup(request.broker, name)
    if queue is not None:
        return action(queue)

    async def after_refresh() -> Result:
        return await result_of(action(await find_any(request.broker, name)))

    return after_refresh()


def result_of(pending: Pending) -> Awaitable[Result]:
    return pending.wait() if isinstance(pending, Promise) else pending


def when_done(sources: Sequence[Promise[Any]], finish: Callable[[], Result | Promise[Result]]) -> Promise[Result]:
    """Return a promise of `finish()`, called once all `sources` are done. Abandoning it abandons them."""
    promise: Promise[Result] = Promise()

    def on_done(_: object) -> None:
        try:
            result = finish()
        except Exception as error:  # the dispatcher logs a bug
            promise.reject(error)
            return
        if isinstance(result, Promise):
            result.then(promise.complete_from)
        else:
            promise.resolve(result)

    for source in sources:
        promise.when_abandoned(source.abandon)
    (sources[0] if len(sources) == 1 else all_of(sources)).then(on_done)
    return promise
