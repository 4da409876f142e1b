"""One attempt at a message, and the exceptions that decide its outcome."""

from __future__ import annotations

import threading
from typing import Literal

from plait.client.messages.types import Received
from plait.client.runtime.durations import Duration, seconds
from plait.worker.options import check_seconds

StopReason = Literal["time limit", "lease lost", "shutdown"]


class Attempt:
    """One call of a handler. Middleware gets it, and so does a parameter annotated `plait.Attempt`."""

    __slots__ = ("_is_overdue", "_stopped", "handler", "message", "number", "source", "stop_reason")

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
        self._is_overdue = False
        self._stopped = threading.Event()

    @property
    def should_stop(self) -> bool:
        """Whether the time limit has passed, the lease is lost, or the drain timeout has ended.

        A handler that has seen True counts as stopped, whatever it returns.
        """
        if self._is_overdue:
            self._stop("time limit")
        return self.stop_reason is not None

    def raise_if_stopped(self) -> None:
        """Raise `Stopped` if the handler should stop, which also rolls back the `with` blocks around the call."""
        if self.should_stop:
            raise Stopped(self.stop_reason)

    def wait_for_stop(self, timeout_s: Duration) -> bool:
        """Block for `timeout_s` seconds, or until the handler should stop. Return whether it should."""
        return self._stopped.wait(seconds(timeout_s)) and self.should_stop

    def _mark_overdue(self) -> None:
        """A handler that finishes without noticing has still done its job."""
        self._is_overdue = True
        self._stopped.set()

    def _stop(self, reason: StopReason) -> None:
        self.stop_reason = self.stop_reason or reason
        self._stopped.set()

    def _check_not_stopped(self) -> None:
        if self.stop_reason is not None:
            raise Stopped(self.stop_reason)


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


class NotUnderstood(Reject):
    """This worker cannot handle a well-formed message, but a newer one might."""
