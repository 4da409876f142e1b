"""Runs request coroutines within the turn, without a trio task for each.

Such a coroutine may await only `Promise.wait`. It must call `move_to_task` before it uses anything of trio's, such
as a timeout, an event or a thread. Otherwise trio would apply the timeout or wait to the unrelated task that runs
the turn. To catch that mistake, trio's record of the current task is removed while the coroutines run. A call
into trio then raises before it has any effect, and fails only its own request.
"""

from __future__ import annotations

import sys
import types
from collections.abc import Callable, Coroutine, Generator
from threading import local
from typing import Any, TypeVar

import trio

from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.environment import Tasks
from replication.runtime.promise import THREAD, Promise

T = TypeVar("T")
_MOVE = object()
"""What a coroutine yields to ask for a trio task of its own."""
_ADVICE = "a coroutine in the turn must call move_to_task before it uses trio"


def _find_trio_state() -> local:
    """Return the object that holds trio's current task, for which there is no public setter.

    Hiding the task only exposes mistakes in our own coroutines. So if a later trio keeps it elsewhere, the broker
    runs without that check, and the tests of the check fail.
    """
    state = getattr(sys.modules.get("trio._core._run"), "GLOBAL_RUN_CONTEXT", None)
    return state if isinstance(state, local) else local()


_TRIO_STATE = _find_trio_state()


@types.coroutine
def move_to_task() -> Generator[object, None, None]:
    """Continue in a trio task, unless the caller already is in one. Other work may run meanwhile."""
    if THREAD.is_in_turn:
        yield _MOVE


class Coroutines(Actor):
    """Starts and resumes coroutines from its mailbox, so that none runs inside the code that woke it."""

    __slots__ = ("tasks",)

    def __init__(self, scheduler: ActorScheduler, name: str, tasks: Tasks) -> None:
        super().__init__(scheduler, name)
        self.tasks = tasks

    def start(self, result: Promise[T], run: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> None:
        """Complete `result` with the value or exception of `run(*args)`. Abandoning it cancels the coroutine."""
        call = _Call(self, result, run, args)
        self.post(call, always=True)  # even if the mailbox is full
        result.when_abandoned(call.cancel)

    def next_round(self) -> Promise[None]:
        """Return a promise that resolves once the actors that are ready now have run."""
        result: Promise[None] = Promise()
        self.start(result, _nothing)
        return result

    def start_now(self, result: Promise[T], run: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> None:
        """Like `start`, but run the coroutine up to its first wait before returning. Call it from a trio task."""
        call = _Call(self, result, run, args)
        result.when_abandoned(call.cancel)
        self.handle([call])

    def handle(self, messages: list[_Call]) -> None:
        THREAD.is_in_turn = True
        task = _TRIO_STATE.__dict__.pop("task", None)  # hides the current task from trio
        try:
            for call in messages:
                call.step()
        finally:
            THREAD.is_in_turn = False
            if task is not None:
                _TRIO_STATE.task = task


async def _nothing() -> None:
    pass


class _Call:
    """One running coroutine, and the promise for its result."""

    __slots__ = ("_args", "_awaited", "_coroutine", "_owner", "_result", "_run", "_scope")

    def __init__(
        self, owner: Coroutines, result: Promise[Any], run: Callable[..., Any], args: tuple[Any, ...]
    ) -> None:
        self._owner = owner
        self._result = result
        self._run = run
        self._args = args
        self._coroutine: Any = None  # created by the first step, which a stopped node never takes
        self._awaited: Promise[Any] | None = None
        self._scope: trio.CancelScope | None = None

    def step(self) -> None:
        """Run the coroutine until its next await, or close it if its caller has abandoned the result."""
        result = self._result
        try:
            if result.abandoned:
                if self._coroutine is not None:
                    self._coroutine.close()
                return
            if self._coroutine is None:
                self._coroutine = self._run(*self._args)
            awaited = self._coroutine.send(None)  # in a turn, `Promise.wait` yields the promise itself
        except StopIteration as stop:
            result.resolve(stop.value)
        except Exception as error:  # passed to the caller
            # trio raises "must be called from async context" when it finds no current task.
            if isinstance(error, RuntimeError) and "async context" in str(error):
                error.add_note(_ADVICE)
            result.reject(error)
        else:
            self._suspend(awaited)

    def cancel(self) -> None:
        if self._scope is not None:  # the coroutine has moved to a task
            self._scope.cancel()
        elif self._awaited is not None:
            awaited = self._awaited
            self._resume(awaited)  # the next step closes the coroutine
            awaited.abandon()

    def _suspend(self, awaited: object) -> None:
        if awaited is _MOVE:
            self._scope = trio.CancelScope()
            self._owner.tasks.spawn(self._owner.name, self._finish_in_task, self._scope)
        elif isinstance(awaited, Promise):
            self._awaited = awaited
            awaited.then(self._resume)
        else:
            self._result.reject(RuntimeError(f"{self._run}: {_ADVICE}"))
        if self._result.abandoned:  # during the step
            self.cancel()

    def _resume(self, _: Promise[Any]) -> None:
        if self._awaited is not None:  # otherwise `cancel` has already resumed it
            self._awaited = None
            self._owner.post(self, always=True)

    async def _finish_in_task(self, scope: trio.CancelScope) -> None:
        with scope:
            try:
                value = await _rest_of(self._coroutine)
            except Exception as error:  # passed to the caller
                self._result.reject(error)
            else:
                self._result.resolve(value)


@types.coroutine
def _rest_of(coroutine: Any) -> Generator[Any, Any, Any]:
    """Run the rest of a coroutine. Unlike `await`, this accepts one that is already suspended."""
    return (yield from coroutine)
