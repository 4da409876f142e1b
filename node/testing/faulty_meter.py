"""Injects faults into publishes and deliveries.

A session's *meter* counts its traffic against quotas. Every protocol passes it, so one subclass covers them all.

A `key` is the name of a queue or topic with its namespace. `Faults.strike` draws whether a fault hits an event.
If the session has a connection, its gateway gives the meter two callbacks: `_abort` closes the connection, and
`_slow_down` pauses it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

from node.broker.access.guard import Guard
from node.broker.access.meter import Meter
from node.broker.consume.attachment import Attachment
from node.broker.facade import Broker
from node.testing.faults import Fault, Faults
from plait.wire.errors import LimitReached, OutcomeUnknown, PlaitError, Unavailable
from plait.wire.native.pinning import unpinned
from plait.wire.quotas import NAMESPACE, STORED_BYTES, quota_reason
from replication.runtime.promise import Promise, rejected, spawn

T = TypeVar("T")
CLOSE_MS = 50
"""Time for a dropped connection to close, so that its client gets no response."""


class FaultyMeter(Meter):
    """A meter that also refuses, throttles and disconnects, as the active faults say.

    An HTTP request has no connection to drop. It gets the error that leaves its client in the same doubt.
    """

    def __init__(self, faults: Faults, broker: Broker, guard: Guard) -> None:
        super().__init__(broker, guard)
        self._faults = faults
        self._is_dropped = False
        """Once set, all publishes fail, so that those already received do not overtake the one that failed."""

    @property
    def is_active(self) -> bool:
        return bool(self._faults.active or self._limits)

    def admit(self, key: str, size_bytes: int) -> None:
        """Admit a write that the caller stores at once.

        The caller stores it even after "lose_confirmation" has dropped the connection, so only the reply is lost.
        """
        super().admit(key, size_bytes)
        self._throttle([key])
        if self._is_dropped or self._faults.strike("disconnect", key):
            self._drop()
            raise _disconnected_error()
        if self._faults.strike("lose_confirmation", key):
            self._drop()

    def count_consumed(self, key: str, size_bytes: int) -> bool:
        is_fetching_client = self._slow_reads is not None  # only the Kafka and Redis gateways set this callback
        if size_bytes and is_fetching_client and self._faults.strike("disconnect", key):
            self._drop()
        return super().count_consumed(key, size_bytes)

    def count_delivered(self, key: str, size_bytes: int, attachment: Attachment | None) -> None:
        if size_bytes and self._faults.strike("disconnect", key):
            self._drop()
        super().count_delivered(key, size_bytes, attachment)

    def _refusal(self, key: str) -> LimitReached | None:
        if self._faults.strike("refuse", key):  # as for a full quota, which each protocol reports as permanent
            cause = f"an injected fault refused the publish; nothing was stored in {key}"
            return LimitReached(cause, reason=quota_reason(NAMESPACE, STORED_BYTES))
        return super()._refusal(key)

    def _pace(self, keys: Sequence[str], size_bytes: int, store: Callable[[], Promise[T]]) -> Promise[T]:
        """Run the publish `store`, unless a fault drops the connection first."""
        paced = partial(super()._pace, keys, size_bytes, store)  # the ordinary publish, with the keys as given
        keys = [unpinned(key) for key in keys]  # without the topic id that a client may add to the name
        if self._is_dropped or self._faults.strike("disconnect", *keys):
            self._drop()
            return rejected(_disconnected_error())
        if fault := self._faults.strike("lose_confirmation", *keys):
            return spawn(self._broker.tasks, "fault", self._lose(fault, paced()))
        if wait_ms := self._throttle(keys):
            return spawn(self._broker.tasks, "fault", self._clock.sleep_ms(wait_ms)).and_then(lambda _: paced())
        return paced()

    async def _lose(self, fault: Fault, stored: Promise[T]) -> T:
        """Wait until a publish is stored, and then drop the connection instead of confirming it."""
        try:
            await stored.wait()
        except PlaitError:  # as during an election: there is no confirmation to lose
            self._faults.refund(fault)  # so this publish does not count as one that the fault has hit
            raise
        self._drop()
        await self._clock.sleep_ms(CLOSE_MS)
        raise OutcomeUnknown("an injected fault lost the confirmation; the publish may or may not be stored")

    def _throttle(self, keys: Sequence[str]) -> int:
        """If a throttle hits, pause the connection.

        Return the ms that the caller must wait itself, which is 0 unless there is no connection to pause.
        """
        fault = self._faults.strike("throttle", *keys)
        if fault is None:
            return 0
        if self._slow_down is None:
            return fault.delay_ms
        self._slow_down(fault.delay_ms)
        return 0

    def _drop(self) -> None:
        if self._abort is not None:
            self._is_dropped = True
            self._abort()


def _disconnected_error() -> Unavailable:
    return Unavailable("an injected fault dropped the connection; nothing was stored")
