"""The message that a handler gets, and the reply that it returns."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, NamedTuple

from plait.client.messages.leases import Settlement
from plait.client.messages.types import Leased, Message, Received
from plait.client.messages.values import JSON
from plait.client.runtime.durations import Duration
from plait.client.transaction import Transaction
from plait.wire.headers.delivery import REPLY_TO
from plait.worker.attempt import task_in


class Refusal(NamedTuple):
    """A handler's call of `nack` or `reject`."""

    settle: Callable[[], Coroutine[Any, Any, None]]
    """Repeats the call, which has no effect if the first one ran."""
    error: str | None = None
    """The reason for a reject, or None for a nack."""


class HandlerMessage(Leased):
    """Records `nack` and `reject` when they are called, so that a forgotten `await` cannot end in an ack."""

    __slots__ = (
        "has_attempt_ended",
        "is_left_to_transaction",
        "is_request",
        "refusal",
        "task",
        "transaction",
        "was_aborted",
    )

    def __init__(self, message: Leased) -> None:
        super().__init__(message._record, message.lease)
        headers = self._record.headers  # each access decodes them
        self.task = task_in(headers)
        self.is_request = bool(dict(headers).get(REPLY_TO))
        self.refusal: Refusal | None = None
        self.was_aborted = False
        """Whether a transaction that was to acknowledge the message has aborted."""
        self.transaction: Transaction | None = None
        """The latest that has acknowledged the message."""
        self.has_attempt_ended = False
        self.is_left_to_transaction = False
        """Whether the handler has returned before its transaction has ended."""

    @property
    def is_committing(self) -> bool:
        transaction = self.transaction
        return transaction is not None and transaction._committing and transaction._outcome is None

    @property
    def has_lease(self) -> bool:
        return self.lease.end_s(self.offset) != -math.inf

    @property
    def is_unsettled(self) -> bool:
        return not self._settled

    @property
    def is_cancelled(self) -> bool:
        return bool(self.lease.cancelled) and self.lease.is_cancelled(self.offset)

    def send_progress(self, report: str) -> None:
        self.lease.tracker.report_progress(self.lease, self.offset, report)

    async def settle(self, action: str, outcome: bytes, delay_s: float = 0, error: str = "") -> None:
        """Return or reject the message on the worker's behalf. A job's `outcome` is stored with that."""
        if outcome and self._settled is False:
            self.lease.tracker.check_usable()
            delay_ms = round(delay_s * 1000)
            self._settled = self.lease.tracker.settle(self.lease, self.offset, action, delay_ms, error, outcome)
        await self._settle(action, delay_s, error=error)

    def start_ack(self, outcome: bytes) -> Settlement | None:
        """Acknowledge on the worker's behalf, unless the handler has settled. Return what there is to wait for."""
        tracker = self.lease.tracker
        tracker.check_usable()
        if self._settled is False:
            self._settled = tracker.settle(self.lease, self.offset, "ack", outcome=outcome, can_wait=True)
        return None if self._settled is True else self._settled

    def read_only(self) -> Received:
        return Received(self._record, self.partition, self.lease.tracker.namespace)

    def keep_after_abort(self) -> bool:
        """The worker settles it, so that the handler's backoff and error apply."""
        if self.is_left_to_transaction:
            return False
        self._settled, self.was_aborted = False, True
        return True

    def _join(self, transaction: Transaction) -> bool:
        if self.has_attempt_ended:  # a thread that could not be stopped must not take the message from the worker
            return False
        if not self._settled:
            self.transaction = transaction
        return True

    def nack(self, delay_s: Duration = 0, *, up_to: bool = False) -> Coroutine[Any, Any, None]:
        return self._refuse(partial(super().nack, delay_s, up_to=up_to))()

    def nack_soon(self, delay_s: Duration = 0, *, up_to: bool = False) -> None:
        self._refuse(partial(super().nack, delay_s, up_to=up_to))
        super().nack_soon(delay_s, up_to=up_to)

    def reject(self, *, error: str | None = None, up_to: bool = False) -> Coroutine[Any, Any, None]:
        return self._refuse(partial(super().reject, error=error, up_to=up_to), error or "rejected")()

    def reject_soon(self, *, error: str | None = None, up_to: bool = False) -> None:
        self._refuse(partial(super().reject, error=error, up_to=up_to), error or "rejected")
        super().reject_soon(error=error, up_to=up_to)

    def _refuse(
        self, settle: Callable[[], Coroutine[Any, Any, None]], error: str | None = None
    ) -> Callable[[], Coroutine[Any, Any, None]]:
        if not self._settled:
            self.refusal = Refusal(settle, error)
        return settle


def reply_of(result: Any) -> Message:
    if isinstance(result, int | float):  # not a message value, but a natural result
        return Message(json.dumps(result, allow_nan=False), content_type=JSON)
    return Message(b"" if result is None else result)
