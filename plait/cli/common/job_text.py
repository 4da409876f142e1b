"""Jobs as the command line prints them."""

from __future__ import annotations

import base64
import shutil
import sys
from collections.abc import Sequence
from typing import Any

import msgspec

from plait.browsing.jobs import name_of
from plait.cli.common.message_text import CELL_CHARACTERS, describe_value, optional_time
from plait.cli.common.output import format_cell, print_line, print_table
from plait.wire.headers.dead_letters import shorten_error
from plait.wire.jobs import FailedAttempt, JobReport

LIST_COLUMNS = ("id", "task", "status", "attempts", "enqueued", "error")


def print_jobs(queue: str, reports: Sequence[JobReport]) -> None:
    """Print a table or, if a terminal would break its ids in two, a few lines per job."""
    rows = [_row(queue, report) for report in reports]
    width = 0
    for column in LIST_COLUMNS:
        width += max(len(column), *(len(format_cell(row[column])) for row in rows)) + 3  # with the padding
    if not sys.stdout.isatty() or width <= shutil.get_terminal_size().columns:
        print_table(rows, LIST_COLUMNS)
        return
    for row in rows:
        print_line(f"{row['id']}  {row['status']}  {row['task']}")
        print_line(f"  enqueued: {row['enqueued']}  attempts: {row['attempts']}")
        if row["error"]:
            print_line(f"  error: {row['error']}")


def _row(queue: str, report: JobReport) -> dict[str, Any]:
    return {
        "id": name_of(queue, report),
        "task": report.task,
        "status": _status(report),
        "attempts": report.attempts,
        "enqueued": _time(report.enqueued_ms),
        "error": shorten_error(" ".join(report.error.split()), 2 * CELL_CHARACTERS) or None,
    }


def describe_job(queue: str, report: JobReport) -> list[str]:
    """Return lines for `print_line`, which escapes them."""
    facts = {
        "id": name_of(queue, report),
        "task": report.task,
        "status": _status(report),
        "attempts": str(report.attempts),
        "enqueued": _time(report.enqueued_ms),
        "due": _time(report.due_ms),
        "started": _time(report.started_ms),
        "ended": _time(report.ended_ms),
        "worker": report.worker,
        "progress": report.progress,
    }
    lines = [f"{name}: {value}" for name, value in facts.items() if value]
    lines += describe_value("error", report.error.encode() or None)
    lines += describe_value("arguments" if report.task else "body", report.arguments)
    lines += describe_value("result", report.result)
    for failure in report.failures:
        lines += ["", *_describe_failure(failure)]
    return lines


def embedded_json(name: str, data: bytes | None) -> dict[str, Any]:
    """Return the field `name` with the JSON in `data`, or `NAME_base64` if it is anything else."""
    if data is None:
        return {name: None}
    try:
        return {name: msgspec.Raw(msgspec.json.format(data.decode(), indent=-1))}  # numbers keep every digit
    except (ValueError, RecursionError):
        return {f"{name}_base64": base64.b64encode(data).decode()}


def _describe_failure(failure: FailedAttempt) -> list[str]:
    worker = f" in {failure.worker}" if failure.worker else ""
    label = f"attempt {failure.number} failed at {_time(failure.ended_ms)}{worker}"
    return describe_value(label, (failure.traceback or failure.error).encode())


def _status(report: JobReport) -> str:
    if report.is_cancelling:
        return f"{report.status} (told to stop)"
    return f"{report.status} (waits for its batch)" if report.awaits_batch else report.status


def _time(time_ms: int) -> str | None:
    return optional_time(time_ms or None)
