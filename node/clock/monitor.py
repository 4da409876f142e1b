"""Compares the nodes' clocks, sets this node's time, and starts a grace period when it jumps forward.

During a grace period, an operator can still correct a wrong clock without losing messages.

A `Reading` has two times: `system_ms` from the operating system, and `cluster_ms`, the time that the node uses.
That time `is_agreed` if a majority of the nodes agrees on it, or did so earlier. `agree(a, b)` tests whether two
times are nearly equal.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import structlog

from node.clock.agreement import Reading, agree, choose_time
from node.clock.cluster_clock import STEP_MS, ClusterClock
from node.clock.time_file import read_time, write_time
from plait.wire.errors import BadRequest, PlaitError
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.environment import NS_PER_MS, Environment
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, resolved

CHANNEL = "clock"
CHECK_MS = 1_000
COMPARE_MS = 5_000
"""Interval between comparisons while nothing is wrong. Otherwise every check compares."""
ROUND_TRIP_MS_MAX = 2_000
FIRST_PEER_MS = 3_000
"""How long a node that has no stored time waits for a peer's."""
POLL_MS = 10
SAVE_MS = 60_000
DOWNTIME_MS = 1_800_000
"""Apparent downtime beyond which the clock may be wrong."""
GRACE_MS = 3_600_000
_THREAD_QUEUE = "identity"
"""The queue of blocking calls on which the stored time is read and written."""

_logger = structlog.get_logger("plait.clock")


class ReadClock(Message):
    """The response's head is the node's `Reading`. Values after its last field are ignored."""

    TAG = "read"


