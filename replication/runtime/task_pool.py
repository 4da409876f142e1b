"""Trio tasks that start, and continue after a promise, within the turn.

Trio runs a new or woken task in its next loop iteration, which costs more than a small request. So a pool keeps
idle tasks, and takes their steps itself. They are still trio's tasks: timeouts, locks, nurseries and threads work
as usual, and after a wait for one of those it is trio that takes the next step.

Taking a step needs three of trio's private names. With a trio that lacks them, trio takes all steps.
"""

from __future__ import annotations

import sys
import types
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple, TypeVar

from trio import CancelScope, Lock, StrictFIFOLock
from trio.lowlevel import (
    Abort,
    Task,
    cancel_shielded_checkpoint,
    current_task,
    reschedule,
    wait_task_rescheduled,
)

from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.environment import Tasks

T = TypeVar("T")
IDLE_TASKS_MAX = 1_024

_TRIO_STATE: Any = getattr(sys.modules.get("trio._core._run"), "GLOBAL_RUN_CONTEXT", None)
CAN_TAKE_STEPS = (
    _TRIO_STATE is not None
    and hasattr(Task, "_abort_func")
    and hasattr(Task, "_attempt_delivery_of_any_pending_cancel")
)
_POOL_OF: dict[Task, TaskPool] = {}
_SCOPE_OF: dict[Task, CancelScope] = {}
_STEPPED: list[Task] = []
"""The tasks that are in `_take_step`."""
_LENT: set[Task] = set()
"""The tasks that are in `run_until_wait`."""


class _NoResult:
    """Stands in for the `outcome.Value` with which trio wakes a task."""

    def unwrap(self) -> None:
        pass


_NO_RESULT = _NoResult()


def _take_step(task: Any) -> None:
    """Run a sleeping task up to its next wait, as trio's loop would. The task must not end in this step."""
    outer = _TRIO_STATE.task
    _TRIO_STATE.task = task
    task._abort_func = None
    _STEPPED.append(task)
    try:
        wait = task.context.run(task.coro.send, _NO_RESULT)
    finally:
        _STEPPED.pop()
        _TRIO_STATE.task = outer
    task._abort_func = getattr(wait, "abort_func", None)
    if task._abort_func is None:  # a checkpoint
        reschedule(task)
    else:
        task._attempt_delivery_of_any_pending_cancel()


class Sleep:
    """One wait of the current task, which lasts until `wake` or a cancellation."""

    __slots__ = ("_is_woken", "_task")

    def __init__(self) -> None:
        self._task: Task | None = None
        self._is_woken = False

    def wait(self, waker: object = None) -> Awaitable[object]:
        """`run_until_wait` returns `waker`, and the wait then lasts until its caller continues the coroutine."""
        task = current_task()
        if task in _LENT:
            return _pause(waker)
        self._task = task
        if task in _STEPPED:
            return _sleep(self)
        return wait_task_rescheduled(self.abort_func)  # noqa: ASYNC105

    def wake(self, _: object = None) -> None:
        """Let the task continue, after the calling code."""
        task = self._task
        if task is None or self._is_woken:
            return
        self._is_woken = True
        pool = _POOL_OF.get(task)
        if pool is None:
            self._task = None
            reschedule(task)
        else:
            pool.post(self, always=True)

    def resume(self) -> None:
        """Let the task continue now, unless trio has taken over."""
        task = self._task
        self._task = None
        if task is None:
            return
        if CAN_TAKE_STEPS:
            _take_step(task)
        else:
            reschedule(task)

    def abort_func(self, _: object) -> Abort:
        task = self._task
        self._task = None
        if task is not None and self._is_woken:  # it gets its result, even if the node has stopped its pool
            reschedule(task)
            return Abort.FAILED
        return Abort.SUCCEEDED


@types.coroutine
def _pause(waker: object) -> Generator[object, None, None]:
    yield waker


@types.coroutine
def _sleep(sleep: Sleep) -> Generator[Sleep, Any, None]:
    (yield sleep).unwrap()


def run_until_wait(coroutine: Coroutine[Any, Any, object]) -> object:
    """Run a coroutine in the caller's task up to its first `Sleep`, and return that one's waker.

    Raises StopIteration if it ends before. Until then, it must use nothing of trio's.
    """
    task = current_task()
    _LENT.add(task)
    try:
        return coroutine.send(None)
    finally:
        _LENT.remove(task)


@types.coroutine
def rest_of(coroutine: Any) -> Generator[Any, Any, Any]:
    """Run the rest of a coroutine. Unlike `await`, this accepts one that is suspended."""
    return (yield from coroutine)


async def acquire(lock: Lock | StrictFIFOLock) -> None:
    """Like `lock.acquire`, but take a free lock without leaving the turn."""
    if lock.locked():
        await lock.acquire()
    else:
        lock.acquire_nowait()


def scope_for_work() -> AbstractContextManager[CancelScope]:
    """Return a cancel scope to enclose all of a spawned function. It must not be cancelled after that has ended.

    A pooled task keeps its scope until it is cancelled, because a new one costs a twentieth of a small request.
    """
    scope = _SCOPE_OF.get(current_task())
    return CancelScope() if scope is None else nullcontext(scope)


class _Work(NamedTuple):
    name: str
    run: Callable[..., Awaitable[Any]]
    args: tuple[Any, ...]


class TaskPool(Actor):
    """Implements `Tasks`. Work starts in the order of `spawn`, and never inside the code that woke it."""

    __slots__ = ("_idle", "_tasks", "_unstarted")

    def __init__(self, scheduler: ActorScheduler, tasks: Tasks) -> None:
        super().__init__(scheduler, "task pool")
        self._tasks = tasks
        self._idle: list[Sleep] = []
        self._unstarted: deque[_Work] = deque()

    def spawn(self, name: str, run: Callable[..., Awaitable[Any]], *args: Any) -> None:
        self.post(_Work(name, run, args), always=True)

    async def offload(self, thread_queue: str, work: Callable[[], T]) -> T:
        return await self._tasks.offload(thread_queue, work)

    def submit(self, work: Callable[[], None], done: Callable[[Exception | None], None], brief: bool) -> None:
        self._tasks.submit(work, done, brief)

    def handle(self, messages: list[Sleep | _Work]) -> None:
        for message in messages:
            if isinstance(message, Sleep):
                message.resume()
                continue
            self._unstarted.append(message)
            if self._idle:
                self._idle.pop().resume()
            else:
                self._tasks.spawn(message.name, self._serve)

    async def _serve(self) -> None:
        task = current_task()
        _POOL_OF[task] = self
        try:
            while True:
                with CancelScope() as scope:
                    _SCOPE_OF[task] = scope
                    while not scope.cancel_called:
                        if self._unstarted:
                            task.name, run, args = self._unstarted.popleft()
                            try:
                                await run(*args)
                            finally:
                                del run, args  # an idle task must not keep a request alive
                        elif len(self._idle) < IDLE_TASKS_MAX:
                            task.name = "idle"
                            self._idle.append(Sleep())
                            await self._idle[-1].wait()
                        else:
                            return
        finally:
            del _POOL_OF[task], _SCOPE_OF[task]
            await cancel_shielded_checkpoint()  # only trio can end a task
