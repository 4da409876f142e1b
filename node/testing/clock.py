"""Moves the nodes' wall clock. Monotonic time is left alone, so connections and Raft notice nothing.

Time moves in *steps*, which a test broker's nodes share through an event log. `partition.leader` is None on a
follower.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from cluster.model.topic_settings import has_dead_letter_target
from node.clock.cluster_clock import STEP_MS
from node.node import Node
from node.partition.actor import Partition
from node.partition.mailbox import Alarm
from node.testing.event_log import EventLog
from plait.wire.errors import BadRequest, PlaitError, TimedOut
from replication.peers.channels import Response
from replication.runtime.environment import NS_PER_MS, Clock
from replication.runtime.peer_messages import Message
from replication.runtime.promise import Promise, resolved

CHANNEL = "testing-clock"
PEER_MS = 1_000
"""Timeout for a peer's progress. The request is repeated until the peer responds or is down."""
SETTLE_MS = 60_000
"""Timeout for the effects of one step."""
WRITES_MS = 2_000
"""How long a step waits for a partition's pending writes. With a busy publisher they might never end."""
EXACT_STEPS = 200
"""How many steps of one `advance` stop exactly at a deadline.

Each later step covers at least 1/EXACT_STEPS of the duration, which bounds the number of steps.
"""
OFFSET_MS_MAX = 100 * 365 * 86_400_000


class AskProgress(Message):
    """The response is Progress."""

    IGNORES_EXTRA = True
    now_ms: int
    """The moved time with which the peer must catch up."""


class Progress(Message):
    """How far one node has caught up with the time."""

    busy: str
    """What the step still waits for, usually the name of a partition, or ""."""
    deadlines_ms: list[int]
    """The next deadline of each partition that dead-letters."""
    led: list[str]
    """The names of the partitions that the node leads."""
    followed: list[str]
    """The names of its other partitions."""


class MovableClock:
    """Implements `Clock`. Each reading checks the event log, so a step reaches even an isolated node at once."""

    def __init__(self, system: Clock, log: EventLog) -> None:
        self.offset_ms = 0
        self.monotonic_ns = system.monotonic_ns
        self.sleep_until = system.sleep_until
        self.sleep_ms = system.sleep_ms
        self.log = log
        self._system = system
        self._node: Node | None = None
        self._follow(log.read())

    def attach(self, node: Node) -> None:
        self._node = node
        if self.log.is_shared:
            node.clock.set(self.wall_ms())
            # Do not compare clocks with the peers: a reading from just before a step would look wrong.
            node.clock_monitor.voters = lambda _: []
            node.peers.serve(CHANNEL, partial(_serve, node))

    def wall_ms(self) -> int:
        self._follow(self.log.read())
        return self._system.wall_ms() + self.offset_ms

    def move(self, step_ms: int, pauses_delivery: bool) -> None:
        self._follow(self.log.append(step_ms, pauses_delivery))

    def pause_delivery(self) -> None:
        self.move(step_ms=0, pauses_delivery=True)

    def resume_delivery(self) -> None:
        self.move(step_ms=0, pauses_delivery=False)

    def _follow(self, events: list[list[Any]]) -> None:
        """Apply the steps that any node has added to the shared event log."""
        for step_ms, pauses_delivery in events:
            self.offset_ms += step_ms
            if self._node is not None:
                self._node.clock.set(self._system.wall_ms() + self.offset_ms)
                if step_ms >= 0:  # only `rewind` takes a negative step
                    for partition in self._node.replicas.all_partitions():
                        _step(partition, step_ms, pauses_delivery)


