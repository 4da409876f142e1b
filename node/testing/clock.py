"""Moves a node's wall clock. Monotonic time is left alone, so connections and Raft notice nothing."""

from __future__ import annotations

from collections.abc import Callable

from cluster.model.topic_settings import has_dead_letter_target
from node.clock.cluster_clock import STEP_MS
from node.node import Node
from node.partition.actor import Partition
from node.partition.mailbox import Alarm
from plait.wire.errors import BadRequest, TimedOut
from replication.runtime.environment import NS_PER_MS, Clock

SETTLE_MS = 60_000
"""Timeout for the effects of one step."""
WRITES_MS = 2_000
"""How long a step waits for the writes of a partition to end, which a busy publisher may never let them."""
EXACT_STEPS = 200
"""After this many steps, each covers at least the same fraction of the whole duration."""
OFFSET_MS_MAX = 100 * 365 * 86_400_000


class MovableClock:
    """Implements `Clock`."""

    def __init__(self, system: Clock, offset_ms: int) -> None:
        self.offset_ms = offset_ms
        self.monotonic_ns = system.monotonic_ns
        self.sleep_until = system.sleep_until
        self.sleep_ms = system.sleep_ms
        self._system = system

    def wall_ms(self) -> int:
        return self._system.wall_ms() + self.offset_ms


async def advance(node: Node, clock: MovableClock, duration_ms: int) -> None:
    """Move the clock forward, and wait until all that fell due has taken effect.

    It stops at the deadlines of queues that dead-letter, because a dead letter's next TTL begins there. Nothing is
    delivered meanwhile, since the next step would end the lease before its consumer could answer.
    """
    if len(node.metadata.catalogue.nodes()) > 1:
        raise BadRequest("time can be moved only on a single node")
    if clock.offset_ms + duration_ms > OFFSET_MS_MAX:
        raise BadRequest("time can be moved by at most 100 years")
    node.clock.status.grace_until_ns = 0  # a restart after an earlier advance looks like a wrong clock
    until_ms, steps = clock.offset_ms + duration_ms, 0
    try:
        await _settle(node, 0)
        while (left_ms := until_ms - clock.offset_ms) > 0:
            deadlines = (_deadline_ms(each) for each in _leaders(node) if _dead_letters(each))
            next_ms = min((each + 1 - clock.wall_ms() for each in deadlines if each is not None), default=left_ms)
            step_ms = min(left_ms, max(next_ms, 1 if steps < EXACT_STEPS else duration_ms // EXACT_STEPS, 1))
            clock.offset_ms, steps = clock.offset_ms + step_ms, steps + 1
            node.clock.set(clock.wall_ms())
            await _settle(node, step_ms)
    finally:
        for partition in node.replicas.all_partitions():
            partition.policy.apply_settings(partition.topic.settings)
            partition.schedule_turn()


async def rewind(node: Node, clock: MovableClock) -> None:
    """Return to the real time, in the way that a node recovers from a wrong clock."""
    if not clock.offset_ms:
        return
    clock.offset_ms, status = 0, node.clock.status
    node.clock.set(clock.wall_ms())

    def find_ahead() -> str:
        node.rewind_if_ahead()
        strings = node.replicas.string_replica
        times = node.metadata.catalogue.log_time_ms, strings.state.log_time_ms if strings else 0
        return "the correction of the time" if max(times) > node.clock.wall_ms() else ""

    status.step_ms = 0
    try:
        await _until_done(node, find_ahead, pause_ms=5)
    finally:
        status.step_ms = STEP_MS


def _leaders(node: Node) -> list[Partition]:
    return [each for each in node.replicas.all_partitions() if each.leader is not None]


def _dead_letters(partition: Partition) -> bool:
    return has_dead_letter_target(partition.topic.settings) or bool(partition.state.topic_subscriptions)


def _deadline_ms(partition: Partition) -> int | None:
    deadlines = (shared.next_deadline_ms() for shared in partition.state.shared.values())
    return min((each for each in deadlines if each is not None), default=None)


async def _settle(node: Node, step_ms: int) -> None:
    now_ms = node.clock.wall_ms()
    for partition in _leaders(node):
        assert partition.leader is not None, "it leads"
        partition.policy.paused = True
        partition.log_clock.reset()
        partition.leader.postpone_polls(step_ms)
        partition.retention.next_trim_ns = 0
        partition.post(Alarm(), always=True)

    def find_busy() -> str:
        busy = ""
        for each in _leaders(node):
            if (deadline_ms := _deadline_ms(each)) is not None and deadline_ms <= now_ms:
                each.post(Alarm(), always=True)
                busy = each.name
            is_writing = (each.mailbox_size or len(each.leader.proposals)) if each.leader is not None else False
            if _moves_dead_letters(each) or (is_writing and node.clock.wall_ms() < now_ms + WRITES_MS):
                busy = each.name
        return busy

    await _until_done(node, find_busy, pause_ms=1)


def _moves_dead_letters(partition: Partition) -> bool:
    """Return whether dead letters are on their way, and not waiting for a full or missing queue."""
    state = partition.state
    if state.is_queue:
        return bool(state.outbox.records and not partition.movers.dead_letter_problem)
    problem = partition.subscription_sync.dead_letter_problem
    return any(
        each.outbox.records and not problem(each.subscription_id) for each in state.topic_subscriptions.values()
    )


async def _until_done(node: Node, find_busy: Callable[[], str], pause_ms: int) -> None:
    until_ns = node.clock.monotonic_ns() + SETTLE_MS * NS_PER_MS
    while busy := find_busy():
        if node.clock.monotonic_ns() >= until_ns:
            raise TimedOut(f"the time has moved, but {busy} did not catch up within {SETTLE_MS // 1_000} s")
        await node.clock.sleep_ms(pause_ms)
