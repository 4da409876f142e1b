"""Promises, which carry a result from a synchronous handler to its caller."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable
from types import CoroutineType
from typing import Any, Generic, TypeVar

import structlog

from plait.wire.errors import InternalError, PlaitError
from replication.runtime.environment import Tasks
from replication.runtime.task_pool import Sleep, rest_of, run_until_wait, scope_for_work

T = TypeVar("T")
U = TypeVar("U")

_logger = structlog.get_logger("plait.actors")


class Promise(Generic[T]):
    """A future that is either resolved with a value or rejected with an error, once.

    Cancelling `wait` abandons the promise. The code doing the work can check `abandoned`, or register with
    `when_abandoned`, and drop the work.
    """

    __slots__ = ("_callbacks", "_on_abandoned", "abandoned", "done", "error", "value")

    def __init__(self) -> None:
        self.done = False
        self.abandoned = False
        self.value: T | None = None
        self.error: Exception | None = None
        self._callbacks: list[Callable[[Promise[T]], None]] | None = None
        self._on_abandoned: list[Callable[[], None]] | None = None

    def resolve(self, value: T) -> None:
        """Complete the promise with a value, unless it is already done."""
        if not self.done:
            self.value = value
            self._finish()

    def reject(self, error: Exception) -> None:
        """Complete the promise with an error, unless it is already done."""
        if not self.done:
            if isinstance(error, PlaitError):  # its frames would keep the request in a reference cycle
                error.__traceback__ = None
            self.error = error
            self._finish()

    def complete(self, result: T | PlaitError) -> None:
        """Reject the promise if `result` is an error, and resolve it otherwise."""
        if isinstance(result, PlaitError):
            self.reject(result)
        else:
            self.resolve(result)

    def complete_from(self, other: Promise[T]) -> None:
        """Copy the value or error of another completed promise."""
        if other.error is not None:
            self.reject(other.error)
        else:
            self.resolve(other.result())

    def then(self, callback: Callable[[Promise[T]], None]) -> None:
        """Run `callback` when the promise is done, or immediately if it already is.

        Exceptions from the callback are logged and do not reach the code that completed the promise.
        """
        if self._callbacks is None:
            self._callbacks = [callback]
        else:
            self._callbacks.append(callback)
        if self.done:
            self._finish()

    def map(self, transform: Callable[[T], U]) -> Promise[U]:
        """Return a promise of `transform(value)`. An error passes through, and abandoning it abandons this one."""
        mapped: Promise[U] = Promise()

        def on_done(_: Promise[T]) -> None:
            if self.error is not None:
                mapped.reject(self.error)
                return
            try:
                mapped.resolve(transform(self.result()))
            except Exception as error:  # the caller must get a response even if `transform` has a bug
                mapped.reject(error)

        mapped.when_abandoned(self.abandon)
        self.then(on_done)
        return mapped

    def and_then(self, step: Callable[[T], Promise[U]]) -> Promise[U]:
        """Like `map`, for a step that returns a promise. Once the step has started, it is not abandoned."""
        result: Promise[U] = Promise()

        def on_started(started: Promise[Promise[U]]) -> None:
            if started.error is not None:
                result.reject(started.error)
            else:
                started.result().then(result.complete_from)

        self.map(step).then(on_started)
        result.when_abandoned(self.abandon)
        return result

    def abandon(self, error: Exception | None = None) -> None:
        """Signal that the caller no longer needs the result. With `error`, reject the promise first."""
        callbacks = None
        if not (self.done or self.abandoned):
            self.abandoned = True
            callbacks, self._on_abandoned = self._on_abandoned, None
        if error is not None:
            self.reject(error)
        for callback in callbacks or ():
            callback()

    def when_abandoned(self, callback: Callable[[], None]) -> None:
        """Run `callback` if the promise is abandoned before it completes, or immediately if it already was."""
        if self.abandoned:
            callback()
        elif self._on_abandoned is None:
            self._on_abandoned = [callback]
        else:
            self._on_abandoned.append(callback)

    async def wait(self) -> T:
        """Wait for completion, then return the value or raise the error."""
        if not self.done:
            sleep = Sleep()
            self.then(sleep.wake)
            try:
                await sleep.wait(self)
            finally:
                if not self.done:
                    self.abandon()
        return self.result()

    def result(self) -> T:
        """Return the value of a completed promise, or raise its error."""
        assert self.done, "the promise is not done"
        if self.error is not None:
            raise self.error
        return self.value  # type: ignore[return-value]  # resolve() stored a T

    def _finish(self) -> None:
        self.done = True
        callbacks, self._callbacks = self._callbacks, None
        self._on_abandoned = None
        if callbacks is not None:
            for callback in callbacks:
                try:
                    callback(self)
                except Exception as error:  # a bug in it must not crash the code that completes the promise
                    _logger.error("answer not taken", exc_info=error)


def resolved(value: T) -> Promise[T]:
    promise: Promise[T] = Promise()
    promise.resolve(value)
    return promise


def rejected(error: Exception) -> Promise[Any]:
    promise: Promise[Any] = Promise()
    promise.reject(error)
    return promise


def all_of(promises: Iterable[Promise[Any] | None]) -> Promise[None]:
    """Return a promise that resolves when all the given ones have resolved or failed. It abandons none of them."""
    result: Promise[None] = Promise()
    waiting = [each for each in promises if each is not None]
    left = len(waiting) + 1

    def on_done(_: object) -> None:
        nonlocal left
        left -= 1
        if not left:
            result.resolve(None)

    for each in waiting:
        each.then(on_done)
    on_done(None)
    return result


def spawn(tasks: Tasks, name: str, work: Awaitable[T], cancellable: bool = False) -> Promise[T]:
    """Like `start`, but log any exception other than a PlaitError, and fail with an InternalError instead."""
    return start(tasks, name, work, cancellable, _LoggingPromise())


def start(
    tasks: Tasks, name: str, work: Awaitable[T], cancellable: bool = False, promise: Promise[T] | None = None
) -> Promise[T]:
    """Run `work` in a task, and return a promise of its result. Abandoning it cancels `cancellable` work."""
    promise = promise or Promise()
    tasks.spawn(name, _complete_unless_abandoned if cancellable else complete, promise, work)
    return promise


class _LoggingPromise(Promise[T]):
    __slots__ = ()

    def reject(self, error: Exception) -> None:
        if not isinstance(error, PlaitError):
            structlog.get_logger("plait.node").error("request failed", exc_info=error)
            error = InternalError(
                "internal error; the request may or may not have taken effect; see the broker's log"
            )
        super().reject(error)


def start_now(tasks: Tasks, name: str, work: Coroutine[Any, Any, T], cancellable: bool) -> Promise[T]:
    """Like `start`, but return only once the work waits. That must be for a promise, before it uses trio."""
    try:
        awaited = run_until_wait(work)
    except StopIteration as end:
        return resolved(end.value)
    except Exception as error:  # passed to the caller
        return rejected(error)
    assert isinstance(awaited, Promise), f"{name} has used trio before its first wait"
    promise: Promise[T] = Promise()

    def resume(_: object) -> None:
        start(tasks, name, rest_of(work), cancellable, promise)

    awaited.then(resume)
    if cancellable:
        promise.when_abandoned(awaited.abandon)
    return promise


def next_round(tasks: Tasks) -> Promise[None]:
    """Return a promise. A task that waits for it continues after the actors that are ready now have run."""
    return start(tasks, "next round", resolved(None).wait())


async def complete(promise: Promise[T], work: Awaitable[T]) -> None:
    try:
        value = await work
    except Exception as error:  # passed to the caller
        promise.reject(error)
    else:
        promise.resolve(value)


async def _complete_unless_abandoned(promise: Promise[T], work: Awaitable[T]) -> None:
    if promise.abandoned:
        if isinstance(work, CoroutineType):
            work.close()
        return
    with scope_for_work() as scope:
        promise.when_abandoned(scope.cancel)
        await complete(promise, work)
