"""`Worker`: registers handlers, runs them and shuts them down."""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from datetime import tzinfo
from typing import Any, Literal, TypeVar

import anyio

from plait.client.client import Client, Queue, connect
from plait.client.runtime.durations import Duration, seconds
from plait.client.topics.reader import Position
from plait.wire.errors import InUse, PlaitError, SettingInvalid, Unavailable
from plait.wire.filters import Filter
from plait.wire.native.fields import I31_MAX
from plait.worker.cron import TIMER_POLICY, Timer
from plait.worker.handler import Handler
from plait.worker.hooks import Hook, Hooks
from plait.worker.logs import log_to_stderr
from plait.worker.runner import Policy, Runner, logger
from plait.worker.schedule import Schedule
from plait.worker.sources import QueueSource, Source, SubscriptionSource, default_dead_letter_name

F = TypeVar("F", bound=Callable[..., Any])

MAX_ATTEMPTS = 5
BACKOFF_S = 1.0
BACKOFF_MAX_S = 300.0
ATTEMPTS_MAX = 1_000
CONCURRENCY_MAX = 10_000
DRAIN_TIMEOUT_S = 25
"""Default wait for running handlers at shutdown. Kubernetes kills a pod after 30 seconds."""
STOP_POLL_S = 0.05
"""How often a worker checks for `stop`, which a signal handler or another thread may call."""


@dataclass(frozen=True, slots=True)
class _Registration:
    source: Source
    policy: Policy
    function: Callable[..., Any]
    scope: Mapping[str, Any]


