"""`Worker`: registers handlers, runs them and shuts them down."""

from __future__ import annotations

import logging
import sys
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import tzinfo
from typing import Any, Literal, ParamSpec, TypeVar, Unpack, overload

import anyio

from plait.client.client import Client, connect
from plait.client.queues.queue import Queue
from plait.client.runtime.durations import Duration
from plait.client.settings import plain_settings
from plait.client.topics.reader import Position
from plait.outbox.connectors import connector_for
from plait.outbox.relay import POLL_S
from plait.tasks.enqueue import Target
from plait.tasks.link import Link, serving_link
from plait.tasks.task import AsyncTask, Task
from plait.wire.errors import InUse, SettingInvalid, Unavailable
from plait.wire.filters import Filter
from plait.worker import hooks
from plait.worker.attempt import Attempt
from plait.worker.cron import TIMER_POLICY, Timer
from plait.worker.handler import wraps_async
from plait.worker.health import Health, serving_http
from plait.worker.hooks import Hook
from plait.worker.logs import log_to_stderr, logger
from plait.worker.options import (
    ATTEMPTS_MAX,
    JobOptions,
    Policy,
    QueueOptions,
    SubscriptionOptions,
    check_count,
    check_seconds,
    policy_of,
    queue_settings,
)
from plait.worker.registry import POOL_PROCESS_NAME, Registration, Registry, RelayPlan
from plait.worker.reload import is_reloaded
from plait.worker.schedule import Schedule
from plait.worker.service import Service, ServiceSettings, plan_handlers
from plait.worker.signals import ExitWatchdog
from plait.worker.sources import QueueSource, Source, SubscriptionSource, default_dead_letter_name
from plait.worker.tasks import DEFAULT_QUEUE, TaskDecorator, shared_options, task_name, unknown_task

P = ParamSpec("P")
R = TypeVar("R")
F = TypeVar("F", bound=Callable[..., Any])
M = TypeVar("M", bound=Callable[[Attempt], Iterator[Any] | AsyncIterator[Any]])

DRAIN_TIMEOUT_S = 25
"""Default wait for running handlers at shutdown. Kubernetes kills a pod after 30 seconds."""
PROCESSES_MAX = 1_000
_COUNT_MAX = 1 << 62


