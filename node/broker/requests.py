"""Promise helpers shared by the parts of the broker facade."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import structlog

from plait.wire.errors import InternalError, PlaitError
from replication.runtime.actor import Promise
from replication.runtime.environment import Tasks

T = TypeVar("T")
U = TypeVar("U")


def spawn_request(tasks: Tasks, name: str, work: Awaitable[T]) -> Promise[T]:
    """Run `work` in a new task and return a promise of its result."""
    promise: Promise[T] = Promise()
    tasks.spawn(f"broker/{name}", _run_request, promise, work)
    return promise


def map_result(source: Promise[T], transform: Callable[[T], U]) -> Promise[U]:
    """Return a promise of `transform(result of source)`. If the caller stops waiting, `source` is told so."""
    promise: Promise[U] = Promise()

    def done(_: Promise[T]) -> None:
        try:
            promise.resolve(transform(source.result()))
        except Exception as error:  # the caller must get a response even if `transform` fails
            promise.reject(error)

    promise.when_abandoned(source.abandon)
    source.then(done)
    return promise


async def _run_request(promise: Promise[T], work: Awaitable[T]) -> None:
    try:
        promise.resolve(await work)
    except PlaitError as error:
        promise.reject(error)
    except Exception as error:  # a bug in one request must not stop the node or leave the caller waiting
        structlog.get_logger("plait.node").error("request failed", exc_info=error)
        promise.reject(
            InternalError("internal error; the request may or may not have taken effect; see the broker's log")
        )
