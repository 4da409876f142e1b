"""Publishes jobs, and works out their ids."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import NamedTuple

import anyio

from plait.client.destination import Receipt
from plait.client.messages.delivery import DeliveryOptions
from plait.client.messages.types import HeaderPairs, header_pairs
from plait.client.messages.values import JSON, encode_text
from plait.client.network.lookups import LOOKUPS_MAX
from plait.client.publishing.accumulator import record_size
from plait.client.queues.jobs import get_job, id_of, require_jobs
from plait.client.queues.queue import Queue
from plait.tasks.link import Connected, OpenQueue
from plait.wire.errors import BadRequest, NotFound, PlaitError, RecordTooLarge
from plait.wire.headers.delivery import NAME_BYTES_MAX
from plait.wire.headers.jobs import AFTER, NONCE, TASK, UNIQUE, Awaited, JobId, check_value

NONCE_BYTES = 8


class Target(NamedTuple):
    queue: str
    open: OpenQueue
    """Creates the queue if it is missing."""


class Envelope(NamedTuple):
    """What a job's message has besides its arguments."""

    key: bytes | None
    headers: HeaderPairs

    @classmethod
    def of(
        cls, task: str, delivery: DeliveryOptions, key: str | None = None, unique: str | None = None
    ) -> Envelope:
        """Raises TypeError, ValueError or BadRequest."""
        headers = {TASK: task}
        if unique == "":
            raise BadRequest("`unique` must not be empty. Leave it out for a job that is not unique.")
        if unique is not None:
            headers[UNIQUE] = _unique_key(task, encode_text(unique, "unique"))
        pairs = header_pairs(headers, {**delivery, "content_type": JSON})
        return cls(None if key is None else encode_text(key, "key"), pairs)

    @property
    def is_unique(self) -> bool:
        return any(name == UNIQUE for name, _ in self.headers)

    def after(self, awaited: Awaited) -> Envelope:
        return self._replace(headers=(*self.headers, (AFTER, awaited.encode())))


class Enqueued(NamedTuple):
    id: JobId
    offset: int
    """Where the job is now."""


def new_nonce() -> bytes:
    return os.urandom(NONCE_BYTES).hex().encode()


def _unique_key(task: str, key: bytes) -> str:
    """Tasks that share a queue do not share keys."""
    text = f"{task}:{key.decode(errors='backslashreplace')}"
    is_plain = len(text.encode()) <= NAME_BYTES_MAX and "\\" not in text
    return text if is_plain else blake2b(task.encode() + b":" + key, digest_size=24).hexdigest()


async def open_queue(connected: Connected, target: Target) -> Queue:
    if target.queue not in connected.queues:
        await require_jobs(connected.client._connection)
        connected.queues[target.queue] = await target.open(connected.client)
    return connected.queues[target.queue]


async def enqueue(
    target: Target, jobs: Sequence[tuple[bytes, Envelope]], connected: Connected, *, needs_originals: bool = False
) -> list[Enqueued]:
    """Store jobs, each given as its arguments and its envelope. Raises the errors of `Queue.publish_many`.

    A duplicate of a unique job gets that job's id. If the lookup fails, its own id names that job too, so the
    error is raised only if the caller `needs_originals`.
    """
    nonces = [new_nonce() for _ in jobs]
    was_open = target.queue in connected.queues
    try:
        receipts = await _publish(await open_queue(connected, target), jobs, nonces)
    except NotFound as error:
        connected.queues.pop(target.queue, None)
        if not was_open or error.stored:
            raise
        receipts = await _publish(await open_queue(connected, target), jobs, nonces)  # the queue was deleted
    enqueued = []
    for (value, _), nonce, receipt in zip(jobs, nonces, receipts, strict=True):
        job_id = JobId(target.queue, receipt.partition, receipt.offset, check_value(value, nonce, 0))
        enqueued.append(Enqueued(job_id, receipt.offset))
    unique = [index for index, (_, envelope) in enumerate(jobs) if envelope.is_unique]
    if unique:
        with suppress(*() if needs_originals else (PlaitError,)):
            await _replace_duplicates(connected, enqueued, unique)
    return enqueued


async def check_room(
    connected: Connected, target: Target, callback: tuple[bytes, Envelope], jobs: int, id_bytes: int
) -> None:
    """Raise RecordTooLarge if a batch's callback has no room for the ids of its jobs."""
    queue = await open_queue(connected, target)
    value, envelope = callback
    own_bytes = record_size(value, envelope.key, envelope.headers)
    try:
        await queue._check_size(own_bytes + jobs * id_bytes)
    except RecordTooLarge as error:
        fitting = max(0, (error.limit_bytes or 0) - own_bytes) // id_bytes
        raise RecordTooLarge(
            f"The callback's message has room for the ids of {fitting:,} jobs, and the batch has {jobs:,}; none "
            "was sent. Split the batch, or raise the limit max_record_bytes.",
            limit_bytes=error.limit_bytes,
            size_bytes=error.size_bytes,
            stored=0,
        ) from None


async def _publish(queue: Queue, jobs: Sequence[tuple[bytes, Envelope]], nonces: list[bytes]) -> list[Receipt]:
    records = [
        (value, envelope.key, (*envelope.headers, (NONCE, nonce)), None)
        for (value, envelope), nonce in zip(jobs, nonces, strict=True)
    ]
    if len(records) != 1:
        return await queue._publish_each(records)
    ((value, key, headers, _),) = records
    return [await queue.publish(value, key=key, headers=headers)]


async def _replace_duplicates(connected: Connected, enqueued: list[Enqueued], indexes: list[int]) -> None:
    errors: list[PlaitError] = []
    remaining = iter(indexes)

    async def look_up() -> None:
        try:
            for index in remaining:
                own_id = enqueued[index].id
                report = await get_job(connected.client._connection, own_id)
                enqueued[index] = Enqueued(id_of(own_id.queue, report), report.latest_offset)
        except PlaitError as error:
            errors.append(error)

    async with anyio.create_task_group() as lookups:
        for _ in indexes[:LOOKUPS_MAX]:
            lookups.start_soon(look_up)
    if errors:
        raise errors[0]


def awaited_of(queue_key: str, jobs: Sequence[Enqueued]) -> Awaited:
    ranges: dict[int, list[tuple[int, int]]] = {}
    for partition, offset in sorted({(job.id.partition, job.offset) for job in jobs}):
        of_partition = ranges.setdefault(partition, [])
        first = of_partition.pop()[0] if of_partition and of_partition[-1][1] + 1 == offset else offset
        of_partition.append((first, offset))
    return Awaited(queue_key, ranges)
