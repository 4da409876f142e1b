"""Feeds one handler from one source, and gives each message a slot."""

from __future__ import annotations

import math
from contextlib import suppress

import anyio
from anyio.lowlevel import checkpoint

from plait.client.messages.leases import lease_lost
from plait.client.queues.consumer import Consumer
from plait.client.runtime.backoff import JitteredBackoff
from plait.wire.errors import LeaseLost, NotFound, PlaitError, Unavailable
from plait.wire.native.features import ISOLATION_CRASHES_MIN
from plait.worker.isolation import Isolation
from plait.worker.job_tasks import open_job_tasks
from plait.worker.logs import logger
from plait.worker.messages import HandlerMessage
from plait.worker.processor import Processor
from plait.worker.run import Run
from plait.worker.slots import Slots
from plait.worker.sources import Declared

BUSY_DELAY_S = 1.0
"""The delay of a message that cannot run in this worker yet."""
TURN_S = 0.002
"""How long jobs that never wait may run in a row, before their acks are sent and other tasks run."""


class Runner:
    """Runs a handler on a source's messages until `stop` is called."""

    def __init__(
        self, processor: Processor, tasks: dict[str, Processor], slots: Slots, isolation: Isolation
    ) -> None:
        """`processor` gets the messages that name none of the `tasks`."""
        self.processor = processor
        self.name = ", ".join(tasks) or processor.name
        self._tasks = tasks
        self.slots = slots
        self._outcomes = processor.outcomes
        self._client = processor.outcomes.client
        self._source = processor.source
        self._isolation = isolation
        self._declared: Declared
        self._stopped = False
        self._receive_scope = anyio.CancelScope()
        """Covers every wait except that for running handlers."""
        self._released = -1
        self._clock = self._client._connection.loop.time
        self._yield_at_s = 0.0
        self._positions: set[tuple[int, int]] = set()  # of the running messages

    def stop(self) -> None:
        """Take no more messages. `run` returns once the running handlers have finished."""
        self._stopped = True
        self._receive_scope.cancel()

    async def run(self) -> None:
        """Consume, and start again after an outage or the deletion of the source. Raises other errors."""
        backoff = JitteredBackoff(self._client._connection.environment.random)
        delay_s = 0.0
        while not self._stopped:
            try:
                with anyio.CancelScope() as self._receive_scope:
                    await anyio.sleep(delay_s)
                    consumer = await self._open()
                if not self._stopped:
                    await self._consume(consumer)
            except PlaitError as error:
                if not error.retriable and not isinstance(error, NotFound):
                    raise
                logger.warning("Cannot consume %s; retrying: %s", self._source, error)
                delay_s = backoff.next_s()

    async def _open(self) -> Consumer:
        source = self._source
        self._declared = await source.declare(self._client)
        settings = self._declared.settings
        processors = list(self._tasks.values()) or [self.processor]
        for processor in processors:
            processor.outcomes.limit_attempts(settings.get("max_deliveries"))
        consumer = await source.consume(self._client, self.slots.count)
        consumer._isolate_suspects()
        await consumer.start()
        is_routed = settings.get("dead_letter_exchange") is not None
        logger.info(
            "%s is consuming %s (concurrency %d, max attempts %d, dead letters go to %s)",
            *(self.name, source, self.slots.count, max(each.outcomes.max_attempts for each in processors)),
            "its exchange" if is_routed else settings.get("dead_letter") or source.dead_letter,
        )
        return consumer

    async def _consume(self, consumer: Consumer) -> None:
        """Start a task per message. An error of the consumer is raised after the running handlers finish."""
        failure: PlaitError | None = None
        self.slots.attach(consumer)
        try:
            async with consumer, open_job_tasks() as tasks:
                with anyio.CancelScope() as self._receive_scope:
                    try:
                        while not self._stopped:
                            message = await self._take_next(consumer)
                            tasks.start_soon(self._work, Run(consumer, message, tasks))
                    except PlaitError as error:
                        failure = error
                consumer.stop()  # other workers get the prefetched messages while this one drains
        finally:
            self.slots.attach(None)
        if failure is not None:
            raise failure

    async def _take_next(self, consumer: Consumer) -> HandlerMessage:
        if self._clock() > self._yield_at_s:
            await checkpoint()
            self._yield_at_s = self._clock() + TURN_S
        await self.slots.reserve()
        try:
            message = await self._next(consumer)
        except BaseException:
            self.slots.cancel_reservation()
            raise
        self.slots.take()
        return message

    async def _next(self, consumer: Consumer) -> HandlerMessage:
        """Return the next message, skipping requests that expired in the prefetch buffer."""
        while ready := consumer._poll():
            message = HandlerMessage(ready)
            if self._outcomes.time_left_s(message) > 0 or message.offset == self._released:
                return message
            # The broker's clock decides. If it delivers the request again, the request has not expired.
            self._released = message.offset
            consumer.release_soon(message)
        while True:
            try:
                return HandlerMessage(await anext(consumer))
            except Unavailable as error:  # the consumer reattaches by itself
                logger.warning("Cannot consume %s; waiting for the broker: %s", self._source, error)
                await self._client._connection.wait_until_up(math.inf)

    async def _work(self, run: Run) -> None:
        message = run.message
        try:
            await self._run_once_here(run)
        except LeaseLost as error:
            self._outcomes.warn_unsettled(message, error)
        except PlaitError as error:
            self._outcomes.warn_unsettled(message, error)
            if run.is_attempted:
                message.nack_soon(self._outcomes.backoff_s)
            else:
                with suppress(PlaitError):
                    await run.consumer.postpone(message, BUSY_DELAY_S)
        finally:
            run.consumer.release_soon(message)  # if cancelled before settling: not the message's failure
            self.slots.give_back(run)

    async def _run_once_here(self, run: Run) -> None:
        """Postpone a message whose earlier attempt still runs in this worker."""
        position = run.message.partition, run.message.offset
        if position in self._positions or position in self.slots.stuck_since_s:
            await run.consumer.postpone(run.message, BUSY_DELAY_S)
            return
        self._positions.add(position)
        try:
            await self._run_fairly(run)
        finally:
            self._positions.discard(position)

    async def _run_fairly(self, run: Run) -> None:
        message = run.message
        processor = self._tasks.get(message.task, self.processor)
        outcomes = processor.outcomes
        if message.deliveries > 1:  # the broker knows which deliveries ended through no fault of the message
            page = await self._declared.browsable.peek(1, partition=message.partition, from_offset=message.offset)
            for peeked in page:
                if peeked.offset == message.offset and peeked.state == "leased":
                    run.number = peeked.attempts
                    run.crashes = peeked.crashes
                    break
            else:
                raise lease_lost(message.partition, message.offset, "ack")
        if await outcomes.is_exhausted(run):
            run.is_exhausted = True
            run.number = outcomes.max_attempts
        if run.is_exhausted or run.crashes < ISOLATION_CRASHES_MIN:
            await processor.process(run)
        elif self._isolation.is_taken:
            run.consumer.release_soon(message)  # the consumer is paused, so another worker may get it
        else:
            logger.warning("Running %s alone, after %d crashes", self._outcomes.describe(message), run.crashes)
            async with self._isolation.alone(run):
                await processor.process(run)
