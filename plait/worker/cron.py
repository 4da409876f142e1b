"""Enqueues the ticks of a periodic job, once each, by the broker's clock.

A job's timer queue holds one delayed message, which records the time up to which ticks are enqueued. In one
transaction, the worker that receives it acknowledges it and publishes the ticks since then and its successor.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import Annotated

import msgspec

from plait.client.client import Client, Queue
from plait.client.messages.types import Leased
from plait.client.messages.values import JSON
from plait.worker.logs import logger
from plait.worker.options import Policy
from plait.worker.schedule import Schedule
from plait.worker.sources import Declared, QueueSource

TIMER_POLICY = Policy(concurrency=1, max_attempts=1_000, backoff_s=0.1, backoff_max_s=60, decode_grace_s=0)
TRANSACTION_S = 10
"""Also the longest time for which a worker that dies in its transaction holds up the timer."""
TICKS_PER_TRANSACTION = 100
CLOCK_CORRECTION = timedelta(hours=1)
"""If the broker's clock moves back by more than this, the schedule continues from the new time."""
GROUP = "cron"
"""The message group of ticks and of timer messages, which makes the broker deliver one at a time."""


@dataclass(frozen=True, slots=True)
class TimerState:
    enqueued_until: Annotated[datetime, msgspec.Meta(tz=True)] | None
    """None in a job's first timer message."""


class TimerSource(QueueSource):
    """A timer queue, which gets its first message when it is declared."""

    async def declare(self, client: Client) -> Declared:
        declared = await super().declare(client)
        queue = await client.queue(self.name, create=False)
        partitions = (await queue.describe()).details["partitions_detail"]
        if not any(each["backlog_records"] for each in partitions):
            # Workers that start together see the same end offset, so only one message is delivered.
            end = sum(each["end"] for each in partitions)
            await queue.publish(TimerState(None), group=GROUP, dedup_id=f"start-{end}")
        return declared


class Timer:
    """The handler of a job's timer queue."""

    def __init__(self, job: QueueSource, schedule: Schedule, catch_up: bool) -> None:
        self.source = TimerSource(f"{job.name}.timer", job.dead_letter, {"partitions": 1})
        self._job = job
        self._schedule = schedule
        self._catch_up = catch_up

    async def enqueue_ticks(self, state: TimerState, message: Leased, client: Client) -> None:
        timers, jobs = await client.queue(self.source.name), await client.queue(self._job.name)
        page = await timers.peek(partition=message.partition, from_offset=message.offset)
        if any(each.offset > message.offset and each.state == "waiting" for each in page):
            return  # a second timer, as after a redrive, would double every tick
        leased_ms = next((each.leased_ms for each in page if each.offset == message.offset), None)
        if leased_ms is None:
            await message.nack()  # the lease has ended
            return
        now = _time(leased_ms)
        start = state.enqueued_until
        if start is None:
            start = _time((await timers.trace(message.partition, message.offset)).published_ms or leased_ms)
        ticks = await self._due(jobs, start, now)
        if len(ticks) == TICKS_PER_TRANSACTION:
            until = ticks[-1]
        else:
            until = now if start > now + CLOCK_CORRECTION else max(start, now)
        # Waking every minute lets a changed schedule take effect without replacing the message.
        next_minute = now.replace(second=0, microsecond=0) + timedelta(minutes=1)
        wake = min(next(self._schedule.after(until), next_minute), next_minute)
        async with client.transaction(timers.name, timeout_s=TRANSACTION_S) as transaction:
            for tick in ticks:
                value = json.dumps(self._schedule.local(tick).isoformat())
                await transaction.publish(jobs, value, content_type=JSON, group=GROUP)
            await transaction.publish(timers, TimerState(until), group=GROUP, deliver_at=wake)
            await transaction.ack(message)

    async def _due(self, jobs: Queue, start: datetime, now: datetime) -> list[datetime]:
        if self._catch_up:
            return list(islice(self._schedule.between(start, now), TICKS_PER_TRANSACTION))
        tick = self._schedule.latest(start, now)
        if tick is None:
            return []
        if (first := next(self._schedule.after(start))) < tick:
            logger.warning("Skipping the missed ticks of %s from %s until before %s", jobs.name, first, tick)
        if (await jobs.backlog()).records > 1:
            logger.warning("Skipping the tick %s of %s, because an earlier one is still waiting", tick, jobs.name)
            return []
        return [tick]


def _time(unix_ms: int) -> datetime:
    return datetime.fromtimestamp(unix_ms / 1000, UTC)
