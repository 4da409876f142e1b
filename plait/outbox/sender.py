"""Sends the rows of one destination, in one transaction for each turn (turns.py).

A failure holds up only this destination. Rows that Plait refuses are held, and only their keys wait for them. If
the SDK's own checks do not find them, the sender takes fewer and fewer rows, until they fit or one fails alone.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from functools import lru_cache, partial

import anyio

from plait.client.client import Client
from plait.client.messages.types import HeaderPairs, Leased, header_pairs
from plait.client.queues.consumer import Consumer
from plait.client.queues.queue import Queue
from plait.client.runtime.backoff import JitteredBackoff
from plait.client.topics.topic import Topic
from plait.client.transaction import Transaction
from plait.outbox import rows
from plait.outbox.connectors import Transactor
from plait.outbox.rows import Limits, Row
from plait.outbox.turns import Turn, Turns
from plait.wire.batch import read_headers
from plait.wire.errors import BadRequest, BatchInvalid, LeaseLost, NotFound, PlaitError, RecordTooLarge, TimedOut
from plait.wire.headers.delivery import read_delivery
from plait.wire.headers.jobs import ORIGIN, TASK, origin_header
from plait.wire.partitioning import partition_for_key, partitioning_key

ROWS_MAX = 5_000
BYTES_MAX = 4 << 20
TRANSACTION_S = 10
"""Also the longest time for which a relay that dies in its transaction holds up the destination."""
SHRINK_FACTOR = 8
GROWTH_FACTOR = 4
REPEAT_LOG_S = 60
LOGGED_ROWS_MAX = 10
_ABOUT_ONE_ROW = (BadRequest, BatchInvalid, RecordTooLarge)

logger = logging.getLogger("plait.outbox")


class Sender:
    def __init__(
        self, client: Client, transact: Transactor, turns: Turns, name: str, on_recovered: Callable[[], None]
    ) -> None:
        """`on_recovered` is called once a row that was refused before has been sent and deleted."""
        self._client = client
        self._transact = transact
        self._turns = turns
        self._name = name
        self._on_recovered = on_recovered
        self._lock = anyio.Lock(fast_acquire=True)
        self._has_sent_refused = False
        self._rows_max = ROWS_MAX
        self._backoff = JitteredBackoff(client._connection.environment.random)
        self._retry_at_s = 0.0
        self._logged: tuple[str, float] | None = None  # the latest problem, and when

    async def take_turn(self, consumer: Consumer, message: Leased, turn: Turn) -> bool:
        """Return whether the destination has no further turn. Raises the database's errors."""
        async with self._lock:  # an abort gives the turn back before its cause is recorded
            return await self._take_turn(consumer, message, turn)

    async def _take_turn(self, consumer: Consumer, message: Leased, turn: Turn) -> bool:
        if turn.ids:
            await self._transact(partial(rows.delete, turn.ids, turn.created_us))
        if self._has_sent_refused:
            self._has_sent_refused = False
            self._on_recovered()
        try:
            if (wait_s := self._retry_at_s - anyio.current_time()) > 0:
                await consumer.postpone(message, wait_s)
            elif not turn.ids and await self._turns.lists_rows(self._name):
                await message.ack()
            else:
                return await self._send_next(message)
        except LeaseLost:
            logger.info("The turn to send the rows for %r was interrupted, and is taken again", self._name)
        except PlaitError as error:
            self._retry_at_s = anyio.current_time() + self._backoff.next_s()
            self._log_problem(error)
        return False

    async def _send_next(self, message: Leased) -> bool:
        destination = self._client._handle_for(await self._client._look_up(self._name))
        taken, followers = await self._transact(partial(rows.take, self._name, self._limits(destination)))
        if followers:
            await self._transact(partial(rows.hold_followers, followers, _now_ms()))
        if not taken:
            await message.ack()
            return True
        try:
            await self._commit(message, destination, taken)
        except _ABOUT_ONE_ROW as error:
            if len(taken) == 1:
                await self._refuse({taken[0]: error})
            elif refused := self._invalid_rows(destination, taken):
                await self._refuse(refused)
            else:
                self._shrink(taken)
        except PlaitError:
            self._shrink(taken)
            raise
        else:
            self._on_sent(taken)
        return False

    def _limits(self, destination: Queue | Topic) -> Limits:
        """A transaction that exceeds a queue's limits could never commit."""
        settings = destination.settings
        rows_max = min(self._rows_max, settings.get("max_publish_records_per_s") or ROWS_MAX)
        size_bytes = min(BYTES_MAX, settings.get("max_publish_bytes_per_s") or BYTES_MAX)
        if settings.get("max_backlog_records") is not None:
            rows_max = min(rows_max, settings["max_backlog_records"] // 2)
        if settings.get("max_backlog_bytes") is not None:
            size_bytes = min(size_bytes, settings["max_backlog_bytes"] // 2)
        return Limits(max(1, rows_max), max(1, size_bytes))

    async def _commit(self, message: Leased, destination: Queue | Topic, taken: list[Row]) -> None:
        turns = self._turns
        following = Turn(self._name, [row.id for row in taken], [row.created_us for row in taken])
        transaction = self._client.transaction(turns.transactional_id(self._name), timeout_s=TRANSACTION_S)
        with anyio.move_on_after(TRANSACTION_S):
            async with transaction:
                for row in taken:
                    await _publish(transaction, destination, row)
                await transaction.publish(turns.queue, following, **turns.options(self._name))
                await transaction.ack(message)
            return
        raise TimedOut(f"it has not accepted them within {TRANSACTION_S} s, and may be full or unavailable")

    def _shrink(self, failed: list[Row]) -> None:
        self._rows_max = max(1, len(failed) // SHRINK_FACTOR)

    def _invalid_rows(self, destination: Queue | Topic, taken: list[Row]) -> dict[Row, PlaitError]:
        rules = destination._record_rules()
        errors: dict[Row, PlaitError] = {}
        for row in taken:
            try:
                headers, _ = _decoded(row.headers)
                rules.check(row.value, row.key, headers)
                if isinstance(destination, Topic):
                    _check_for_topic(destination.name, headers)
            except PlaitError as error:
                errors[row] = error.with_traceback(None)
        return errors

    async def _refuse(self, errors: dict[Row, PlaitError]) -> None:
        texts = {row.id: _storable(error.message) for row, error in errors.items()}
        await self._transact(partial(rows.refuse, texts, _now_ms()))
        new = [row.id for row in errors if row.error is None]
        for row_id in new[:LOGGED_ROWS_MAX]:
            logger.error(
                "%r refuses row %d of plait_outbox, so it is kept, and later rows of its key wait: %s",
                *(self._name, row_id, texts[row_id]),
            )
        if len(new) > LOGGED_ROWS_MAX:
            logger.error("%r refuses %d further rows", self._name, len(new) - LOGGED_ROWS_MAX)

    def _on_sent(self, taken: list[Row]) -> None:
        self._rows_max = min(ROWS_MAX, self._rows_max * GROWTH_FACTOR)
        self._has_sent_refused = taken[0].error is not None
        self._backoff.reset()
        if self._logged is not None:
            logger.info("Sending to %r again", self._name)
            self._logged = None

    def _log_problem(self, error: PlaitError) -> None:
        now_s = anyio.current_time()
        if self._logged is None or self._logged[0] != error.code or now_s - self._logged[1] > REPEAT_LOG_S:
            self._logged = error.code, now_s
            advice = " Start its worker, or create it." if isinstance(error, NotFound) else ""
            logger.warning("The outbox's rows for %r wait: %s.%s", self._name, error.message.rstrip("."), advice)


async def _publish(transaction: Transaction, destination: Queue | Topic, row: Row) -> None:
    headers, is_job = _decoded(row.headers)
    partition = None
    if is_job:  # the header makes the offset in the job's id lead to this message
        key = partitioning_key(row.key, headers)
        partitions = destination.partitions
        partition = row.created_us % partitions if key is None else partition_for_key(key, partitions)
        headers = (*headers, origin_header(partition, row.created_us))
    await transaction._add(destination, row.value, row.key, headers, row.created_us // 1_000, partition)


def _check_for_topic(name: str, headers: HeaderPairs) -> None:
    delivery = read_delivery(headers)
    if delivery is not None and (refused := delivery.queue_only()):
        raise BadRequest(f"{name} is a topic, which cannot honour {', '.join(refused)}: use a queue")


def _storable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode().replace("\0", "")


@lru_cache(maxsize=64)
def _decoded(packed: bytes) -> tuple[HeaderPairs, bool]:
    """Return a row's headers, and whether it is a new job."""
    headers = header_pairs(read_headers(packed), {})
    names = dict(headers)
    return headers, TASK in names and ORIGIN not in names


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
