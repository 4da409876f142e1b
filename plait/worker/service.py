"""One run of a worker: its hooks, its pool and a runner for each handler, until the drain has ended."""

from __future__ import annotations

import logging
import os
import pickle
import time
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

import anyio

from plait.client.client import Client
from plait.outbox.relay import Relay
from plait.wire.errors import PlaitError, SettingInvalid
from plait.worker.executors import Executor, run_here
from plait.worker.health import Health
from plait.worker.isolation import Isolation
from plait.worker.logs import logger
from plait.worker.loop_portal import LoopPortal
from plait.worker.middleware import Middleware
from plait.worker.processor import Processor
from plait.worker.registry import Plan, Registry
from plait.worker.run import Surroundings
from plait.worker.runner import Runner
from plait.worker.slots import Slots
from plait.worker.threads import Threads

if TYPE_CHECKING:
    from plait.worker.pool import Pool

STOP_POLL_S = 0.05
"""How often a worker checks for `stop`, which a signal handler or another thread may call."""
BLOCKED_S = 30
"""A worker whose event loop has not run for this long is not live."""


@dataclass(frozen=True, slots=True)
class ServiceSettings:
    drain_timeout_s: float
    processes: int | None
    max_jobs_per_process: int | None
    max_process_memory_bytes: int | None
    has_pool: bool = True
    """False runs all handlers in this process, as a test needs."""


def plan_handlers(registry: Registry, settings: ServiceSettings) -> list[Plan]:
    """Raises SettingInvalid."""
    if not registry.registrations and not registry.relays:
        raise SettingInvalid("The worker has no handlers. Add one with @app.task or @app.queue(...).")
    plans = []
    for registration in registry.registrations.values():
        handler = registration.handler()
        pool = registration.policy.pool
        is_pooled = pool == "processes" or (pool is None and bool(settings.processes) and not handler.wraps_async)
        is_pooled = is_pooled and settings.has_pool
        if is_pooled and handler.takes_async_objects:
            raise SettingInvalid(
                f"Handler {handler.name} runs in the pool, where it cannot use plait.Client or plait.Leased. Make "
                "it a sync function, and annotate them with the classes of plait.blocking."
            )
        plans.append(Plan(registration, handler, is_pooled))
    has_pool_settings = settings.processes or settings.max_jobs_per_process or settings.max_process_memory_bytes
    if has_pool_settings and not any(plan.is_pooled for plan in plans):
        raise SettingInvalid(
            'No handler would run in a process. Set the number of processes, or give a handler pool="processes", '
            "which an async one needs."
        )
    return plans


