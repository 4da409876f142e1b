"""One attempt at a message, and the exceptions that decide its outcome."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Any, Literal

from plait.client.messages.types import Received
from plait.client.messages.values import encode_json
from plait.client.runtime.durations import Duration, seconds
from plait.wire.batch import Record
from plait.wire.headers.jobs import NONCE, TASK, JobId, check_value, first_offset
from plait.worker.options import check_seconds

StopReason = Literal["time limit", "cancelled", "lease lost", "shutdown"]
PROGRESS_BYTES_MAX = 1_024


class Attempt:
    """One call of a handler. Middleware gets it, and so does a parameter annotated `plait.Attempt`."""

    __slots__ = ("_on_progress", "_overdue", "_sleepers", "handler", "message", "number", "source", "stop_reason")

    def __init__(self, handler: str, source: str, message: Received, number: int) -> None:
        self.handler = handler
        """The function's name."""
        self.source = source
        """Where the message came from: "queue NAME" or "subscription NAME of TOPIC"."""
        self.message = message
        """The message, which is read-only."""
        self.number = number
        """The number of the attempt, from 1."""
        self.stop_reason: StopReason | None = None
        """Why the attempt was stopped, if it was. Its result is then ignored."""
        self._overdue: StopReason | None = None
        self._on_progress: Callable[[str], None] | None = None
        self._sleepers: list[threading.Event] = []

    @property
    def task(self) -> str:
        """The task that the message names, or "" if it is not a job."""
        return task_in(self.message._record.headers)

    @property
    def job_id(self) -> str:
        """The id of the job, or "" if the message is not one."""
        kind, _, queue = self.source.partition(" ")
        if kind != "queue" or not self.task:
            return ""
        message = self.message
        headers = message.headers
        check = check_value(message.value, headers.get(NONCE), message.timestamp_ms)
        return str(
            JobId(queue, message.partition, first_offset(headers, message.partition, message.offset), check)
        )

    def report_progress(self, progress: Any) -> None:
        """Show a job's progress, such as 0.4 or {"done": 4}, to those who have its id. It does not block.

        Raises TypeError or ValueError for a value that is not JSON of at most 1 KiB.
        """
        report = encode_json(progress)
        if len(report) > PROGRESS_BYTES_MAX:
            raise ValueError(
                f"progress must have at most {PROGRESS_BYTES_MAX:,} bytes as JSON, not {len(report):,}"
            )
        if self._on_progress is not None:
            self._on_progress(report.decode())

    @property
    def should_stop(self) -> bool:
        """Whether the time limit has passed, the job is cancelled, the lease is lost, or the drain has ended.

        A handler that has seen True counts as stopped, whatever it returns.
        """
        if self._overdue is not None:
            self._stop(self._overdue)
        return self.stop_reason is not None

    def raise_if_stopped(self) -> None:
        """Raise `Stopped` if the handler should stop, which also rolls back the `with` blocks around the call."""
        if self.should_stop:
            raise Stopped(self.stop_reason)

    def wait_for_stop(self, timeout_s: Duration) -> bool:
        """Block for `timeout_s` seconds, or until the handler should stop. Return whether it should."""
        stopped = threading.Event()
        self._sleepers.append(stopped)
        try:
            return self.should_stop or (stopped.wait(seconds(timeout_s)) and self.should_stop)
        finally:
            self._sleepers.remove(stopped)

    def _mark_overdue(self, reason: StopReason) -> None:
        """A handler that finishes without noticing has still done its job."""
        self._overdue = "cancelled" if self._overdue == "cancelled" else reason
        self._wake_sleepers()

    def _stop(self, reason: StopReason) -> None:
        self.stop_reason = self.stop_reason or reason
        self._wake_sleepers()

    def _wake_sleepers(self) -> None:
        for stopped in self._sleepers.copy():
            stopped.set()

    def _check_not_stopped(self) -> None:
        if self.stop_reason is not None:
            raise Stopped(self.stop_reason)


_running: ContextVar[Attempt | None] = ContextVar("_running", default=None)


def make_current(attempt: Attempt) -> None:
    """It stays so until the caller's task ends, or makes another attempt."""
    _running.set(attempt)


def current_attempt() -> Attempt:
    """Return the attempt of the task or handler that calls this.

    If that was called directly, as in a test, that is a first attempt that nothing stops or reports on.
    """
    return _running.get() or Attempt("", "", Received(Record(0, 0, None, b""), 0), 1)


def task_in(headers: Iterable[tuple[str, bytes | None]]) -> str:
    for name, value in headers:
        if name == TASK:
            return (value or b"").decode(errors="replace")
    return ""


class Reject(Exception):
    """Raise this in a handler to dead-letter the message without further attempts."""


class Postpone(Exception):
    """Raise this in a handler to get the message again after `delay_s` seconds, without using an attempt."""

    def __init__(self, delay_s: Duration) -> None:
        """Raises SettingInvalid."""
        wanted_s = seconds(delay_s)
        has_passed = isinstance(wanted_s, int | float) and wanted_s < 0  # as a date in `Retry-After` may have
        self.delay_s = 0 if has_passed else check_seconds("delay_s", delay_s)
        super().__init__(self.delay_s)


class NotStarted(Postpone):
    """The worker gives a message back without having called its handler."""


class Stopped(Exception):
    """Ends a handler that was told to stop. Its text is the attempt's `stop_reason`."""


class TimeLimitExceeded(Exception):
    """The failure of an attempt that ran for longer than its handler's `timeout_s`."""


class ProcessFailed(Exception):
    """The failure of an attempt whose process has died."""


class NotPicklable(Exception):
    """Stands in for an exception from a process of the pool that cannot be pickled. Has its type and text."""

    type_path = ""


class NotUnderstood(Reject):
    """This worker cannot handle a well-formed message, but a newer one might."""
