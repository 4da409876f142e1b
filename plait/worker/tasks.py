"""Makes a task one more kind of handler. The tasks of a queue share its consumer and its slots."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from typing import Any, ParamSpec, Protocol, TypeVar, overload

from plait.client.messages.values import syntax_error
from plait.tasks.round_trip import encode_as
from plait.tasks.task import AsyncTask, Task
from plait.wire.errors import SettingInvalid
from plait.wire.headers.jobs import TASK_BYTES_MAX
from plait.worker.attempt import Attempt, NotUnderstood, Reject
from plait.worker.handler import Inputs, awaited, checked, wraps_async
from plait.worker.options import JobOptions

P = ParamSpec("P")
R = TypeVar("R")

DEFAULT_QUEUE = "tasks"
_OF_ONE_TASK = JobOptions.__optional_keys__ - {"dead_letter"}


class TaskDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncTask[P, R]: ...

    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


def task_name(function: Callable[..., Any], given: str | None) -> str:
    """Check a function that is to become a task, and return the task's name. Raises SettingInvalid."""
    if not callable(function):
        raise SettingInvalid(f'Name the queue as in @app.task(queue="images"), not as {function!r}.')
    name = getattr(function, "__name__", None) if given is None else given
    if not isinstance(name, str) or not 0 < len(name.encode(errors="replace")) <= TASK_BYTES_MAX:
        raise SettingInvalid(
            f'The task {function!r} needs a name of 1 to {TASK_BYTES_MAX} bytes, as in name="resize".'
        )
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise SettingInvalid(f"Task {name} is a generator, so calling it does nothing. Remove `yield`.")
    if inspect.isclass(function):
        raise SettingInvalid(
            f"Task {name} is a class, so a job would only construct it. Pass an instance or a method."
        )
    return name


def shared_options(queue: str, earlier: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Add a task's options that concern its whole queue to those of the earlier tasks. Raises SettingInvalid."""
    shared = {name: value for name, value in options.items() if name not in _OF_ONE_TASK}
    for name in shared.keys() & earlier.keys():
        if shared[name] != earlier[name]:
            raise SettingInvalid(
                f"The tasks of the queue {queue!r} share its {name}, but one has {earlier[name]!r} and another "
                f"{shared[name]!r}. Give it only once, or use two queues."
            )
    return {**earlier, **shared}


async def unknown_task(attempt: Attempt) -> None:
    """The handler of a queue's messages that name none of its tasks."""
    if not attempt.task:
        raise Reject("the message has no header plait.task, which names the task")
    raise NotUnderstood(f"this worker has no task {attempt.task!r}")


class TaskHandler:
    """Stands in for a `Handler`. Its call returns the task's result as JSON."""

    takes_async_objects = False
    takes_blocking_client = False

    def __init__(self, task: Task[Any, Any]) -> None:
        """Raises SettingInvalid."""
        self.name = task.name
        self.is_async = inspect.iscoroutinefunction(task._function)
        self.wraps_async = wraps_async(task._function)
        self._task = task
        self._signature = task._signature()

    def bind(self, inputs: Inputs) -> Callable[[], Any]:
        """Raises Reject if the arguments cannot be decoded."""
        attempt = inputs.attempt
        value = attempt.message.value
        try:
            args, kwargs = self._signature.decode(value, self._task._link)
        except ValueError as error:
            refusal = Reject if syntax_error(value) else NotUnderstood
            raise refusal(f"cannot decode the arguments: {error}") from error
        call = partial(self._task._function, *args, **kwargs)
        return partial(_call, attempt, call, self._signature.result_type)


def _call(attempt: Attempt, call: Callable[[], Any], result_type: Any) -> Any:
    result = call()
    finish = _await if inspect.isawaitable(result) else _encoded
    return finish(attempt, result, result_type)


async def _await(attempt: Attempt, result: Awaitable[Any], result_type: Any) -> bytes:
    return _encoded(attempt, await awaited(result), result_type)


def _encoded(attempt: Attempt, result: Any, result_type: Any) -> bytes:
    attempt._check_not_stopped()
    try:
        return encode_as(checked(result), result_type)
    except (TypeError, ValueError) as error:  # another attempt would only repeat the work
        raise Reject(f"cannot store the result: {error}") from error
