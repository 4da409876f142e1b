"""Moves the committed rows of an outbox to Plait. Any number of relays can run on one outbox (turns.py)."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import anyio
from anyio.abc import TaskGroup

from plait.client.client import Client
from plait.client.messages.types import Leased
from plait.client.queues.consumer import Consumer
from plait.client.runtime.backoff import JitteredBackoff
from plait.outbox import metrics, rows
from plait.outbox.connectors import Connector, Transactor
from plait.outbox.sender import REPEAT_LOG_S, Sender, logger
from plait.outbox.turns import Turn, Turns

POLL_S = 0.01
POLL_SHARE = 0.2
"""The most of its time that a relay spends asking a slow database for new rows."""
TIMED_POLLS = 9
"""The median of this many polls says how slow the database is, so that a single slow one delays no row."""
REQUEST_AGAIN_S = 0.25
"""How often a relay checks that a destination with rows still has a turn."""
WATCH_S = 5.0
"""How often the metrics are updated, and refused rows are tried again."""
LEASE_S = 10
"""How long a frozen relay holds up its destinations."""
TURNS_MAX = 32
CLOSE_S = 1.0


class Relay:
    def __init__(self, connector: Connector, poll_s: float, client: Client) -> None:
        self.name = f"the relay of {connector.name}"
        self.problem = "it is starting"
        """Why it is not working, or empty."""
        self._connector = connector
        self._transact = Transactor(connector)
        self._poll_s = poll_s
        self._client = client
        self._backoff = JitteredBackoff(client._connection.environment.random)
        self._logged_s = -float(REPEAT_LOG_S)
        self._recovered = anyio.Event()
        self._backlog = rows.Backlog(oldest_us=None, held_rows=0, refused_rows=0)
        self._checked_s = time.time()

    async def run(self) -> None:
        """Work until cancelled, which is safe at any moment. Failures are logged and waited out."""
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._watch)
                tasks.start_soon(self._report)
                while True:
                    try:
                        await self._serve()
                    except Exception as error:  # of any database driver
                        self._on_failure(error)
                    await anyio.sleep(self._backoff.next_s())
        finally:
            with anyio.move_on_after(CLOSE_S, shield=True):
                await self._connector.close()

    async def _serve(self) -> None:
        """Ends with the first failure, so that a relay that cannot reach the database gives up its turns."""
        turns = await Turns.open(self._client, await self._transact(rows.outbox_name))
        shift = _Shift(self._client, self._transact, turns, lambda: self._recovered.set())
        async with (
            turns.queue.consume(prefetch=TURNS_MAX, lease_s=LEASE_S) as consumer,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(self._poll, shift, tasks)
            async for message in consumer:
                tasks.start_soon(shift.take_turn, consumer, message)

    async def _poll(self, shift: _Shift, tasks: TaskGroup) -> None:
        durations_s: deque[float] = deque(maxlen=TIMED_POLLS)
        while True:
            began_s = anyio.current_time()
            destinations = await self._transact(rows.pending_destinations)
            took_s = anyio.current_time() - began_s
            if self.problem:
                logger.info(
                    "Relaying the outbox of %s through the queue %s", self._connector.name, shift.queue_name
                )
                self.problem = ""
            shift.request_turns(destinations, tasks)
            durations_s.append(took_s)
            median_s = sorted(durations_s)[len(durations_s) // 2]
            interval_s = max(self._poll_s, min(median_s / POLL_SHARE, WATCH_S))
            await anyio.sleep(max(0, interval_s - took_s))

    def _on_failure(self, error: BaseException) -> None:
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        first_line = str(error).strip().partition("\n")[0]  # the others have the SQL
        problem = f"{type(error).__name__}: {first_line}"
        now_s = time.monotonic()
        if now_s - self._logged_s > REPEAT_LOG_S:
            self._backoff.reset()
        if problem != self.problem or now_s - self._logged_s > REPEAT_LOG_S:
            logger.warning("Cannot relay the outbox of %s; retrying: %s", self._connector.name, problem)
            self._logged_s = now_s
        self.problem = problem

    async def _watch(self) -> None:
        """This needs no broker, so that the metrics show its outage."""
        while True:
            is_recovering = self._recovered.is_set()
            self._recovered = anyio.Event()
            with suppress(Exception):  # `_serve` reports it
                self._backlog = await self._transact(rows.backlog)
                self._checked_s = time.time()
                self._update_metrics()
                if self._backlog.held_rows:
                    await self._transact(partial(rows.release, is_recovering))
            with anyio.move_on_after(WATCH_S):
                await self._recovered.wait()

    async def _report(self) -> None:
        while True:
            await anyio.sleep(WATCH_S)
            self._update_metrics()

    def _update_metrics(self) -> None:
        oldest_us, _, refused_rows = self._backlog
        age_s = time.time() - (self._checked_s if oldest_us is None else oldest_us / 1e6)
        is_known_empty = oldest_us is None and age_s < 2 * WATCH_S
        metrics.report(self._connector.name, 0 if is_known_empty else max(0, age_s), refused_rows)


class _Shift:
    """A relay's work between two failures."""

    def __init__(
        self, client: Client, transact: Transactor, turns: Turns, on_recovered: Callable[[], None]
    ) -> None:
        self.queue_name = turns.queue.name
        self._turns = turns
        self._create_sender = partial(Sender, client, transact, turns, on_recovered=on_recovered)
        self._senders: dict[str, Sender] = {}
        self._busy: set[str] = set()
        """The destinations whose turn this relay has."""
        self._seen_s: dict[str, float] = {}
        """When each destination that has rows was last known to have a turn."""

    def request_turns(self, destinations: list[str], tasks: TaskGroup) -> None:
        now_s = anyio.current_time()
        self._seen_s = {name: self._seen_s[name] for name in destinations if name in self._seen_s}
        for name in destinations:
            seen_s = self._seen_s.get(name)
            if name not in self._busy and (seen_s is None or now_s - seen_s > REQUEST_AGAIN_S):
                self._seen_s[name] = float("inf")  # until the request has ended
                tasks.start_soon(self._request_turn, name, seen_s is not None)

    async def _request_turn(self, name: str, may_exist: bool) -> None:
        if not (may_exist and await self._turns.exists(name)):
            await self._turns.request(name)
        if name in self._seen_s:
            self._seen_s[name] = anyio.current_time()

    async def take_turn(self, consumer: Consumer, message: Leased) -> None:
        try:
            turn = message.json(Turn)
        except ValueError as error:
            logger.error("Discarding a message of %s that is not from a relay: %s", self.queue_name, error)
            await message.reject()
            return
        name = turn.destination
        if name not in self._senders:
            self._senders[name] = self._create_sender(name)
        self._busy.add(name)
        self._seen_s[name] = anyio.current_time()
        try:
            is_last = await self._senders[name].take_turn(consumer, message, turn)
        finally:
            self._busy.discard(name)
            consumer.release_soon(message)  # unless it is settled
        if is_last:
            self._seen_s.pop(name, None)
        else:
            self._seen_s[name] = anyio.current_time()
