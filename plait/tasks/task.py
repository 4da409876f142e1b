"""`Task`: a function that runs in a worker, and the ways to enqueue it."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from datetime import datetime
from functools import cache, partial, update_wrapper
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypedDict, TypeVar, Unpack, cast

from plait.client.messages.delivery import DeliveryOptions
from plait.client.queues.jobs import parse_id
from plait.client.runtime.durations import Duration
from plait.tasks.enqueue import Enqueued, Envelope, Target, awaited_of, check_room, enqueue
from plait.tasks.job import Job
from plait.tasks.link import Connected, Link, serving_link
from plait.tasks.signature import Signature
from plait.wire.errors import BadRequest

P = ParamSpec("P")
Rest = ParamSpec("Rest")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
T = TypeVar("T")

BATCH_JOBS_MAX = 100_000
_ID_BYTES_MAX = 48
"""What a job adds to its batch's callback, apart from its queue's name."""


class EnqueueOptions(TypedDict, total=False):
    """What `Task.using` takes. Most are a message's `DeliveryOptions`."""

    delay_s: Duration
    deliver_at: datetime
    ttl_s: Duration
    expires_at: datetime
    priority: int
    group: str
    key: str
    """The message's key, which chooses its partition, and by which a queue can limit rates."""
    unique: str
    """While a job of this task with the same value is unfinished, enqueuing returns that job instead."""


@dataclass(frozen=True, slots=True)
class Call(Generic[R_co]):
    """A call of a task whose arguments are checked, and that is not enqueued yet. See `Task.prepare`."""

    _task: Task[Any, Any]
    _arguments: bytes


@dataclass(frozen=True, slots=True)
class Batch(Generic[T, R]):
    """The result of `Task.enqueue_batch`."""

    jobs: list[Job[T]]
    callback: Job[R]


