"""Keeps an import from storing two jobs under one id, as it would if the queue already has the exported job."""

from __future__ import annotations

import uuid

import trio
from msgspec.structs import replace

from plait import NotFound, PermissionDenied, PlaitError, Queue
from plait.cli.common.export_file import Exported
from plait.wire.headers.jobs import NONCE, ORIGIN, TASK, JobId, check_value, read_origin


class ImportedJobs:
    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._had_jobs: bool | None = None

    async def with_free_ids(self, messages: list[Exported]) -> list[Exported]:
        """Return the messages, with a new id for each job whose own is in use. Raises PlaitError."""
        ids = {index: job_id for index, message in enumerate(messages) if (job_id := self._id_of(message))}
        try:
            taken = await self._taken(ids) if ids else set()
        except PermissionDenied:  # the user may only write, so any id may be in use
            taken = set(ids)
        return [_as_new_job(message) if index in taken else message for index, message in enumerate(messages)]

    def _id_of(self, message: Exported) -> str:
        headers = dict(message.headers)
        origin = read_origin(headers)
        if origin is None or TASK not in headers:
            return ""
        check = check_value(message.value, headers.get(NONCE), message.timestamp_ms or 0)
        return str(JobId(self._queue.name, *origin, check))

    async def _taken(self, ids: dict[int, str]) -> set[int]:
        if self._had_jobs is None:
            self._had_jobs = bool(list(await self._queue.jobs(1)))
        taken: set[int] = set()
        errors: list[PlaitError] = []

        async def look_up(index: int) -> None:
            try:
                await self._queue.job(ids[index])
                taken.add(index)
            except NotFound:
                pass
            except PlaitError as error:
                errors.append(error)

        async with trio.open_nursery() as lookups:
            for index in ids if self._had_jobs else ():
                lookups.start_soon(look_up, index)
        if errors:
            raise errors[0]
        return taken


def _as_new_job(message: Exported) -> Exported:
    headers = [header for header in message.headers if header[0] not in (ORIGIN, NONCE)]
    return replace(message, headers=[*headers, (NONCE, uuid.uuid4().hex.encode())])
