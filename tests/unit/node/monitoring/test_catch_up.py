"""Readiness of a follower whose leader commits one entry per millisecond in every group."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from node.monitoring.catch_up import TARGETS_MAX, CatchUpCheck
from replication.machine.interface import Role
from replication.runtime.promise import resolved


def now_ms():
    return round(trio.current_time() * 1_000)


class Follower:
    core, role, leader_node = object(), Role.FOLLOWER, 1
    membership = SimpleNamespace(voters={1: 1, 2: 2})

    def __init__(self, lag_ms):
        self.lag_ms = lag_ms

    @property
    def applied_index(self):
        return now_ms() - self.lag_ms

    def has_quorum(self, is_up):
        return True


@pytest.mark.parametrize(("groups", "lag_ms"), [(3, 50), (3, 2_500), (TARGETS_MAX + 1, 50)])
async def test_node_becomes_ready_although_its_replicas_always_lag(autojump_clock, groups, lag_ms):
    def call(node, channel, head, timeout_ms):
        first = head[0] + 1 if head else 0
        return resolved(([[group, now_ms()] for group in range(first, groups)][:TARGETS_MAX], []))

    async def sleep_ms(duration_ms):
        await trio.sleep(duration_ms / 1e3)

    clock = Mock(monotonic_ns=lambda: now_ms() * 1_000_000, sleep_ms=sleep_ms)
    peers = SimpleNamespace(nodes_known=lambda: [1], serve=lambda *_: None, is_up=lambda node: True, call=call)
    registry = SimpleNamespace(node_id=2, opened={group: Follower(lag_ms) for group in range(groups)})
    health, began_ms = SimpleNamespace(catching_up=""), now_ms()
    with trio.fail_after(20):
        await CatchUpCheck(clock, health, peers, registry).run()
    assert not health.catching_up
    assert now_ms() - began_ms >= lag_ms
