"""Leadership changes are counted and logged in aggregate."""

from __future__ import annotations

from dataclasses import dataclass
from typing import cast

from structlog.testing import capture_logs

from node.raft_groups.leadership_log import REPORT_MS, LeadershipLog
from replication.group.driver import Group
from replication.machine.interface import Role, RoleChange
from replication.runtime.environment import NS_PER_MS


@dataclass
class Named:
    group: int


def change(log: LeadershipLog, group: int, role: Role, ready: bool = False) -> None:
    log.on_role_change(cast(Group, Named(group)), RoleChange(1, role, ready))


def test_leaderships_are_counted_once_each() -> None:
    log = LeadershipLog(alone=lambda: False)
    for _ in range(2):
        change(log, 1, Role.LEADER)
        change(log, 1, Role.LEADER, ready=True)
        change(log, 2, Role.LEADER, ready=True)
    change(log, 2, Role.FENCED)
    change(log, 3, Role.FOLLOWER)
    assert (log.gained, log.lost, log.fenced, log.leads) == (3, 2, 1, 1)
    log.forget(1)
    assert log.leads == 0


def test_changes_are_aggregated_into_one_log_line() -> None:
    log = LeadershipLog(alone=lambda: False)
    now_ns = REPORT_MS * NS_PER_MS
    with capture_logs() as lines:
        for group in range(1_000):
            change(log, group, Role.LEADER, ready=True)
        log.report(now_ns)
        for group in range(500):
            change(log, group, Role.FOLLOWER)
        log.report(now_ns + 1)
        log.report(2 * now_ns)
        log.report(3 * now_ns)
    assert [line for line in lines if line["log_level"] == "info"] == [
        {"gained": 1_000, "lost": 0, "leads": 1_000, "event": "leaderships changed", "log_level": "info"},
        {"gained": 0, "lost": 500, "leads": 500, "event": "leaderships changed", "log_level": "info"},
    ]


def test_single_node_logs_no_changes() -> None:
    log = LeadershipLog(alone=lambda: True)
    change(log, 1, Role.LEADER, ready=True)
    with capture_logs() as lines:
        log.report(10 * REPORT_MS * NS_PER_MS)
    assert not lines