class Worker:
    """Runs functions on the messages of queues and shared subscriptions.

        app = plait.Worker()

        @app.queue("jobs", concurrency=8)
        def resize(job: Job) -> None: ...

    Start it with `plait worker module:app`, `app.run()` or `await app.serve(client)`.
    """

    def __init__(self) -> None:
        self._registry = Registry()
        self._service: Service | None = None
        self._stopping = False
        self._link = Link()
        self._task_queues: dict[str, dict[str, Any]] = {}
        """By queue, the options that its tasks share."""

    @overload
    def task(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncTask[P, R]: ...

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...

    @overload
    def task(
        self, *, queue: str = DEFAULT_QUEUE, name: str | None = None, **options: Unpack[QueueOptions]
    ) -> TaskDecorator: ...

    def task(  # type: ignore[misc]  # mypy lets the options have a key named `function`
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        queue: str = DEFAULT_QUEUE,
        name: str | None = None,
        **options: Any,
    ) -> Any:
        """Turn the decorated function into a `Task`, which programs enqueue and this worker runs.

        Its jobs go to `queue`, which other tasks may share, under `name`, which defaults to the function's. The
        options are those of `Worker.queue`. `max_attempts`, the backoff, `timeout_s` and `pool` apply to this
        task, and the others to all tasks of the queue. Raises SettingInvalid.
        """
        _check_names(queue)
        policy_of(options, QueueOptions)

        def register(function: Callable[..., Any], depth: int = 1) -> Task[Any, Any]:
            return self._add_task(function, queue, name, options, sys._getframe(depth).f_locals)

        return register if function is None else register(function, depth=2)

    def _add_task(
        self,
        function: Callable[..., Any],
        queue: str,
        name: str | None,
        options: Mapping[str, Any],
        scope: Mapping[str, Any],
    ) -> Task[Any, Any]:
        name = task_name(function, name)
        shared = shared_options(queue, self._task_queues.get(queue, {}), options)
        source = QueueSource(queue, _dead_letter_name(shared, queue), queue_settings(shared))
        # A worker that lacks a task does not know how many attempts it has.
        shared_policy = replace(policy_of(shared, QueueOptions), max_attempts=ATTEMPTS_MAX)
        others = Registration(source, shared_policy, unknown_task, {}, runs_jobs=True)
        registrations = self._registry.registrations
        if queue not in self._task_queues:
            self._registry.add(others)

        async def open_queue(client: Client) -> Queue:
            latest = registrations[others.key].source
            assert isinstance(latest, QueueSource), "a task's source is a queue"
            return await latest.open(client)

        kind = AsyncTask if wraps_async(function) else Task
        task: Task[Any, Any] = kind(function, name, Target(queue, open_queue), self._link, scope)
        policy = policy_of(options, QueueOptions)
        self._registry.add(Registration(source, policy, function, scope, task=task, runs_jobs=True))
        self._task_queues[queue] = shared
        registrations[others.key] = others
        for key, each in registrations.items():  # a later task may add to the queue's settings
            if each.task is not None and each.task.queue == queue:
                own_policy = replace(each.policy, decode_grace_s=others.policy.decode_grace_s)
                registrations[key] = replace(each, source=source, policy=own_policy)
        return task

    def queue(self, name: str, **settings: Unpack[QueueOptions]) -> Callable[[F], F]:
        """Register the decorated function as the handler of a queue, which is created if needed.

        The payload is decoded by the parameter's annotation. A parameter annotated `Leased` gets the message, one
        annotated `Client` the worker's client, and one annotated `Attempt` the attempt. A sync function takes the
        first two from `plait.blocking`. Returning acknowledges the message, and replies if it is a request, unless
        the function nacked or rejected it. An exception causes a retry, except for `Reject` and `Postpone`.

        - `concurrency`: messages handled at once; 1 by default, or in the pool the number of its processes.
        - `max_attempts`: failures after which the message is dead-lettered; 5 by default.
        - `backoff_s`, `backoff_max_s`: the first and the longest retry delay; 1 and 300 by default.
        - `timeout_s`: the time limit of an attempt; none by default.
        - `pool`: "processes" or "threads". By default, a sync function runs in a thread, unless the worker is
          given a number of processes.
        - `decode_grace_s`: how long JSON that does not fit the annotation awaits a newer worker; 600 by default.
        - `dead_letter`: the dead-letter queue; "NAME.dead" if the queue has none.
        - `max_deliver_records_per_s`, `max_deliver_records_per_key_per_s`: rate limits for all workers together,
          which can be below 1; none by default.

        The other options are the queue's settings. Raises SettingInvalid.
        """
        _check_names(name)
        policy = policy_of(settings, QueueOptions)
        source = QueueSource(name, _dead_letter_name(settings, name), queue_settings(settings))
        return self._decorator(source, policy)

    def subscription(
        self,
        topic: str,
        name: str,
        *,
        from_: Position = "beginning",
        filter: Filter | None = None,
        **options: Unpack[SubscriptionOptions],
    ) -> Callable[[F], F]:
        """Register the decorated function as the handler of a topic's shared subscription `name`.

        The topic and the subscription are created if needed. `dead_letter` defaults to "TOPIC.NAME.dead". The
        records of one key are handled one at a time and in order, unless `ordered` is False. See `queue` for the
        handler and its limits, and `Topic.subscribe` for `from_` and `filter`.
        """
        _check_names(topic, name)
        policy = policy_of(options, SubscriptionOptions)
        dead_letter = _dead_letter_name(options, f"{topic}.{name}")
        source = SubscriptionSource(topic, name, dead_letter, from_, filter, queue_settings(options))
        return self._decorator(source, policy)

    def cron(
        self,
        expression: str,
        *,
        timezone: str | tzinfo = "UTC",
        name: str | None = None,
        catch_up: bool = False,
        **options: Unpack[JobOptions],
    ) -> Callable[[F], F]:
        """Run the decorated function at each tick of a cron expression, on one worker at a time.

        Each tick is enqueued once in the queue "cron.NAME", where `name` defaults to the function's. A parameter
        named `tick` gets the tick's time. Of the ticks missed while no worker ran, only the latest runs,
        unless `catch_up` is true. See `queue` for the other options.

        Raises SettingInvalid, or ImportError if the extra `cron` is not installed.
        """
        schedule = Schedule(expression, timezone)
        policy = replace(policy_of(options, JobOptions), concurrency=1, decode_grace_s=0)

        def register(function: F) -> F:
            job_name = name or getattr(function, "__name__", None)
            if not isinstance(job_name, str):
                raise SettingInvalid(f'The periodic job {function!r} needs a name, such as name="nightly".')
            job = QueueSource(f"cron.{job_name}", _dead_letter_name(options, f"cron.{job_name}"), {})
            timer = Timer(job, schedule, catch_up)
            self._registry.add(Registration(job, policy, function, sys._getframe(1).f_locals, is_periodic=True))
            self._registry.add(Registration(timer.source, TIMER_POLICY, timer.enqueue_ticks, {}, is_timer=True))
            return function

        return register

    def relay(self, database: object, *, poll_s: Duration = POLL_S) -> None:
        """Make this worker also send the rows of a database's outbox; see `plait.outbox`.

        `database` is a SQLAlchemy URL or engine, sync or async, or Django's `connection`. The relay looks for new
        rows every `poll_s` seconds. Any number of workers can have one. Raises SettingInvalid.
        """
        self._registry.relays.append(RelayPlan(connector_for(database), check_seconds("poll_s", poll_s)))

    def on_startup(self, function: F) -> F:
        """Call the decorated function once the worker is connected, before it takes messages.

        Like every hook, it runs in a thread if it is sync, and may take the client as its last argument if it is
        async. If it raises, `serve` raises that exception and runs no other hook. Sync startup and shutdown hooks
        also run in each process of the pool. Raises SettingInvalid.
        """
        self._registry.hooks.startup.append(Hook(function))
        self._registry.note_module()
        return function

    def on_shutdown(self, function: F) -> F:
        """Call the decorated function after the handlers have ended, also if the worker fails or is cancelled.

        These hooks run in reverse order, within 10 seconds in total. Their exceptions are logged.
        """
        self._registry.hooks.shutdown.append(Hook(function))
        self._registry.note_module()
        return function

    def on_error(self, function: F) -> F:
        """Call the decorated function with a `HandlerFailure` before a failed message is retried or dead-lettered.

        Its exceptions are logged, and do not affect the message.
        """
        self._registry.hooks.error.append(Hook(function, "failure"))
        self._registry.note_module()
        return function

    def middleware(self, function: M) -> M:
        """Run the decorated generator around each call of a handler. It takes the `Attempt`, and yields once.

        The handler's exception is raised at the `yield`, where it can be replaced but not suppressed. A sync
        generator runs where the handler does: in its task, thread or process. An async one runs on the event
        loop, outside those. Raises SettingInvalid.
        """
        self._registry.middleware.add(function)
        self._registry.note_module()
        return function

    async def serve(
        self,
        client: Client,
        *,
        drain_timeout_s: Duration = DRAIN_TIMEOUT_S,
        processes: int | None = None,
        max_jobs_per_process: int | None = None,
        max_process_memory_bytes: int | None = None,
        http: str | None = None,
    ) -> None:
        """Run the handlers on asyncio or trio until `stop` is called. Outages are logged and waited out.

        - `drain_timeout_s`: how long running handlers may take after `stop`. Then, or if this call is cancelled,
          their messages are requeued without using up an attempt.
        - `processes`: run the sync handlers in a pool of this many processes.
        - `max_jobs_per_process`, `max_process_memory_bytes`: replace a process after an attempt that passes this.
        - `http`: the HOST:PORT for /healthz, /readyz and /metrics.

        Raises SettingInvalid for an unusable handler, InUse if the worker is already running, a startup hook's
        exception, and permanent errors of the broker, such as WrongKind.
        """
        settings = _settings(drain_timeout_s, processes, max_jobs_per_process, max_process_memory_bytes)
        with serving_http(http, self._health):
            await self._serve(client, settings)

    def run(
        self,
        address: str | Sequence[str] | None = None,
        *,
        namespace: str | None = None,
        drain_timeout_s: Duration = DRAIN_TIMEOUT_S,
        processes: int | None = None,
        max_jobs_per_process: int | None = None,
        max_process_memory_bytes: int | None = None,
        http: str | None = None,
        backend: Literal["asyncio", "trio"] = "asyncio",
        **connect_options: Any,
    ) -> None:
        """Connect and `serve` on a new event loop, blocking until the worker stops. Waits for the broker to start.

        Without `address`, PLAIT_SERVER and PLAIT_NAMESPACE apply, as in `connect`. In the main thread, SIGTERM or
        SIGINT calls `stop`, and the process then exits whatever threads remain. A second signal ends it at once.
        Logs to stderr unless logging is already configured. Other arguments, such as `user` and `tls_ca`, go to
        `connect`.
        """
        _check_not_in_pool()
        settings = _settings(drain_timeout_s, processes, max_jobs_per_process, max_process_memory_bytes)
        plan_handlers(self._registry, settings)  # report mistakes even while the broker is down
        log_to_stderr(logging.INFO)

        async def main() -> None:
            async with AsyncExitStack() as stack:
                while not self._stopping:
                    try:
                        client = await stack.enter_async_context(
                            connect(address, namespace=namespace, **{"name": "plait worker", **connect_options})
                        )
                    except Unavailable as error:
                        logger.warning("Cannot connect; retrying: %s", error)
                    else:
                        await self._serve(client, settings)
                        return
                self._stopping = False

        hooks_s = 2 * hooks.SHUTDOWN_S if self._registry.hooks.shutdown else 0  # in the pool, and then here
        watchdog = ExitWatchdog(settings.drain_timeout_s + hooks_s, is_reloaded())
        with watchdog.watching(self.stop), serving_http(http, self._health):
            anyio.run(main, backend=backend)

    def stop(self) -> None:
        """Take no more messages, and end `serve` or `run` after the running handlers. Thread- and signal-safe.

        If the worker is not running, this ends its next run, which may be just about to start.
        """
        self._stopping = True

    async def _serve(self, client: Client, settings: ServiceSettings) -> None:
        if self._service is not None:
            raise InUse("This worker is already running. Raise `concurrency`, or start another process.")
        self._service = Service(client, self._registry, settings, lambda: self._stopping)
        self._link.arguments = client._connect_arguments  # tasks are enqueued where this worker consumes
        self._link.worker_thread = threading.get_ident()
        token = serving_link.set(self._link)
        try:
            await self._service.run()
        finally:
            serving_link.reset(token)
            self._link.arguments = {}
            self._link.worker_thread = None
            self._link.close()
            self._service = None
            self._stopping = False

    def _health(self) -> Health:
        service = self._service
        health = Health([], ["it is not connected to the broker"]) if service is None else service.health()
        return Health(health.not_live, ["it is stopping"]) if self._stopping else health

    def _decorator(self, source: Source, policy: Policy) -> Callable[[F], F]:
        def register(function: F) -> F:
            self._registry.add(Registration(source, policy, function, sys._getframe(1).f_locals))
            return function

        return register


def _settings(
    drain_timeout_s: Duration, processes: int | None, max_jobs: int | None, max_memory_bytes: int | None
) -> ServiceSettings:
    for name, value, highest in (
        ("processes", processes, PROCESSES_MAX),
        ("max_jobs_per_process", max_jobs, _COUNT_MAX),
        ("max_process_memory_bytes", max_memory_bytes, _COUNT_MAX),
    ):
        if value is not None:
            check_count(name, value, highest)
    if max_memory_bytes is not None and sys.platform == "win32":
        raise SettingInvalid("A process's memory cannot be measured on Windows. Use max_jobs_per_process.")
    return ServiceSettings(
        check_seconds("drain_timeout_s", drain_timeout_s), processes, max_jobs, max_memory_bytes
    )


def _check_not_in_pool() -> None:
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is not None and multiprocessing.current_process().name == POOL_PROCESS_NAME:
        raise SettingInvalid(
            "A process of the pool has imported a script that runs the worker. Call `run` under `if __name__ == "
            '"__main__":`.'
        )


def _check_names(*names: object) -> None:
    for name in names:
        if not isinstance(name, str):
            raise SettingInvalid(f'Expected a name, as in @app.queue("jobs"), got {name!r}.')


def _dead_letter_name(options: Mapping[str, Any], source: str) -> str:
    given = plain_settings({"dead_letter": options.get("dead_letter")})["dead_letter"]
    return str(given or default_dead_letter_name(source))