class Service:
    def __init__(
        self, client: Client, registry: Registry, settings: ServiceSettings, is_stopping: Callable[[], bool]
    ) -> None:
        """Raises SettingInvalid."""
        self._client = client
        self._registry = registry
        self._settings = settings
        self._is_stopping = is_stopping
        self._threads = Threads("plait", client._connection)
        plans = plan_handlers(registry, settings)
        self._pool = self._create_pool([plan for plan in plans if plan.is_pooled])
        self._isolation = Isolation()
        around = Surroundings(client, LoopPortal(client), self._threads, registry.hooks.error)
        by_source: dict[str, list[Plan]] = {}
        for plan in plans:
            by_source.setdefault(str(plan.registration.source), []).append(plan)
        self._runners = [self._create_runner(around, of_source) for of_source in by_source.values()]
        self._relays = [Relay(*plan, client) for plan in registry.relays]
        self._awake_s = time.monotonic()
        self._has_started = False
        self._running_at_timeout = 0
        self._is_draining = anyio.Event()
        self._failures: list[BaseException] = []

    async def run(self) -> None:
        """Return after a stop. Raises a startup hook's exception, and permanent errors of the broker."""
        draining = anyio.CancelScope()
        async with anyio.create_task_group() as watcher:
            watcher.start_soon(self._drain_on_stop, draining)
            try:
                with closing(self._threads), draining:
                    await self._run_handlers()
            except (Exception, SystemExit) as error:  # raised below, without an exception group around it
                self._failures.append(error)
            except BaseExceptionGroup as group:
                if not group.subgroup(KeyboardInterrupt):
                    raise
                self._failures.append(KeyboardInterrupt())
            watcher.cancel_scope.cancel()
        if draining.cancelled_caught:
            self._warn_of_drain_timeout()
        if self._failures:
            raise self._failures[0]

    def _warn_of_drain_timeout(self) -> None:
        timeout_s = self._settings.drain_timeout_s
        if not self._has_started:
            logger.warning("A startup hook was abandoned after %g s", timeout_s)
        elif self._running_at_timeout:
            logger.warning("Handlers were still running after %g s; their messages were requeued", timeout_s)
        else:
            logger.warning(
                "Gave up waiting for the broker or a shutdown hook after %g s; no handler was running, but "
                "messages whose acks were not stored will run again",
                timeout_s,
            )

    def health(self) -> Health:
        """Safe in any thread."""
        now_s = time.monotonic()
        health = Health([], [])
        if now_s - self._awake_s > BLOCKED_S:
            health.not_live.append(f"a handler has blocked the event loop for {now_s - self._awake_s:.0f} s")
        if self._pool is not None and self._pool.start_failure:
            health.not_live.append(f"a process of the pool cannot start: {self._pool.start_failure}")
        for runner in self._runners:
            name = runner.name
            for since_s in list(runner.slots.stuck_since_s.values()):
                health.not_live.append(f"an attempt of {name} has been stuck for {now_s - since_s:.0f} s")
            consumer = runner.slots.consumer
            if consumer is None or consumer._attachment is None or not consumer._attachment.confirmed:
                health.not_ready.append(f"{name} is not consuming {runner.processor.source}")
        for relay in self._relays:
            if relay.problem:
                health.not_ready.append(f"{relay.name} is not working: {relay.problem}")
        return health

    def _create_pool(self, plans: list[Plan]) -> Pool | None:
        if not plans:
            return None
        from plait.worker.pool import Pool  # multiprocessing takes time to import
        from plait.worker.pool_messages import Setup

        settings = self._settings
        setup = Setup(
            self._registry.loader(),
            tuple(plan.registration.key for plan in plans),
            self._connect_arguments(is_needed=any(plan.handler.takes_blocking_client for plan in plans)),
            logging.getLogger().level,
            settings.max_process_memory_bytes,
        )
        return Pool(settings.processes or _usable_cores(), settings.max_jobs_per_process, setup, self._threads)

    def _connect_arguments(self, *, is_needed: bool) -> Mapping[str, Any] | None:
        arguments = self._client._connect_arguments
        try:
            pickle.dumps(arguments)
        except (pickle.PicklingError, TypeError, AttributeError) as error:
            if not is_needed:
                return None
            raise SettingInvalid(
                f"A handler in the pool takes a client, but `connect`'s arguments cannot be pickled: {error}. "
                "Pass files for TLS, and a module-level function for a token."
            ) from None
        return arguments

    def _create_runner(self, around: Surroundings, plans: list[Plan]) -> Runner:
        """`plans` has the source's own handler, and then those of its tasks."""
        own, *tasks = plans
        uses_pool = any(plan.is_pooled for plan in plans)
        default = self._pool.size if uses_pool and self._pool is not None else 1
        slots = Slots(own.registration.policy.concurrency or default)
        self._isolation.slots.append(slots)
        by_task = {plan.handler.name: self._create_processor(around, plan, slots) for plan in tasks}
        return Runner(self._create_processor(around, own, slots), by_task, slots, self._isolation)

    def _create_processor(self, around: Surroundings, plan: Plan, slots: Slots) -> Processor:
        registration = plan.registration
        middleware = Middleware() if registration.is_timer else self._registry.middleware
        executor: Executor = partial(run_here, plan.handler, middleware, self._threads)
        if plan.is_pooled and self._pool is not None:
            executor = partial(self._pool.run, registration.key)
        return Processor(around, plan, slots, middleware, executor)

    async def _run_handlers(self) -> None:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._registry.hooks.lifespan(self._client))
            if self._pool is not None:
                await stack.enter_async_context(self._pool.running())
            self._has_started = True
            async with anyio.create_task_group() as relays:
                for relay in self._relays:
                    relays.start_soon(relay.run)
                async with anyio.create_task_group() as tasks:
                    for runner in self._runners:
                        tasks.start_soon(self._run_runner, runner)
                await self._is_draining.wait()
                relays.cancel_scope.cancel()

    async def _run_runner(self, runner: Runner) -> None:
        try:
            await runner.run()
        except PlaitError as error:
            self._failures.append(error)

    async def _drain_on_stop(self, draining: anyio.CancelScope) -> None:
        while not self._is_stopping() and not self._failures:  # events are not safe in signal handlers
            await self._tick()
        logger.info("Stopping; waiting for %d running handlers", self._running())
        self._is_draining.set()
        for runner in self._runners:
            runner.stop()
        if self._pool is not None:
            self._pool.stop()
        with anyio.move_on_after(self._settings.drain_timeout_s):
            while True:
                await self._tick()
        self._running_at_timeout = self._running()
        draining.cancel()
        while True:
            await self._tick()

    def _running(self) -> int:
        return sum(runner.slots.running for runner in self._runners)

    async def _tick(self) -> None:
        await anyio.sleep(STOP_POLL_S)
        self._awake_s = time.monotonic()


def _usable_cores() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
