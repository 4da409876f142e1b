"""Queue retention: the leader discards messages that are older than the queue's `max_age_ms`.

Ages come from the partition's time index, so retention costs nothing per message and follows a changed setting.

Rule: a message may be discarded late, because the index is sparse, but never early. Leased messages are discarded
too. Pending dead letters and messages that a transaction has locked (HELD) are not.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.model.topic_settings import QueueSettings, Settings
from node.delivery.discard_counts import RETENTION
from node.delivery.record_state import DEAD_LETTER_PENDING, HELD
from node.partition.proposal_queue import ProposalQueue
from node.state.commands import queues
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.errors import PlaitError

CHECK_INTERVAL_MS = 1_000
"""Minimum interval between retention checks of a queue partition."""


class QueueRetention:
    """Proposes one purge step at a time, for one Raft term."""

    __slots__ = ("_is_purging", "_not_before_ms", "_proposals", "_settings", "_state")

    def __init__(self, state: PartitionState, proposals: ProposalQueue, settings: Callable[[], Settings]) -> None:
        self._state = state
        self._proposals = proposals
        self._settings = settings
        self._not_before_ms = 0
        self._is_purging = False

    def next_ms(self) -> int | None:
        """Return the log time of the next check, or None if no message can become too old."""
        max_age_ms = self._max_age_ms()
        if max_age_ms is None or self._is_purging:
            return None
        due_ms = self._state.time_index.trim_due_ms(max_age_ms, retention_bytes=None)
        return None if due_ms is None else max(due_ms, self._not_before_ms)

    def check(self, log_time_ms: int) -> None:
        due_ms = self.next_ms()
        max_age_ms = self._max_age_ms()
        if due_ms is None or max_age_ms is None or due_ms > log_time_ms:
            return
        self._not_before_ms = log_time_ms + CHECK_INTERVAL_MS
        time_index = self._state.time_index
        before = time_index.trim_point(log_time_ms, max_age_ms, retention_bytes=None)  # earlier ones are too old
        youngest_age_ms = log_time_ms - time_index.stored_by_ms(before - 1)
        assert youngest_age_ms >= max_age_ms, "retention must not discard a message early"
        first = self._first_unlocked(before)
        if first < before:
            self._purge(first, before)

    def _max_age_ms(self) -> int | None:
        settings = self._settings()
        return settings.max_age_ms if isinstance(settings, QueueSettings) else None

    def _first_unlocked(self, before: int) -> int:
        """Return the first unsettled offset that a purge can remove, or one at or after `before` if there is none.

        A purge spares pending dead letters and HELD records. If only those are too old, every check would start a
        purge that removes nothing, so they are skipped here.
        """
        window = self._state.shared[QUEUE_SUBSCRIPTION].window
        for first, _, state in window.states:
            if first >= before or state.kind not in (DEAD_LETTER_PENDING, HELD):
                return first
        return window.end  # from here on, records were never delivered, so none is locked

    def _purge(self, first: int, before: int) -> None:
        """Purge the offsets from `first` up to `before` in steps. Stop on an error, or if the setting changes."""
        max_age_ms = self._max_age_ms()

        def on_step(result: Any) -> None:
            self._is_purging = False
            if not isinstance(result, PlaitError) and self._max_age_ms() == max_age_ms:
                _, resume_at, is_complete = result
                if not is_complete:
                    self._purge(resume_at, before)

        self._is_purging = True
        step = queues.purge_step(QUEUE_SUBSCRIPTION, first, before, leased=True, reason=RETENTION)
        self._proposals.add(step, on_step)
