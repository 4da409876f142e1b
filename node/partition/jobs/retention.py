"""Forgets a queue's ended jobs after `keep_jobs_ms`, or sooner if they exceed `keep_jobs_bytes`."""

from __future__ import annotations

from typing import Any

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.partition.proposal_queue import ProposalQueue
from node.state.commands import jobs as job_commands
from node.state.jobs.ledger import Ledger
from plait.wire.errors import PlaitError

RETRY_MS = 1_000
KEEP_MS_MIN = 1_000
"""The link to an unfinished copy is renewed each time that it would be forgotten, which takes a log entry."""


class JobRetention:
    """Proposes one command at a time, for one Raft term."""

    def __init__(self, proposals: ProposalQueue) -> None:
        self._proposals = proposals
        self._is_forgetting = False
        self._not_before_ms = 0

    def next_ms(self, ledger: Ledger, queue: Topic) -> int | None:
        """Return the log time at which jobs can be forgotten, which is 0 if they are over the size limit."""
        keep_ms, keep_bytes = _limits(queue)
        if self._is_forgetting or not ledger.generations:
            return None
        due_ms = 0 if ledger.size_bytes > keep_bytes else ledger.generations[0].latest_ms + keep_ms + 1
        return max(due_ms, self._not_before_ms)

    def check(self, ledger: Ledger, queue: Topic, log_time_ms: int, *, may_delete_by_age: bool) -> None:
        due_ms = self.next_ms(ledger, queue)
        keep_ms, keep_bytes = _limits(queue)
        is_too_large = ledger.size_bytes > keep_bytes
        if due_ms is None or due_ms > log_time_ms or not (may_delete_by_age or is_too_large):
            return

        def on_result(result: Any) -> None:
            self._is_forgetting = False
            self._not_before_ms = log_time_ms + RETRY_MS if isinstance(result, PlaitError) else 0

        self._is_forgetting = True
        before_ms = log_time_ms - keep_ms if may_delete_by_age else 0
        self._proposals.add(job_commands.forget_jobs(before_ms, keep_bytes), on_result)


def _limits(queue: Topic) -> tuple[int, int]:
    """Return the time, and one partition's share of the size."""
    settings = queue.settings
    assert isinstance(settings, QueueSettings), "only a queue has jobs"
    return max(settings.keep_jobs_ms, KEEP_MS_MIN), settings.keep_jobs_bytes // len(queue.groups)
