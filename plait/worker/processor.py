"""Makes one attempt at a message, and measures it."""

from __future__ import annotations

import time
from functools import cache, partial
from typing import Any

from plait.client.messages.leases import Settlement
from plait.wire.errors import PlaitError
from plait.worker.acks import Acks
from plait.worker.attempt import Attempt, TimeLimitExceeded, make_current
from plait.worker.executors import Executor, Job
from plait.worker.failures import cause_of, free_variables, is_interruption
from plait.worker.logs import logger
from plait.worker.metrics import HandlerMetrics, Outcome, has_prometheus
from plait.worker.middleware import Middleware
from plait.worker.outcomes import Outcomes
from plait.worker.progress import ProgressThrottle
from plait.worker.registry import Plan
from plait.worker.run import Run, Surroundings
from plait.worker.slots import Slots
from plait.worker.stopper import Stopper
from plait.worker.tasks import unknown_task


class Processor:
    def __init__(
        self, around: Surroundings, plan: Plan, slots: Slots, middleware: Middleware, executor: Executor
    ) -> None:
        registration = plan.registration
        self.name = plan.handler.name
        self.source = registration.source
        self.outcomes = Outcomes(around, registration, slots.count)
        self._slots = slots
        self._around = around
        self._task_name = registration.task_name
        self._timeout_s = registration.policy.timeout_s
        self._environment = around.client._connection.environment
        self._source_name = str(self.source)
        self._runs_on_loop = plan.handler.wraps_async and not plan.is_pooled
        self._middleware = middleware
        self._executor = executor
        self._acks = Acks(self._confirm, partial(self._count, outcome="interrupted"))
        self._metrics_of = cache(partial(HandlerMetrics, source=self._source_name)) if has_prometheus() else None
        if self._metrics_of is not None and self._task_name is None and registration.function is not unknown_task:
            self._metrics_of(self.name)  # so that its series start at 0

    async def process(self, run: Run) -> None:
        """Raises PlaitError if the message cannot be settled."""
        run.is_attempted = True
        run.name = (self._task_name and self._task_name(run.message)) or self.name
        outcome: Outcome = "interrupted"
        try:
            if run.message.is_cancelled:
                outcome = await self.outcomes.on_cancelled(run)
            else:
                outcome = await (self.outcomes.on_exhausted(run) if run.is_exhausted else self._attempt(run))
        finally:
            if run.ack is None:
                self._count(run, outcome)
        if run.ack is not None and run.crashes:  # if it runs alone, it must not be blamed for the next job's crash
            await self._confirm(run, run.ack)
        elif run.ack is not None:
            self._acks.confirm_later(run, run.ack)

    async def _confirm(self, run: Run, ack: Settlement) -> None:
        outcome: Outcome = "interrupted"
        try:
            await ack.confirmed(run.message.offset)
            outcome = "done"
        except PlaitError as error:
            self.outcomes.warn_unsettled(run.message, error)
        finally:
            self._count(run, outcome)

    def _count(self, run: Run, outcome: Outcome) -> None:
        if self._metrics_of is not None:
            self._metrics_of(run.name).count(outcome, run.waited_s)

    async def _attempt(self, run: Run) -> Outcome:
        attempt = Attempt(run.name, self._source_name, run.message.read_only(), run.number)
        attempt._on_progress = partial(self._report_progress, run)
        make_current(attempt)
        stopper = Stopper(attempt, run)
        try:
            result = await self._call(run, attempt, stopper)
        except BaseException as error:  # a handler's failure must not stop the worker
            if is_interruption(error, self._runs_on_loop):
                attempt._stop("shutdown")
                raise
            try:
                if attempt.stop_reason is None:
                    return await self.outcomes.on_exception(run, cause_of(error))
            finally:
                free_variables(error)
        if attempt.stop_reason is not None:
            return await self._on_stopped(run, attempt, stopper)
        self._slots.on_returned(run)
        return await self.outcomes.on_return(run, result)

    async def _call(self, run: Run, attempt: Attempt, stopper: Stopper) -> Any:
        begin = partial(self._begin, run)
        job = Job(
            attempt, run.message, self._around.client, self._around.portal, begin, stopper.off_the_clock, run.calls
        )
        execute = partial(self._middleware.around_execution, attempt, partial(self._executor, job))
        stop_watching = run.consumer.watch_lease(
            run.message, partial(stopper.stop, "lease lost"), partial(stopper.stop, "cancelled")
        )
        try:
            return await stopper.run(execute, run.tasks, self._timeout_s)
        finally:
            stop_watching()
            if self._metrics_of is not None and run.is_running:
                metrics = self._metrics_of(run.name)
                metrics.running.dec()
                metrics.duration.observe(time.monotonic() - run.began_s)

    def _report_progress(self, run: Run, report: str) -> None:
        """Runs in the handler's thread."""
        timers = self._around.client._connection.timers
        if run.progress is None:
            run.progress = ProgressThrottle(
                run.message.send_progress,
                lambda delay_s, call: timers.call_threadsafe(partial(timers.call_later, delay_s, call)),
            )
        run.progress.offer(report)

    def _begin(self, run: Run) -> None:
        run.began_s = time.monotonic()
        run.is_running = True
        if self._metrics_of is None:
            return
        self._metrics_of(run.name).running.inc()
        if run.number == 1:
            message = run.message
            delivery = message.delivery
            due_ms = max(delivery.deliver_at_ms, message.timestamp_ms + (delivery.delay_ms or 0))
            run.waited_s = max(0, self._environment.wall_ms() - due_ms) / 1000

    async def _on_stopped(self, run: Run, attempt: Attempt, stopper: Stopper) -> Outcome:
        if not await stopper.has_ended():
            stacks = "".join(call.stack() for call in run.calls)
            logger.error(
                "%s cannot be stopped on %s (%s), and keeps its slot. To have it killed, run it in a process.\n%s",
                *(run.name, self.outcomes.describe(run.message), attempt.stop_reason, stacks),
            )
        if attempt.stop_reason == "cancelled":
            return await self.outcomes.on_cancelled(run)
        if attempt.stop_reason != "time limit":
            return await self.outcomes.on_lost_lease(run)
        in_thread = next((call.error for call in run.calls if call.is_in_thread), None)
        ending = stopper.cancellation if self._runs_on_loop else in_thread
        error = TimeLimitExceeded(f"it ran for over {self._timeout_s:g} s")
        error.__traceback__ = ending.__traceback__ if ending else None
        try:
            return await self.outcomes.on_failure(run, error)
        finally:
            free_variables(error)
