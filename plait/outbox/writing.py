"""Inserts messages and jobs into the outbox. None of this needs the broker."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from hashlib import blake2b
from typing import NamedTuple, TypeVar, Unpack, cast

from plait.client.messages.delivery import DeliveryOptions, delivery_headers
from plait.client.messages.types import HeaderPairs, Headers, encode_message
from plait.client.messages.values import Text, Value, encode_text
from plait.client.runtime.durations import seconds
from plait.outbox.database import Database, call_in_transaction, in_transaction
from plait.tasks.enqueue import Envelope, new_nonce
from plait.tasks.job import Job
from plait.tasks.task import Call
from plait.wire.batch import packed_headers, read_headers
from plait.wire.errors import BadRequest, NameInvalid
from plait.wire.headers.delivery import GROUP
from plait.wire.headers.jobs import NONCE, OUTBOX_OFFSET_MIN, TASK, JobId, check_value
from plait.wire.jobs import JobReport
from plait.wire.names import NAME_BYTES_MAX

R = TypeVar("R")

_INSERT = """
INSERT INTO plait_outbox (created_us, destination, "key", "value", headers, key_hash)
VALUES (:created_us, :destination, :key, :value, :headers, :key_hash)
"""
_FIND = 'SELECT "value", headers FROM plait_outbox WHERE destination = :destination AND created_us = :created_us'


class NewRow(NamedTuple):
    created_us: int
    """Also the offset in the id of a job."""
    destination: str
    key: bytes | None
    value: bytes | None
    headers: bytes
    key_hash: int | None
    """Equal for the rows that must stay in order, and None for a row without a key or a group."""

    def insert(self, database: Database) -> None:
        database.execute(_INSERT, **self._asdict())


def publish(
    session: object,
    to: str,
    value: Value | None,
    *,
    key: Text | None = None,
    headers: Headers | None = None,
    **delivery: Unpack[DeliveryOptions],
) -> None:
    """Publish a message to the topic or queue `to` if, and only if, the session's transaction commits.

    The other arguments are those of `Queue.publish`. A delay and a TTL count from this call. Raises TypeError,
    ValueError or BadRequest, and the database's errors.
    """
    _message_row(to, value, key, headers, delivery).insert(in_transaction(session))


async def apublish(
    session: object,
    to: str,
    value: Value | None,
    *,
    key: Text | None = None,
    headers: Headers | None = None,
    **delivery: Unpack[DeliveryOptions],
) -> None:
    await call_in_transaction(session, _message_row(to, value, key, headers, delivery).insert)


def enqueue(session: object, call: Call[R]) -> Job[R]:
    """Enqueue the result of a task's `prepare` if, and only if, the session's transaction commits.

    Raises BadRequest for a unique job, and the errors of `publish`.
    """
    row, job = _prepared_row(call)
    row.insert(in_transaction(session))
    return job


async def aenqueue(session: object, call: Call[R]) -> Job[R]:
    row, job = _prepared_row(call)
    await call_in_transaction(session, row.insert)
    return job


def job_row(queue: str, arguments: bytes, envelope: Envelope) -> tuple[NewRow, JobId]:
    nonce = new_nonce()
    row = _row(queue, arguments, envelope.key, (*envelope.headers, (NONCE, nonce)))
    return row, JobId(queue, 0, row.created_us, check_value(arguments, nonce, 0))


def unsent_job(job: JobId, database: Database) -> JobReport | None:
    """Describe a job that is still in the outbox."""
    for value, packed in database.execute(_FIND, destination=job.queue, created_us=job.offset).rows:
        headers = dict(read_headers(bytes(packed)))
        arguments = bytes(value or b"")
        if check_value(arguments, headers.get(NONCE), 0) == job.check:
            return JobReport(
                partition=job.partition,
                offset=job.offset,
                check=job.check,
                latest_offset=job.offset,
                task=(headers.get(TASK) or b"").decode(),
                status="waiting",
                attempts=0,
                enqueued_ms=job.offset // 1_000,
                arguments=arguments,
            )
    return None


def _prepared_row(call: Call[R]) -> tuple[NewRow, Job[R]]:
    if not isinstance(call, Call):
        raise TypeError(f"Expected the result of a task's `prepare`, got a {type(call).__name__}.")
    task = call._task
    options = dict(task._options)
    if options.pop("unique", None) is not None:
        raise BadRequest("A job in the outbox cannot be unique. Use a unique constraint in the same transaction.")
    key = cast(str | None, options.pop("key", None))
    envelope = Envelope.of(task.name, _with_fixed_times(cast(DeliveryOptions, options)), key)
    row, job_id = job_row(task.queue, call._arguments, envelope)
    return row, Job(task._link, job_id, task.name, task._signature().result_type)


def _message_row(
    to: str, value: Value | None, key: Text | None, headers: Headers | None, delivery: DeliveryOptions
) -> NewRow:
    return _row(to, *encode_message(value, key, headers, _with_fixed_times(delivery)))


def _row(destination: str, value: bytes | None, key: bytes | None, headers: HeaderPairs) -> NewRow:
    if not isinstance(destination, str):
        raise TypeError(f"Expected the name of a topic or queue, got a {type(destination).__name__}.")
    name = encode_text(destination, "the name")
    if not 0 < len(name) <= NAME_BYTES_MAX or b"\0" in name:
        raise NameInvalid(f"A name has 1 to {NAME_BYTES_MAX} bytes and no NUL, got {destination!r:.300}.")
    ordered_by = dict(headers).get(GROUP, key)
    key_hash = None
    if ordered_by is not None:
        key_hash = int.from_bytes(blake2b(name + b"\0" + ordered_by, digest_size=8).digest(), signed=True)
    created_us = max(time.time_ns() // 1_000, OUTBOX_OFFSET_MIN)
    return NewRow(created_us, destination, key, value, packed_headers(headers), key_hash)


def _with_fixed_times(delivery: DeliveryOptions) -> DeliveryOptions:
    """A delay or a TTL would start only when the relay sends the row."""
    delay_s = delivery.get("delay_s")
    ttl_s = delivery.get("ttl_s")
    if not delay_s and not ttl_s:
        return delivery
    delivery_headers(delivery)  # raises for invalid options
    fixed = delivery.copy()
    due = datetime.now(UTC)
    if delay_s:
        del fixed["delay_s"]
        due += timedelta(seconds=seconds(delay_s))
    if deliver_at := delivery.get("deliver_at"):
        due = max(due, deliver_at.astimezone(UTC))
    if delay_s:
        fixed["deliver_at"] = due
    if ttl_s:
        del fixed["ttl_s"]
        expiry = due + timedelta(seconds=seconds(ttl_s))
        fixed["expires_at"] = min(expiry, (delivery.get("expires_at") or expiry).astimezone(UTC))
    return fixed