class Task(Generic[P, R]):
    """A function that `Worker.task` has registered. Calling it runs it here, and `enqueue` runs it in a worker.

    The methods whose names begin with "a" are for async code, on asyncio or trio.
    """

    def __init__(
        self, function: Callable[..., Any], name: str, target: Target, link: Link, scope: Mapping[str, Any]
    ) -> None:
        update_wrapper(self, function)
        self.name = name
        self.queue = target.queue
        self._function = function
        self._target = target
        self._own_link = link
        self._options: EnqueueOptions = {}
        self._envelope = Envelope.of(name, {})
        self._signature = cache(partial(Signature, name, function, scope))  # its types may be defined later

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return cast(R, self._function(*args, **kwargs))

    def using(self, **options: Unpack[EnqueueOptions]) -> Self:
        """Return this task with options for its jobs: `resize.using(delay_s=60).enqueue(...)`.

        Raises TypeError or BadRequest.
        """
        if unknown := options.keys() - EnqueueOptions.__annotations__.keys():
            known = ", ".join(EnqueueOptions.__annotations__)
            raise TypeError(f"There is no option {min(unknown)!r}. The options are {known}.")
        task = copy(self)
        task._options = self._options | options
        delivery = {name: value for name, value in task._options.items() if name not in ("key", "unique")}
        key, unique = task._options.get("key"), task._options.get("unique")
        task._envelope = Envelope.of(self.name, cast(DeliveryOptions, delivery), key, unique)
        return task

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Job[R]:
        """Have a worker call the task, and return the job once it is durable.

        Raises TypeError for arguments that do not fit the annotations, and the errors of `Queue.publish`.
        """
        (job,) = self.enqueue_many([self.prepare(*args, **kwargs)])
        return job

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Job[R]:
        (job,) = await self.aenqueue_many([self.prepare(*args, **kwargs)])
        return job

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
        """Check the arguments of a job for `enqueue_many` or `enqueue_batch`. Raises TypeError."""
        return Call(self, self._signature().encode(args, kwargs))

    def enqueue_many(self, calls: Iterable[Call[T]]) -> list[Job[T]]:
        """Enqueue prepared calls together, and return their jobs in order once all are durable.

        Each call has the options of the task that prepared it. Raises the errors of `Queue.publish_many`.
        """
        own = self._own_calls(calls)
        link = self._link
        return _jobs(link, own, link.call(partial(enqueue, self._target, _messages(own))))

    async def aenqueue_many(self, calls: Iterable[Call[T]]) -> list[Job[T]]:
        own = self._own_calls(calls)
        link = self._link
        return _jobs(link, own, await link.acall(partial(enqueue, self._target, _messages(own))))

    def enqueue_batch(
        self: Task[Concatenate[list[Job[T]], Rest], R],
        calls: Iterable[Call[T]],
        /,
        *args: Rest.args,
        **kwargs: Rest.kwargs,
    ) -> Batch[T, R]:
        """Enqueue prepared calls of one queue, and this task as their callback.

        The callback is released once all the jobs have ended in any way. Its first parameter gets them, and the
        other arguments follow. Raises the errors of `enqueue_many`, after which some jobs may run without it.
        """
        return self._link.call(self._batch(list(calls), args, kwargs))

    async def aenqueue_batch(
        self: Task[Concatenate[list[Job[T]], Rest], R],
        calls: Iterable[Call[T]],
        /,
        *args: Rest.args,
        **kwargs: Rest.kwargs,
    ) -> Batch[T, R]:
        return await self._link.acall(self._batch(list(calls), args, kwargs))

    def job(self, job_id: str) -> Job[R]:
        """Return the handle of a job of this task, in any process. Raises NotFound for text that is no such id."""
        return Job(self._link, parse_id(job_id, self.queue), self.name, self._signature().result_type)

    @property
    def _link(self) -> Link:
        return serving_link.get() or self._own_link

    def _own_calls(self, calls: Iterable[Call[T]]) -> list[Call[T]]:
        checked = _of_one_queue(calls, self.queue)
        if self._options and any(call._task is not self for call in checked):
            raise TypeError(f"Each call keeps its own options. Write {self.name}.using(...).prepare(...).")
        return checked

    def _batch(
        self, calls: list[Call[Any]], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Callable[[Connected], Coroutine[Any, Any, Batch[Any, Any]]]:
        """Check all that can be checked before any job is sent."""
        signature = self._signature()
        if not signature.takes_jobs_first:
            raise TypeError(f"The first parameter of the callback {self.name} must be a list[plait.Job[...]].")
        if refused := self._options.keys() & {"delay_s", "deliver_at", "ttl_s", "unique"}:
            raise TypeError(f"A callback cannot have the option {min(refused)}.")
        if len(calls) > BATCH_JOBS_MAX:
            raise BadRequest(f"A batch has at most {BATCH_JOBS_MAX:,} jobs, got {len(calls):,}; none was sent.")
        _of_one_queue(calls, None)
        without_jobs = signature.encode([[], *args], kwargs)
        link = self._link

        async def send(connected: Connected) -> Batch[Any, Any]:
            envelope = self._envelope
            jobs: list[Job[Any]] = []
            if calls:
                target = calls[0]._task._target
                id_bytes = len(target.queue.encode()) + _ID_BYTES_MAX
                await check_room(connected, self._target, (without_jobs, envelope), len(calls), id_bytes)
                enqueued = await enqueue(target, _messages(calls), connected, needs_originals=True)
                jobs = _jobs(link, calls, enqueued)
                namespace = connected.client._connection.namespace
                key = f"{namespace}.{target.queue}" if namespace else target.queue
                envelope = envelope.after(awaited_of(key, enqueued))
            arguments = signature.encode([jobs, *args], kwargs)
            (callback,) = await enqueue(self._target, [(arguments, envelope)], connected)
            return Batch(jobs, Job(link, callback.id, self.name, signature.result_type))

        return send

    def __repr__(self) -> str:
        return f"Task({self.name!r}, queue={self.queue!r})"


class AsyncTask(Task[P, R]):
    """The task of an `async def` function, so a direct call must be awaited."""

    def __call__(  # type: ignore[override]  # R is the type of the jobs' results
        self, /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, R]:
        return cast(Coroutine[Any, Any, R], self._function(*args, **kwargs))


def _of_one_queue(calls: Iterable[Call[R]], queue: str | None) -> list[Call[R]]:
    checked = list(calls)
    for call in checked:
        if not isinstance(call, Call):
            raise TypeError(f"Expected the results of a task's `prepare`, got a {type(call).__name__}.")
        queue = queue or call._task.queue
        if call._task.queue != queue:
            raise TypeError(f"The calls must all be for the queue {queue!r}, but {call._task!r} is not.")
    return checked


def _messages(calls: Sequence[Call[Any]]) -> list[tuple[bytes, Envelope]]:
    return [(call._arguments, call._task._envelope) for call in calls]


def _jobs(link: Link, calls: Sequence[Call[R]], enqueued: Sequence[Enqueued]) -> list[Job[R]]:
    return [
        Job(link, each.id, call._task.name, call._task._signature().result_type)
        for call, each in zip(calls, enqueued, strict=True)
    ]
