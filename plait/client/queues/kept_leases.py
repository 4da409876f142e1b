"""Keeps a consumer's leases when its node shuts down, or its client moves or is redirected to another host.

1. The consumer sends KEEP_LEASES. If it is too slow for that, a stopping node keeps the leases by itself.
2. In the *gap* that follows, the leases belong to no consumer and run toward their timeout. Settlements wait.
3. The consumer attaches again, throttled. It sends the settlements, renews the leases and *adopts* them, so that
   they count against its prefetch and end with its new connection. Then deliveries resume.

Any other end of a connection loses the leases, because the broker takes it for a crash.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from plait.client.messages.leases import SETTLE_FRAME_RANGES_MAX, LeasedRange, Settlement
from plait.client.network.connection import Connection, Reply
from plait.client.runtime.backoff import JitteredBackoff
from plait.wire.native.requests.core import AdoptLeases, Settle
from plait.wire.native.responses import Ok


@dataclass(eq=False, slots=True)
class Gap:
    """The time between two attachments of a consumer whose leases are kept."""

    waiting: list[tuple[Settlement, Settle]] = field(default_factory=list)
    is_begun_by_broker: bool = False
    """If so, the broker has not read the requests that it has left unanswered."""


class Adoption:
    """Gives the kept leases to a consumer that has just attached, and retries until it is cancelled."""

    def __init__(self, connection: Connection, tag: int, on_answered: Callable[[], None]) -> None:
        """`on_answered` is called once every request has had a response. It does not wait for the retries."""
        self._connection = connection
        self._tag = tag
        self._on_answered = on_answered
        self._backoff = JitteredBackoff(connection.environment.random)
        self._unanswered = 0
        self._is_cancelled = False

    @property
    def is_answered(self) -> bool:
        return not self._unanswered

    def start(self, ranges: Mapping[int, Sequence[LeasedRange]]) -> None:
        """`ranges` has the unsettled records, by partition."""
        for partition, leased in ranges.items():
            for at in range(0, len(leased), SETTLE_FRAME_RANGES_MAX):
                request = AdoptLeases(self._tag, partition, leased[at : at + SETTLE_FRAME_RANGES_MAX])
                self._unanswered += 1
                self._connection.post(request, partial(self._on_first_response, request))

    def cancel(self) -> None:
        self._is_cancelled = True
        self._unanswered = 0

    def _on_first_response(self, request: AdoptLeases, reply: Reply) -> None:
        if self._is_cancelled:
            return
        self._unanswered -= 1
        self._on_response(request, reply)
        if self.is_answered:
            self._on_answered()

    def _on_response(self, request: AdoptLeases, reply: Reply) -> None:
        if not isinstance(reply, Ok) and reply.retriable:
            self._connection.timers.call_later(self._backoff.next_s(), partial(self._retry, request))

    def _retry(self, request: AdoptLeases) -> None:
        if not self._is_cancelled:
            self._connection.post(request, partial(self._on_response, request))
