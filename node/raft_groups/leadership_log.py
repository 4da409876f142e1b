"""Count and log the leaderships that this node gains and loses.

A failover can change thousands of leaders in a second, so single changes are logged at debug level and only totals
at info level.
"""

from __future__ import annotations

from collections.abc import Callable

import structlog

from replication.group.driver import Group
from replication.machine.interface import Role, RoleChange
from replication.runtime.environment import NS_PER_MS

REPORT_MS = 1_000
"""Minimum interval between leadership summaries in the log."""

_logger = structlog.get_logger("plait.node")


class LeadershipLog:
    """Counts leadership changes for metrics and periodic log summaries."""

    def __init__(self, alone: Callable[[], bool]) -> None:
        """`alone` returns True in a single-node cluster, where no summaries are logged."""
        self._alone = alone
        self.gained = 0
        self.lost = 0
        self.fenced = 0
        """Total replicas taken out of service after a failure."""
        self._leads: dict[int, None] = {}  # the ids of the Raft groups that this node leads, used as a set
        self._reported = (0, 0)
        self._reported_ns = 0

    @property
    def leads(self) -> int:
        """The number of groups that this node currently leads."""
        return len(self._leads)

    def on_role_change(self, group: Group, change: RoleChange) -> None:
        was_leader = group.group in self._leads
        # A new leader is ready once it has applied the first entry of its own term.
        is_leader = change.role is Role.LEADER and change.ready
        if change.role is Role.FENCED:
            self.fenced += 1
        if is_leader and not was_leader:
            self._leads[group.group] = None
            self.gained += 1
            _logger.debug("group is led here", group=group.group, term=change.term)
        elif was_leader and not is_leader:
            del self._leads[group.group]
            self.lost += 1
            _logger.debug("group is not led here any more", group=group.group, term=change.term)

    def forget(self, group_id: int) -> None:
        """Stop counting a group whose local replica was closed."""
        self._leads.pop(group_id, None)

    def report(self, now_ns: int) -> None:
        """Log a summary of leadership changes, at most once per REPORT_MS."""
        totals = (self.gained, self.lost)
        if self._alone() or totals == self._reported or now_ns - self._reported_ns < REPORT_MS * NS_PER_MS:
            return
        reported_gained, reported_lost = self._reported
        gained = self.gained - reported_gained
        lost = self.lost - reported_lost
        self._reported = totals
        self._reported_ns = now_ns
        _logger.info("leaderships changed", gained=gained, lost=lost, leads=self.leads)