class Worker:
    """Runs functions on the messages of queues and shared subscriptions.

        app = plait.Worker()

        @app.queue("jobs", concurrency=8)
        def resize(job: Job) -> None: ...

    Start it with `plait worker module:app`, `app.run()` or `await app.serve(client)`.
    """

    def __init__(self) -> None:
        self._registrations: list[_Registration] = []
        self._hooks = Hooks()
        self._serving = False
        self._stopping = False

    def queue(
        self,
        name: str,
        *,
        concurrency: int = 1,
        max_attempts: int = MAX_ATTEMPTS,
        backoff_s: Duration = BACKOFF_S,
        backoff_max_s: Duration = BACKOFF_MAX_S,
        dead_letter: str | Queue | None = None,
        **settings: Any,
    ) -> Callable[[F], F]:
        """Register the decorated function as the handler of a queue, which is created with `settings` if needed.

        The payload is decoded by the parameter's annotation. A parameter annotated `Leased` gets the message
        (`plait.blocking.Leased` in a sync function), and one annotated `Client` gets the worker's client.
        Returning acknowledges the message, and replies if it is a request, unless the function nacked or rejected
        it. An exception causes a retry, except for `Reject`.

        - `concurrency`: messages handled at once. Sync functions run in threads.
        - `max_attempts`: failures after which the message is dead-lettered.
        - `backoff_s`, `backoff_max_s`: the first and the longest retry delay. The delay doubles, with jitter.
        - `dead_letter`: the dead-letter queue to use if the queue has none. Defaults to "NAME.dead".

        Raises SettingInvalid.
        """
        _check_names(name)
        source = QueueSource(name, _dead_letter_name(dead_letter, name), settings)
        return self._decorator(source, _policy(concurrency, max_attempts, backoff_s, backoff_max_s))

    def subscription(
        self,
        topic: str,
        name: str,
        *,
        concurrency: int = 1,
        max_attempts: int = MAX_ATTEMPTS,
        backoff_s: Duration = BACKOFF_S,
        backoff_max_s: Duration = BACKOFF_MAX_S,
        dead_letter: str | Queue | None = None,
        from_: Position = "beginning",
        filter: Filter | None = None,
    ) -> Callable[[F], F]:
        """Register the decorated function as the handler of a topic's shared subscription `name`.

        The topic and the subscription are created if needed. `dead_letter` defaults to "TOPIC.NAME.dead". See
        `queue` for the handler and its limits, and `Topic.subscribe` for `from_` and `filter`.
        """
        _check_names(topic, name)
        source = SubscriptionSource(topic, name, _dead_letter_name(dead_letter, f"{topic}.{name}"), from_, filter)
        return self._decorator(source, _policy(concurrency, max_attempts, backoff_s, backoff_max_s))

    def cron(
        self,
        expression: str,
        *,
        timezone: str | tzinfo = "UTC",
        name: str | None = None,
        catch_up: bool = False,
        max_attempts: int = MAX_ATTEMPTS,
        backoff_s: Duration = BACKOFF_S,
        backoff_max_s: Duration = BACKOFF_MAX_S,
        dead_letter: str | Queue | None = None,
    ) -> Callable[[F], F]:
        """Run the decorated function at each tick of a cron expression, on one worker at a time.

        Each tick is enqueued once in the queue "cron.NAME", where `name` defaults to the function's. A parameter
        annotated `datetime` gets the tick's time. Of the ticks missed while no worker ran, only the latest runs,
        unless `catch_up` is true. See `queue` for the other options.

        Raises SettingInvalid, or ImportError if the extra `cron` is not installed.
        """
        schedule = Schedule(expression, timezone)
        policy = _policy(1, max_attempts, backoff_s, backoff_max_s)

        def register(function: F) -> F:
            job_name = name or getattr(function, "__name__", None)
            if not isinstance(job_name, str):
                raise SettingInvalid(f'The periodic job {function!r} needs a name, such as name="nightly".')
            job = QueueSource(f"cron.{job_name}", _dead_letter_name(dead_letter, f"cron.{job_name}"), {})
            timer = Timer(job, schedule, catch_up)
            self._decorator(job, policy, depth=2)(function)
            self._decorator(timer.source, TIMER_POLICY)(timer.enqueue_ticks)
            return function

        return register

    def on_startup(self, function: F) -> F:
        """Call the decorated function once the worker is connected, before it takes messages.

        Like every hook, it runs in a thread if it is sync, and may take the client as its last argument if it is
        async. If it raises, `serve` raises that exception and runs no other hook. Raises SettingInvalid.
        """
        self._hooks.startup.append(Hook(function))
        return function

    def on_shutdown(self, function: F) -> F:
        """Call the decorated function after the handlers have ended, also if the worker fails or is cancelled.

        These hooks run in reverse order, within 10 seconds in total. Their exceptions are logged.
        """
        self._hooks.shutdown.append(Hook(function))
        return function

    def on_error(self, function: F) -> F:
        """Call the decorated function with a `HandlerFailure` before a failed message is retried or dead-lettered.

        Its exceptions are logged, and do not affect the message.
        """
        self._hooks.error.append(Hook(function, "failure"))
        return function

    async def serve(self, client: Client, *, drain_timeout_s: Duration = DRAIN_TIMEOUT_S) -> None:
        """Run the handlers on asyncio or trio until `stop` is called. Outages are logged and waited out.

        After `stop`, running handlers have `drain_timeout_s` seconds to finish. Then, or if this call is
        cancelled, their messages are requeued without using up an attempt.

        Raises SettingInvalid for an unusable handler, InUse if the worker is already running, a startup hook's
        exception, and permanent errors of the broker, such as WrongKind.
        """
        timeout_s = _check_seconds("drain_timeout_s", drain_timeout_s)
        runners = [
            Runner(client, each.source, handler, each.policy, self._hooks.error)
            for each, handler in self._handlers()
        ]
        if self._serving:
            raise InUse("This worker is already running. Raise `concurrency`, or start another process.")
        failures: list[BaseException] = []

        async def run(runner: Runner) -> None:
            try:
                await runner.run()
            except PlaitError as error:
                failures.append(error)
                self.stop()

        async def drain_on_stop() -> None:
            await self._wait_for_stop()
            logger.info("Stopping; waiting for %d running handlers", sum(each.running for each in runners))
            for runner in runners:
                runner.stop()
            draining.deadline = anyio.current_time() + timeout_s

        self._serving, has_started = True, False
        draining = anyio.CancelScope()
        try:
            async with anyio.create_task_group() as watcher:
                watcher.start_soon(drain_on_stop)
                try:
                    with draining:
                        async with self._hooks.lifespan(client), anyio.create_task_group() as tasks:
                            has_started = True
                            for runner in runners:
                                tasks.start_soon(run, runner)
                except (Exception, SystemExit) as error:  # raised below, without an exception group around it
                    failures.append(error)
                watcher.cancel_scope.cancel()
            if draining.cancelled_caught and has_started:
                logger.warning("Handlers were still running after %g s; their messages were requeued", timeout_s)
            elif draining.cancelled_caught:
                logger.warning("A startup hook was abandoned after %g s", timeout_s)
        finally:
            self._serving = self._stopping = False
        if failures:
            raise failures[0]

    def run(
        self,
        address: str | Sequence[str] | None = None,
        *,
        namespace: str | None = None,
        drain_timeout_s: Duration = DRAIN_TIMEOUT_S,
        backend: Literal["asyncio", "trio"] = "asyncio",
        **connect_options: Any,
    ) -> None:
        """Connect and `serve` on a new event loop, blocking until the worker stops. Waits for the broker to start.

        Without `address`, PLAIT_SERVER and PLAIT_NAMESPACE apply, as in `connect`. In the main thread, SIGTERM or
        SIGINT calls `stop`, and a second signal ends the process at once. Logs to stderr unless logging is already
        configured. Other arguments, such as `user` and `tls_ca`, go to `connect`.
        """
        self._handlers()  # report mistakes even while the broker is down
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
                        await self.serve(client, drain_timeout_s=drain_timeout_s)
                        return
                self._stopping = False

        with self._stop_on_signals():
            anyio.run(main, backend=backend)

    def stop(self) -> None:
        """Take no more messages, and end `serve` or `run` after the running handlers. Thread- and signal-safe."""
        self._stopping = True

    async def _wait_for_stop(self) -> None:
        while not self._stopping:  # noqa: ASYNC110 - events are not safe in signal handlers or other threads
            await anyio.sleep(STOP_POLL_S)

    def _decorator(self, source: Source, policy: Policy, depth: int = 1) -> Callable[[F], F]:
        def register(function: F) -> F:
            if any(str(each.source) == str(source) for each in self._registrations):
                raise SettingInvalid(
                    f"This worker already has a handler for {source}, and each message goes to only one. "
                    "To give every handler a copy, use a topic with one subscription for each."
                )
            # String annotations are resolved at startup, and may name types that are local to the caller.
            self._registrations.append(_Registration(source, policy, function, sys._getframe(depth).f_locals))
            return function

        return register

    def _handlers(self) -> list[tuple[_Registration, Handler]]:
        if not self._registrations:
            raise SettingInvalid(
                "The worker has no handlers. Add one with @app.queue(...) or @app.subscription(...)."
            )
        return [(each, Handler(each.function, each.scope)) for each in self._registrations]

    @contextmanager
    def _stop_on_signals(self) -> Iterator[None]:
        """Use plain signal handlers, which run even if an async handler blocks the event loop."""
        signalled = False

        def on_signal(number: int, _: object) -> None:
            nonlocal signalled
            if signalled:
                os._exit(128 + number)
            signalled = True
            self.stop()

        numbers = (signal.SIGTERM, signal.SIGINT) if threading.current_thread() is threading.main_thread() else ()
        previous = {number: signal.signal(number, on_signal) for number in numbers}
        try:
            yield
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)