class ClockMonitor:
    def __init__(self, environment: Environment, clock: ClusterClock, peers: Peers) -> None:
        self._environment = environment
        self._clock = clock
        self._peers = peers
        self.voters: Callable[[Iterable[int]], list[int]] = list
        """Picks the peers whose clocks count. The default, `list`, keeps them all."""
        self._is_first_comparison = True  # a jump in the first comparison may be just downtime
        self._is_time_guessed = True  # until a time is read from disk or agreed; a guess is never stored
        self._is_system_clock_wrong = False  # as of the last comparison
        self._is_saving = False
        self._next_save_ns = 0
        peers.serve(CHANNEL, self._serve)

    @property
    def error_ms(self) -> int:
        """By how much the system clock is ahead of the node's time, or 0 if they agree."""
        reading = self._reading()
        return 0 if agree(reading.system_ms, reading.cluster_ms) else reading.system_ms - reading.cluster_ms

    @property
    def grace_ms(self) -> int:
        return max(0, self._clock.status.grace_until_ns - self._clock.monotonic_ns()) // NS_PER_MS

    async def start(self) -> None:
        """Find a time that is safe to use. In a cluster, call `compare` once a majority is up."""
        clock = self._clock
        peers = self._peers
        stored = await self._environment.tasks.offload(_THREAD_QUEUE, partial(read_time, self._environment.disk))
        if stored is not None:
            self._is_time_guessed = False
            # Continue from the old time, so that the first comparison sees the downtime as a jump forward.
            clock.set(stored.cluster_ms)
            self._adopt_jump(stored)  # resumes any grace period that was running before the restart
        until_ns = clock.monotonic_ns() + FIRST_PEER_MS * NS_PER_MS
        if stored is None:  # wait for a peer that can tell the time
            while peers.nodes_known() and not peers.nodes_up() and clock.monotonic_ns() < until_ns:
                await self._sleep(POLL_MS)
        # With a stored time and peers, the caller compares later, once a majority is up.
        if stored is None or not peers.nodes_known():
            await self.compare()

    async def run(self, on_check: Callable[[], None]) -> None:
        compared_ns = self._clock.monotonic_ns()
        while True:
            on_check()
            await self._sleep(CHECK_MS)
            is_due = self._clock.monotonic_ns() - compared_ns >= COMPARE_MS * NS_PER_MS
            if is_due or self.error_ms or not self._clock.status.is_agreed:
                if not await self._agrees_with_first_shard():
                    await self.compare()
                compared_ns = self._clock.monotonic_ns()

    async def _agrees_with_first_shard(self) -> bool:
        """Return whether this node has the same time as its host's first shard, and so can skip a comparison.

        Shards share a clock, so one comparison for each host is enough while nothing is wrong.
        """
        first_shard = self._peers.hosts.first_shard
        if first_shard == self._peers.identity.node_id or self.error_ms or not self._clock.status.is_agreed:
            return False
        answer = await self._ask(first_shard).wait()
        if answer is None or not answer.is_agreed or self._is_system_clock_wrong:
            return False
        shard_now = answer.after(self._clock.monotonic_ns() // NS_PER_MS)
        if not agree(shard_now.cluster_ms, self._clock.wall_ms()):
            return False
        self._save_if_due()
        return True

    async def compare(self) -> None:
        """Read the peers' clocks, and set this node's time to the one that they agree on."""
        clock = self._clock
        status = self._clock.status
        requests = [self._ask(node) for node in self.voters(self._peers.nodes_up())]
        answers = [await request.wait() for request in requests]
        own = self._reading()
        now_ms = clock.monotonic_ns() // NS_PER_MS
        others = [answer.after(now_ms) for answer in answers if answer is not None]
        voter_count = len(self.voters(self._peers.nodes_known())) + 1  # including this node
        time_ms, is_agreed = choose_time([own, *others], voter_count, self._is_time_guessed)
        if is_agreed:
            self._is_time_guessed = False
        clock.set(time_ms)
        status.is_agreed = is_agreed
        if not agree(time_ms, own.cluster_ms):
            self._on_jump(own.cluster_ms, time_ms, others)
        self._is_first_comparison = False
        self._report_error()
        self._save_if_due()

    def _save_if_due(self) -> None:
        clock = self._clock
        if clock.monotonic_ns() >= self._next_save_ns and not self._is_saving and not self._is_time_guessed:
            self._is_saving = True
            self._next_save_ns = clock.monotonic_ns() + SAVE_MS * NS_PER_MS
            self._environment.tasks.spawn("clock/save", self._save)

    def _on_jump(self, from_ms: int, to_ms: int, others: list[Reading]) -> None:
        """Record a jump of this node's time. If peers already have the new time, share their grace period."""
        status = self._clock.status
        jump_ms = to_ms - from_ms
        status.steady_since_ns = self._clock.monotonic_ns()
        self._next_save_ns = 0  # the new time is due to be saved at once
        confirming = [peer for peer in others if peer.is_agreed and agree(peer.cluster_ms, to_ms)]
        # A jump forward of up to this size starts no grace period.
        harmless_ms = DOWNTIME_MS if self._is_first_comparison else STEP_MS
        if confirming:
            self._adopt_jump(max(confirming, key=lambda peer: peer.grace_ms))
        elif jump_ms > harmless_ms:
            self._record_jump(jump_ms, to_ms, GRACE_MS)
            _logger.warning(
                "the time has jumped forward, after long downtime or a clock error; older data is not deleted by "
                "age during the grace period",
                jump_s=jump_ms // 1_000,
                grace_s=GRACE_MS // 1_000,
            )
        elif jump_ms < -STEP_MS:
            # Keep any running grace period, because a jump back may undo only one of several jumps forward.
            self._record_jump(jump_ms, to_ms, self.grace_ms)
            _logger.warning("the time has jumped back", jump_s=-jump_ms // 1_000)
        elif not self.grace_ms:
            # The jump is harmless, so only note its size. During a grace period, the jump that began it is kept.
            status.jump_ms = jump_ms

    def _adopt_jump(self, reading: Reading) -> None:
        """Take over the last jump, and what is left of its grace period, from a peer's or the stored reading."""
        self._record_jump(reading.jump_ms, reading.jumped_to_ms, reading.grace_ms)

    def _record_jump(self, jump_ms: int, jumped_to_ms: int, grace_ms: int) -> None:
        status = self._clock.status
        status.jump_ms = jump_ms
        status.jumped_to_ms = jumped_to_ms
        status.grace_until_ns = self._clock.monotonic_ns() + grace_ms * NS_PER_MS if grace_ms else 0

    def _report_error(self) -> None:
        error_ms = self.error_ms
        was_wrong = self._is_system_clock_wrong
        self._is_system_clock_wrong = error_ms != 0
        if self._is_system_clock_wrong and not was_wrong:
            _logger.warning("the system clock is wrong, and is not used; correct it", ahead_s=error_ms // 1_000)
        elif was_wrong and not self._is_system_clock_wrong:
            _logger.info("the system clock is right again")

    def _reading(self) -> Reading:
        clock = self._clock
        status = self._clock.status
        return Reading(
            clock.system.wall_ms(),
            clock.wall_ms(),
            status.is_agreed,
            status.jump_ms,
            status.jumped_to_ms,
            self.grace_ms,
        )

    def _ask(self, node: int) -> Promise[Reading | None]:
        """Resolve with a peer's reading, or with None if it gives none in time.

        Readings are taken at different moments, so each is converted to what the peer would have read when this
        node's monotonic clock was 0. `reading.after(monotonic now)` then gives the peer's present time.
        """
        answer: Promise[Reading | None] = Promise()
        sent_ms = self._clock.monotonic_ns() // NS_PER_MS

        def on_response(done: Promise[Any]) -> None:
            trip_ms = self._clock.monotonic_ns() // NS_PER_MS - sent_ms
            if isinstance(done.error, PlaitError) or trip_ms > ROUND_TRIP_MS_MAX:
                answer.resolve(None)
            else:
                head, _ = done.result()
                reading = Reading(*head[: len(Reading._fields)])
                taken_ms = sent_ms + trip_ms // 2  # assume that the peer read its clock halfway
                answer.resolve(reading.after(-taken_ms))

        self._peers.call(node, CHANNEL, ReadClock().to_head(), timeout_ms=ROUND_TRIP_MS_MAX).then(on_response)
        return answer

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        if parse(head, ReadClock) is None:
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}")
        return resolved((list(self._reading()), ()))

    async def _save(self) -> None:
        environment = self._environment
        await environment.tasks.offload(_THREAD_QUEUE, partial(write_time, environment.disk, self._reading()))
        self._is_saving = False

    async def _sleep(self, duration_ms: int) -> None:
        await self._clock.sleep_ms(duration_ms)