def _step(partition: Partition, step_ms: int, pauses_delivery: bool) -> None:
    """Resume a partition's deliveries, or else pause them and have it process what the step has made due."""
    if not pauses_delivery:
        partition.policy.apply_settings(partition.topic.settings)  # resets `paused` to its configured value
        partition.schedule_turn()
        return
    partition.policy.paused = True  # on followers too, because one may be elected meanwhile
    partition.retention.next_trim_ns = 0  # lets retention trim at once
    if partition.leader is not None:
        partition.log_clock.reset()
        partition.leader.postpone_polls(step_ms)
        partition.post(Alarm(), always=True)


async def advance(node: Node, clock: MovableClock, duration_ms: int) -> None:
    """Move the clock forward, and wait until all that fell due has taken effect.

    A step ends at each deadline of a queue that dead-letters, because a dead letter's TTL in its next queue counts
    from that moment. Nothing is delivered meanwhile, since the next step would end the lease before its consumer
    could answer.
    """
    if len(node.metadata.catalogue.nodes()) > 1 and not clock.log.is_shared:
        raise BadRequest("time can be moved only on a single node, or with the plait_cluster fixture")
    if clock.offset_ms + duration_ms > OFFSET_MS_MAX:
        raise BadRequest("time can be moved by at most 100 years")
    # After long downtime, a node suspects its clock and pauses deletion by age. End that pause.
    node.clock.status.grace_until_ns = 0
    target_offset_ms = clock.offset_ms + duration_ms
    steps = 0
    try:
        clock.pause_delivery()
        deadlines_ms = await _settle(node)
        while clock.offset_ms < target_offset_ms:
            left_ms = target_offset_ms - clock.offset_ms
            step_ms = left_ms
            if deadlines_ms:
                to_pass_deadline_ms = min(deadlines_ms) + 1 - clock.wall_ms()
                shortest_ms = 1 if steps < EXACT_STEPS else max(1, duration_ms // EXACT_STEPS)
                step_ms = min(left_ms, max(to_pass_deadline_ms, shortest_ms))
            clock.move(step_ms, pauses_delivery=True)
            deadlines_ms = await _settle(node)
            steps += 1
    finally:
        clock.resume_delivery()
    await _ask_peers(node, now_ms=0)  # makes idle peers read the clock, and so resume delivery


async def rewind(node: Node, clock: MovableClock) -> None:
    """Return to the real time, in the way that a node recovers from a wrong clock."""
    if not clock.offset_ms:
        return
    clock.move(-clock.offset_ms, pauses_delivery=False)
    clock.log.truncate()
    status = node.clock.status

    async def find_ahead() -> str:
        """Set back the times that the Raft logs have recorded. Return "" once none is ahead of the clock."""
        node.rewind_if_ahead()
        strings = node.replicas.string_replica
        strings_ms = strings.state.log_time_ms if strings else 0
        latest_ms = max(node.metadata.catalogue.log_time_ms, strings_ms)
        return "the correction of the time" if latest_ms > node.clock.wall_ms() else ""

    # `status.step_ms` is not one of this module's steps. It is how far a log's time may be ahead of the clock
    # before the node corrects it.
    status.step_ms = 0
    try:
        await _until_done(node, find_ahead, pause_ms=5)
    finally:
        status.step_ms = STEP_MS


def _may_dead_letter(partition: Partition) -> bool:
    return has_dead_letter_target(partition.topic.settings) or bool(partition.state.topic_subscriptions)


def _deadline_ms(partition: Partition) -> int | None:
    deadlines = (shared.next_deadline_ms() for shared in partition.state.shared.values())
    return min((deadline_ms for deadline_ms in deadlines if deadline_ms is not None), default=None)


async def _settle(node: Node) -> list[int]:
    """Wait until every partition that can have a leader has caught up. Return the next dead-letter deadlines."""
    now_ms = node.clock.wall_ms()
    reports: list[Progress] = []

    async def find_busy() -> str:
        for _ in range(2):  # a dead letter may have moved to a node that had already responded
            reports[:] = [*await _ask_peers(node, now_ms), _progress(node, now_ms)]
            if busy := _first_busy(reports, len(node.peers.nodes_known())):
                return busy
        return ""

    await _until_done(node, find_busy, pause_ms=5 if node.peers.nodes_known() else 1)
    return [deadline_ms for progress in reports for deadline_ms in progress.deadlines_ms]


def _first_busy(reports: list[Progress], peer_count: int) -> str:
    """Return the name of a partition that is catching up or electing a leader, or "" if there is none."""
    for progress in reports:
        if progress.busy:
            return progress.busy
    if not peer_count:
        return ""
    led = {name for progress in reports for name in progress.led}
    followers = Counter(name for progress in reports for name in progress.followed)
    for name, count in followers.items():
        # `peer_count` leaves out this node, so this asks for followers on at least half of all nodes.
        has_enough_replicas_to_elect = 2 * count > peer_count
        if name not in led and has_enough_replicas_to_elect:
            return name
    return ""


async def _ask_peers(node: Node, now_ms: int) -> list[Progress]:
    reports = []
    for peer in node.peers.nodes_up():
        try:
            head, _ = await node.peers.call(
                peer, CHANNEL, AskProgress(now_ms).to_head(), timeout_ms=PEER_MS
            ).wait()
            reports.append(Progress.from_head(head))
        except PlaitError:
            reports.append(Progress(busy=f"node {peer}", deadlines_ms=[], led=[], followed=[]))
    # Keep the caller waiting until this node and its reachable peers are a majority. It may just have reconnected.
    nodes_up = len(reports) + 1
    cluster_size = len(node.peers.nodes_known()) + 1
    if nodes_up <= cluster_size // 2:
        reports.append(Progress(busy="a majority of the nodes", deadlines_ms=[], led=[], followed=[]))
    return reports


def _serve(node: Node, peer: int, head: list[Any], payload: memoryview) -> Promise[Response]:
    return resolved(_progress(node, AskProgress.from_head(head).now_ms).to_response())


def _progress(node: Node, now_ms: int) -> Progress:
    """Report what this node still has to do for the step that moved the time to `now_ms`."""
    waits_for_writes = node.clock.wall_ms() < now_ms + WRITES_MS  # the clock keeps running after the step
    busy = ""
    deadlines_ms = []
    led = []
    followed = []
    for partition in node.replicas.all_partitions():
        if partition.leader is None:
            followed.append(partition.name)
            continue
        led.append(partition.name)
        deadline_ms = _deadline_ms(partition)
        if deadline_ms is not None and deadline_ms <= now_ms:
            partition.post(Alarm(), always=True)
            busy = partition.name
        elif deadline_ms is not None and _may_dead_letter(partition):
            deadlines_ms.append(deadline_ms)
        has_writes = partition.mailbox_size > 0 or len(partition.leader.proposals) > 0
        if _moves_dead_letters(partition) or (waits_for_writes and has_writes):
            busy = partition.name
    return Progress(busy, deadlines_ms, led, followed)


def _moves_dead_letters(partition: Partition) -> bool:
    """Return whether dead letters are on their way, and not waiting for a full or missing queue."""
    state = partition.state
    if state.is_queue:
        return bool(state.outbox.records and not partition.movers.dead_letter_problem)
    problem = partition.subscription_sync.dead_letter_problem
    return any(
        subscription.outbox.records and not problem(subscription.subscription_id)
        for subscription in state.topic_subscriptions.values()
    )


async def _until_done(node: Node, find_busy: Callable[[], Awaitable[str]], pause_ms: int) -> None:
    """Poll `find_busy`, which names what is still awaited, until it returns "". Raises TimedOut."""
    until_ns = node.clock.monotonic_ns() + SETTLE_MS * NS_PER_MS
    while busy := await find_busy():
        if node.clock.monotonic_ns() >= until_ns:
            raise TimedOut(f"the time has moved, but {busy} did not catch up within {SETTLE_MS // 1_000} s")
        await node.clock.sleep_ms(pause_ms)