def _policy(concurrency: int, max_attempts: int, backoff_s: Duration, backoff_max_s: Duration) -> Policy:
    for name, value, high in (
        ("concurrency", concurrency, CONCURRENCY_MAX),
        ("max_attempts", max_attempts, ATTEMPTS_MAX),
    ):
        if type(value) is not int or not 1 <= value <= high:
            raise SettingInvalid(f"{name} must be an integer from 1 to {high:,}, got {value!r}.")
    delays_s = _check_seconds("backoff_s", backoff_s), _check_seconds("backoff_max_s", backoff_max_s)
    return Policy(concurrency, max_attempts, *delays_s)


def _check_seconds(name: str, duration: Duration) -> float:
    value = seconds(duration)
    if not isinstance(value, int | float) or not 0 <= value <= I31_MAX // 1000:
        raise SettingInvalid(
            f"{name} must be a number of seconds from 0 to {I31_MAX // 1000:,}, got {duration!r}."
        )
    return value


def _check_names(*names: object) -> None:
    for name in names:
        if not isinstance(name, str):
            raise SettingInvalid(f'Expected a name, as in @app.queue("jobs"), got {name!r}.')


def _dead_letter_name(given: str | Queue | None, source: str) -> str:
    return given.name if isinstance(given, Queue) else given or default_dead_letter_name(source)
