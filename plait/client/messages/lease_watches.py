"""Tells the application that a message which it is working on has lost its lease. Does no I/O.

A consumer has one timer for all its watches, so a watch costs only a dict entry.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from functools import partial

from plait.client.messages.types import Leased
from plait.client.runtime.event_loop import EventLoop
from plait.client.runtime.timers import Timers

EARLY_FRACTION = 0.05
"""A lease that was not renewed counts as lost this fraction of its duration early, because timers fire late."""

_logger = logging.getLogger("plait")


class _Watch:
    __slots__ = ("callback", "message", "on_cancel")

    def __init__(
        self, message: Leased, callback: Callable[[], None], on_cancel: Callable[[], None] | None
    ) -> None:
        self.on_cancel = on_cancel
        self.message = message
        self.callback = callback


class LeaseWatches:
    """The watches of one consumer."""

    def __init__(self, loop: EventLoop, timers: Timers, lease_ms: int) -> None:
        self._loop = loop
        self._timers = timers
        self._early_s = lease_ms / 1000 * EARLY_FRACTION
        self._watches: dict[_Watch, None] = {}
        self._check_at_s = math.inf  # when the earliest timer fires

    def __bool__(self) -> bool:
        return bool(self._watches)

    def add(
        self, message: Leased, callback: Callable[[], None], on_cancel: Callable[[], None] | None = None
    ) -> Callable[[], None]:
        """Watch a message, and return a function that ends the watch. `callback` never runs within this call."""
        watch = _Watch(message, callback, on_cancel)
        self._watches[watch] = None
        end_s = message.lease.end_s(message.offset)
        if end_s == -math.inf or message.lease.cancelled:  # the client may be closed, and then runs no timers
            self._loop.call_soon(self.check)
        else:
            self._check_by(end_s - self._early_s)
        return partial(self._watches.pop, watch, None)

    def check(self) -> None:
        """Report the leases that have ended or are about to, and the messages that were cancelled."""
        now_s = self._loop.time()
        next_s = math.inf
        for watch in list(self._watches):
            message = watch.message
            lost_at_s = message.lease.end_s(message.offset) - self._early_s
            if lost_at_s <= now_s:
                self._report(watch)
                continue
            next_s = min(next_s, lost_at_s)
            if watch.on_cancel is not None and message.lease.is_cancelled(message.offset):
                on_cancel, watch.on_cancel = watch.on_cancel, None
                _call_if_open(message, on_cancel)
        self._check_by(next_s)

    def report_all(self) -> None:
        """Report every lease, because the consumer is about to give them up."""
        for watch in list(self._watches):
            self._report(watch)

    def _report(self, watch: _Watch) -> None:
        if watch not in self._watches:  # an earlier callback has ended it
            return
        del self._watches[watch]
        _call_if_open(watch.message, watch.callback)

    def _check_by(self, when_s: float) -> None:
        if when_s < self._check_at_s:
            self._check_at_s = when_s
            self._timers.call_at(when_s, partial(self._on_timer, when_s))

    def _on_timer(self, when_s: float) -> None:
        if when_s == self._check_at_s:  # otherwise an earlier timer has replaced this one
            self._check_at_s = math.inf
            self.check()


def _call_if_open(message: Leased, callback: Callable[[], None]) -> None:
    if message._is_open():
        try:
            callback()
        except Exception:  # it must not end the connection's task
            _logger.exception("The callback of watch_lease failed.")
