"""Settles a message by the outcome of its attempt.

Rules:
- A message is acknowledged only if its handler has returned, and was not stopped.
- It uses an attempt only for its own failure, which includes its time limit, the death of its process in the
  pool, and a crash of the worker while it ran alone.
- Error hooks hear only of the retries and dead letters that the worker itself brings about.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from typing import Any

import anyio

from plait.client.messages.types import Leased
from plait.client.queues.replies import error_reply
from plait.wire.errors import BadRequest, LeaseLost, PlaitError, RecordTooLarge
from plait.wire.headers.dead_letters import shorten_error
from plait.wire.jobs import NOT_STARTED_MS
from plait.worker import job_records
from plait.worker.attempt import NotStarted, NotUnderstood, Postpone, Reject, Stopped
from plait.worker.decode_grace import DecodeGrace
from plait.worker.failures import application_traceback, summary
from plait.worker.hooks import HandlerFailure
from plait.worker.logs import logger
from plait.worker.messages import HandlerMessage, Refusal, reply_of
from plait.worker.metrics import Outcome
from plait.worker.pacing import Pacing
from plait.worker.registry import Registration
from plait.worker.run import Run, Surroundings
from plait.worker.sources import QueueSource

LIMIT_AGE_MAX_S = 1.0
_UNSEEN_FAILURES = (
    "It may have crashed the worker, outlasted its lease, or been requeued by a nack or an aborted transaction."
)


class Outcomes:
    """Of one handler. The async methods raise PlaitError if the message cannot be settled."""

    def __init__(self, around: Surroundings, registration: Registration, concurrency: int) -> None:
        source = registration.source
        policy = registration.policy
        self._runs_jobs = registration.runs_jobs
        self.client = around.client
        self.source = source
        self.max_attempts = policy.max_attempts
        self.backoff_s = policy.backoff_s
        self._around = around
        self._policy = policy
        self._environment = around.client._connection.environment
        self._limit_read_s = -math.inf
        self._pacing = Pacing(concurrency)
        self._decode_grace = DecodeGrace(policy.decode_grace_s)

    def limit_attempts(self, max_deliveries: int | None) -> None:
        wanted = self._policy.max_attempts
        limit = min(wanted, max_deliveries or wanted)
        if limit < wanted and limit != self.max_attempts:
            logger.warning(
                "max_attempts is %d, but %s has max_deliveries=%d. The lower limit applies.",
                *(wanted, self.source, limit),
            )
        self.max_attempts = limit

    def time_left_s(self, message: HandlerMessage) -> float:
        """Return how much longer a requester waits, by the local clock. Infinite if this is not a request."""
        ttl_ms = message.delivery.ttl_ms if message.is_request and isinstance(self.source, QueueSource) else None
        return (message.timestamp_ms + ttl_ms - self._environment.wall_ms()) / 1000 if ttl_ms else math.inf

    def describe(self, message: Leased) -> str:
        return f"message {message.partition}:{message.offset} of {self.source}"

    def warn_unsettled(self, message: Leased, error: PlaitError) -> None:
        if isinstance(error, LeaseLost):
            logger.warning("The lease of %s was lost, so it may be handled again", self.describe(message))
        else:
            logger.warning("Cannot settle %s, so it may be handled again: %s", self.describe(message), error)

    async def is_exhausted(self, run: Run) -> bool:
        if run.number > self.max_attempts:
            await self._read_limit()
        return run.number > self.max_attempts

    async def on_exhausted(self, run: Run) -> Outcome:
        text = f"No attempts left after {run.number}. {_UNSEEN_FAILURES}"
        logger.error("Dead-lettering %s: %s", self.describe(run.message), text)
        error = Reject(text)
        await self._report(run, error, will_retry=False)
        return await self._give_up(run, error, text)

    async def on_return(self, run: Run, result: Any) -> Outcome:
        message = run.message
        if message.refusal is not None:
            return await self._on_refusal(run, message.refusal)
        if message.was_aborted and message.is_unsettled:
            await message.nack(self._retry_delay_s(run))
            return "retried"
        message.is_left_to_transaction = True
        return await self._on_success(run, result)

    async def _on_success(self, run: Run, result: Any) -> Outcome:
        record = b""
        if self._is_job(run):
            try:
                record = job_records.success(result, *self._record_fields(run))
            except ValueError as error:
                return await self.on_failure(run, Reject(f"cannot store the result: {error}"))
        if run.message.is_request:
            try:
                await self.client._replies.reply(run.message, reply_of(result))
            except (TypeError, ValueError, RecordTooLarge) as error:
                return await self.on_failure(run, Reject(f"cannot send the result as a reply: {error}"))
        run.ack = run.message.start_ack(record)
        return "done"

    def _is_job(self, run: Run) -> bool:
        return self._runs_jobs and bool(run.message.task)

    def _record_fields(self, run: Run) -> tuple[int, int]:
        """Return when the attempt began, in Unix milliseconds, and the most that its record may have."""
        started_ms = self._environment.wall_ms() - round((time.monotonic() - run.began_s) * 1000)
        return NOT_STARTED_MS if run.is_exhausted else started_ms, run.message.lease.tracker.record_bytes_max()

    def _failure_record(self, run: Run, error: BaseException) -> bytes:
        return job_records.failure(error, *self._record_fields(run)) if self._is_job(run) else b""

    async def on_cancelled(self, run: Run) -> Outcome:
        """The broker discards a cancelled message that is given back."""
        if outcome := await self._settled_otherwise(run, Stopped("cancelled")):
            return outcome
        logger.info("%s was cancelled on %s", run.name, self.describe(run.message))
        await run.message.settle("return", outcome=b"")
        await self.client._replies.reply(run.message, error_reply("the request was cancelled"))
        return "cancelled"

    async def _on_refusal(self, run: Run, refusal: Refusal) -> Outcome:
        """Complete the handler's own nack or reject, which it may not have awaited."""
        try:
            await refusal.settle()
        except (TypeError, BadRequest) as error:  # invalid arguments
            return await self.on_failure(run, error)
        if refusal.error is None:
            return "retried"
        await self.client._replies.reply(run.message, error_reply(shorten_error(refusal.error)))
        return "dead"

    async def on_lost_lease(self, run: Run) -> Outcome:
        await self._end_transaction(run.message)
        logger.warning("The lease of %s was lost, so %s was stopped", self.describe(run.message), run.name)
        return "interrupted"

    async def on_exception(self, run: Run, error: BaseException) -> Outcome:
        message = run.message
        if isinstance(error, NotStarted):
            await run.consumer.postpone(message, error.delay_s)
            return "interrupted"
        delay_s = error.delay_s if isinstance(error, Postpone) else None
        if isinstance(error, NotUnderstood) and not message.is_request:  # a requester gets the error at once
            position = message.partition, message.offset
            is_new = not self._decode_grace.has_seen(position)
            delay_s = self._decode_grace.delay_s(position, anyio.current_time())
            if is_new and delay_s is not None:
                logger.warning("Leaving %s to a newer worker for now: %s", self.describe(message), error)
        if delay_s is None:
            return await self.on_failure(run, error)
        if delay_s >= self.time_left_s(message):
            return await self.on_failure(run, Reject(f"postponed by {delay_s:g} s, beyond the request's timeout"))
        return await self._settled_otherwise(run, error) or await self._postpone(run, delay_s)

    async def _postpone(self, run: Run, delay_s: float) -> Outcome:
        sent_s = time.monotonic()
        if not run.message.is_request:
            delay_s = self._pacing.delay_s(delay_s, sent_s)
        await run.consumer.postpone(run.message, delay_s)
        round_trip_s = time.monotonic() - sent_s  # the next delivery takes about as long again
        self._pacing.charge(run.began_s, sent_s - run.began_s + 2 * round_trip_s)
        return "postponed"

    async def _settled_otherwise(self, run: Run, error: BaseException) -> Outcome | None:
        """Return the outcome of a failed attempt whose message the worker can no longer retry or dead-letter."""
        message = run.message
        in_transaction = await self._end_transaction(message)
        outcome: Outcome
        if in_transaction == "unknown" or (in_transaction != "committed" and not message.has_lease):
            outcome, fate = "interrupted", "it may be handled again"
        elif message.is_unsettled:
            return None
        elif message.refusal is not None:
            outcome, fate = await self._on_refusal(run, message.refusal), "its own nack or reject stands"
        elif in_transaction == "aborted":
            outcome, fate = "retried", "its aborted transaction has requeued it"
        else:
            outcome, fate = "done", "it was already acknowledged"
            await self.client._replies.reply(message, error_reply(summary(error)))
        exc_info = (type(error), error, application_traceback(error))
        logger.error("%s failed on %s; %s", run.name, self.describe(message), fate, exc_info=exc_info)
        return outcome

    async def _end_transaction(self, message: HandlerMessage) -> str | None:
        """Abort the transaction that was to acknowledge the message, if it is open. Return its outcome."""
        message.has_attempt_ended = True
        return None if message.transaction is None else await message.transaction._conclude()

    async def on_failure(self, run: Run, error: BaseException) -> Outcome:
        if outcome := await self._settled_otherwise(run, error):
            return outcome
        message = run.message
        delay_s = self._retry_delay_s(run)
        await self._read_limit()
        failed = f"{run.name} failed on {self.describe(message)}, attempt {run.number} of {self.max_attempts}"
        exc_info = (type(error), error, application_traceback(error))
        if isinstance(error, Reject) or run.number >= self.max_attempts or delay_s >= self.time_left_s(message):
            logger.error("%s; dead-lettering it", failed, exc_info=exc_info)
            await self._report(run, error, will_retry=False)
            return await self._give_up(run, error, summary(error))
        logger.warning("%s; retrying in %.3g s", failed, delay_s, exc_info=exc_info)
        await self._report(run, error, will_retry=True)
        await message.settle("return", self._failure_record(run, error), delay_s)
        return "retried"

    async def _report(self, run: Run, error: BaseException, *, will_retry: bool) -> None:
        failure = HandlerFailure(error, run.message.read_only(), str(self.source), run.number, will_retry)
        for hook in self._around.error_hooks:
            await hook.call_or_log(self.client, self._around.threads, failure)

    async def _give_up(self, run: Run, error: BaseException, text: str) -> Outcome:
        record = self._failure_record(run, error)
        await self.source.declare(self.client)  # it may have lost its dead-letter queue
        await run.message.settle("reject", record, error=shorten_error(text))
        await self.client._replies.reply(run.message, error_reply(text))
        return "dead"

    def _retry_delay_s(self, run: Run) -> float:
        return self._policy.delay_s(run.number, self._environment.random.random())

    async def _read_limit(self) -> None:
        """An operator may have changed `max_deliveries`, at which the broker would drop the failure's text."""
        if time.monotonic() - self._limit_read_s > LIMIT_AGE_MAX_S:
            self._limit_read_s = time.monotonic()
            with suppress(PlaitError):
                self.limit_attempts((await self.source.declare(self.client)).settings.get("max_deliveries"))
