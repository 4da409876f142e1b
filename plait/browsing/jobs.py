"""Reads the name that a person gives a job or message, and words what the broker reports about it."""

from __future__ import annotations

import re
from typing import Any, Literal

from msgspec.structs import asdict

from plait.wire.errors import BadRequest
from plait.wire.headers.jobs import JobId
from plait.wire.jobs import Effect, JobReport

Action = Literal["cancel", "retry"]
OMITTED_FIELDS = ("check", "arguments", "result", "effect")
"""The fields of a report that `job_fields` leaves out."""

_POSITION = re.compile("(.+):([0-9]{1,9}):([0-9]{1,18})", re.DOTALL)
_EFFECTS: dict[Effect, str] = {
    "cancelled": "The {noun} is cancelled, and will not be delivered.",
    "notified": "The {noun} is running. Its consumer is told to stop, but may still finish it.",
    "hastened": "The {noun}'s delay has ended.",
    "requeued": "The {noun} is enqueued again, with the same id.",
    "redriven": "The dead letter has returned to its source.",
}


def parse_name(text: str) -> JobId:
    """Parse a job's id, or a message's QUEUE:PARTITION:OFFSET. Raises BadRequest."""
    if (job := JobId.parse(text)) is not None:
        return job
    if (match := _POSITION.fullmatch(text)) is not None:
        return JobId(match[1], int(match[2]), int(match[3]))
    raise BadRequest(
        f"{text!r:.300} is neither a job's id, such as images:0:12:9f86d081884c7d65, "
        "nor a message's QUEUE:PARTITION:OFFSET"
    )


def name_of(queue: str, report: JobReport) -> str:
    """Return a job's id, or a plain message's position."""
    return str(JobId(queue, report.partition, report.offset, report.check if report.task else ""))


def job_fields(queue: str, report: JobReport) -> dict[str, Any]:
    fields = {name: value for name, value in asdict(report).items() if name not in OMITTED_FIELDS}
    return {"id": name_of(queue, report), "queue": queue} | fields


def change_fields(queue: str, report: JobReport) -> dict[str, Any]:
    """Return the fields of the broker's answer to a cancel or a retry."""
    return job_fields(queue, report) | {"effect": report.effect, "summary": summarize_change(report)}


def summarize_change(report: JobReport) -> str:
    noun = "job" if report.task else "message"
    if report.effect == "none":
        return f"Nothing has changed, because the {noun}'s status is {report.status}."
    return _EFFECTS[report.effect].format(noun=noun)
