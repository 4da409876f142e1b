"""The leader's side of a credit pool (node/routing/credit_pool.py).

A consumer of several partitions has a *share* of its prefetch in each. The share is its `Consumer.prefetch` here,
and the leader refills it after an ack like any other. The consumer's node moves credit between the shares, and
needs two facts for that: how much of a share is in use, and whether records wait for more.

The leader reports only changes, so a partition that keeps up, or that keeps a backlog, reports nothing. It does
not withdraw a request for credit when other consumers have taken the records, because that would cost a report to
every busy consumer for each record. The request ends when the consumer has credit here that it does not use.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from msgspec import Struct

BLOCKED_MS = 100
"""How long a partition asks for no credit after it could not use some, although records were waiting.

That happens while a suspect is isolated, for example. Two such partitions would otherwise pass credit back and
forth without a pause.
"""
LARGE_SHARE_RECORDS = 8
BURST_MS = 50
"""How long records wait for a share of at least LARGE_SHARE_RECORDS before the partition asks for more.

The consumer has work meanwhile, and its acks usually clear a burst for less than it costs to move credit.
"""


class ShareChange(NamedTuple):
    """What a consumer's node tells a leader about the consumer's share."""

    serial: int
    """Numbers the changes of one share."""
    limit: int
    is_pool_empty: bool = False
    """Answers `ShareReport.awaits_answer`: there is no credit to give."""


class ShareReport(NamedTuple):
    """What a leader tells a consumer's node about the consumer's share."""

    serial: int
    """That of the last change that the leader has seen."""
    used: int
    """The records that the consumer holds in this partition, or is about to get."""
    wants_credit: bool
    awaits_answer: bool
    """Whether consumers of lower priority wait until this one has got credit, or is known to have none."""


class Share(Struct):
    """The state of one consumer's share at the leader."""

    report: Callable[[ShareReport], None]
    serial: int
    is_pool_empty: bool = False
    """Whether the consumer's node has answered the current request by saying that it has no credit to give."""
    wants_credit: bool = False
    has_waiting_records: bool = False
    """Whether this turn left records that the consumer may take."""
    was_served: bool = False
    """Whether this turn assigned records to the consumer."""
    ask_at_ms: int | None = None
    """When to ask for credit, if records wait until then."""
    _blocked_until_ms: int = 0
    _reported: ShareReport | None = None

    def end_turn(self, now_ms: int, limit: int, used: int, is_ranked: bool) -> None:
        """Report what has changed. Another turn is needed at `ask_at_ms`."""
        if self.was_served:
            self._blocked_until_ms = 0
        if used < limit:
            self._end_request(now_ms)
        elif not self.has_waiting_records:
            self.ask_at_ms = None
        elif not self.wants_credit:
            # Consumers of lower priority may be waiting for the answer.
            self._request(now_ms, may_wait=limit >= LARGE_SHARE_RECORDS and not is_ranked)
        self.has_waiting_records = False
        self.was_served = False
        awaits_answer = self.wants_credit and is_ranked and not self.is_pool_empty
        # Up to the limit, the consumer's node need not know how much is in use.
        state = ShareReport(self.serial, max(used, limit), self.wants_credit, awaits_answer)
        if state != self._reported:
            self._reported = state
            self.report(state._replace(used=used))

    def _request(self, now_ms: int, *, may_wait: bool) -> None:
        if self.ask_at_ms is None:
            earliest_ms = now_ms + BURST_MS if may_wait else now_ms
            self.ask_at_ms = max(earliest_ms, self._blocked_until_ms)
        if now_ms >= self.ask_at_ms:
            self.wants_credit = True
            self.ask_at_ms = None

    def _end_request(self, now_ms: int) -> None:
        self.ask_at_ms = None
        if self.has_waiting_records and self.was_served:  # a turn's work is limited, so the next one continues
            return
        if self.has_waiting_records:
            self._blocked_until_ms = now_ms + BLOCKED_MS
        self.wants_credit = False
        self.is_pool_empty = False
