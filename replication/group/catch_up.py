"""Reads a leader's log for followers that are behind, and sends it within the disk budget.

A follower writes these entries to its write-ahead log, ahead of the new entries of its other groups. The time to
its acknowledgement therefore shows how much the catch-up delays those groups.

To stay within the disk budget (storage/throttle.py), entries are sent in small *steps*. If the follower does not
gain on the leader that way, its *boost* rises. A boost up to BOOSTED_STEPS allows that many steps in flight, and a
higher one also makes each step larger.
"""

from __future__ import annotations

from collections.abc import Callable

import trio
from msgspec import Struct, field

from plait.common.token_bucket import NS_PER_S
from plait.wire.errors import StorageDamaged
from replication.machine.interface import Entry
from replication.raft.core import RaftCore
from replication.raft.leader import is_needed
from replication.raft.progress import Progress, ReplicationMode
from replication.storage.entry_batch import payload_bytes_of
from replication.storage.log import GroupLog
from replication.storage.step_size import BOOST_MAX, next_boost
from replication.storage.throttle import Job, Throttle

BOOSTED_STEPS = 4
"""Steps in flight to a follower that must gain faster, so that its disk does not idle during round trips."""
STALLED_S_MAX = 5
"""After this long without gaining at the largest steps, the leader no longer keeps its log for the follower."""

Send = Callable[[list[Entry]], None]


class _GainSample(Struct):
    """A sample, taken about once a second, of whether a follower gains on the leader."""

    at_ns: int
    match: int
    """The end of the follower's log."""
    last_index: int
    """The end of the leader's log."""
    least_lag: int
    """The fewest entries that the follower has lacked since it got the largest steps."""
    boost: int = 1
    stalled_s: int = 0
    """Seconds at the highest boost in which the lag has not fallen below `least_lag`."""


class _Step(Struct, eq=False):
    """Entries that wait for their turn, or for the follower's acknowledgement."""

    progress: Progress
    last_index: int
    acknowledged: trio.Event = field(default_factory=trio.Event)
    waiting: trio.CancelScope = field(default_factory=trio.CancelScope)


class CatchUp:
    """Serves one Raft core's requests to load entries."""

    def __init__(self, group: int, core: RaftCore, log: GroupLog, throttle: Throttle) -> None:
        self._group = group
        self._core = core
        self._log = log
        self._throttle = throttle
        self._reads = Job(throttle)
        self._gains: dict[int, _GainSample] = {}  # by replica
        self.steps: list[_Step] = []

    async def load(self, replica: int, first_index: int, send: Send) -> None:
        """Read entries from `first_index` and `send` them, or an empty list if they cannot be read."""
        core = self._core
        throttle = self._throttle
        progress = core.progress.get(replica)
        is_being_added = replica in core.throttled  # such a replica also has a rate limit
        max_bytes = core.settings.append_bytes
        if is_being_added:
            max_bytes = throttle.rate.chunk_bytes(max_bytes)
        step_bytes = self._step_bytes(progress) if progress is not None else None
        if step_bytes:
            max_bytes = min(max_bytes, step_bytes)
        entries = await self._read(first_index, max_bytes)
        if is_being_added and not await throttle.acquire((self._group, replica), payload_bytes_of(entries)):
            return  # a duplicate request is already waiting
        is_paced = bool(entries and step_bytes)
        if is_paced and progress is not None and self._may_wait(progress):
            await self._send_in_turn(progress, entries, send)
        else:
            send(entries)

    def poll(self) -> None:
        """Wake the steps that are acknowledged or may no longer wait. Call after the core has handled messages."""
        for step in self.steps:
            if step.progress.match >= step.last_index:
                step.acknowledged.set()
            elif not self._may_wait(step.progress):
                step.waiting.cancel()

    def _may_wait(self, progress: Progress) -> bool:
        """Return whether the follower's entries may be delayed: it is replicating, and no commit waits for it."""
        is_current = self._core.progress.get(progress.replica) is progress
        return is_current and progress.mode is ReplicationMode.REPLICATE and not is_needed(self._core, progress)

    def _step_bytes(self, progress: Progress) -> int | None:
        """Return the size of the follower's next step, or None if the budget does not apply."""
        # `is_paced` is false if no disk budget is in force. A follower "is needed" if commits or a leadership
        # transfer wait for it.
        if not progress.is_far_behind or not self._reads.is_paced or is_needed(self._core, progress):
            return None
        if progress.mode is ReplicationMode.PROBE:
            # A limit of one byte reads one entry. A probe stays small, because it is resent until it is answered.
            return 1
        size_bytes = min(self._throttle.window(progress.node).size_bytes, self._reads.read_bytes)
        # A boost up to BOOSTED_STEPS only allows more steps in flight. What exceeds it makes each step larger.
        size_factor = max(self._gain(progress).boost // BOOSTED_STEPS, 1)
        return size_bytes * size_factor

    def _gain(self, progress: Progress) -> _GainSample:
        """Return the follower's current sample. If that is a second old, take a new one and adjust the boost."""
        last_index = self._log.last_index
        now_ns = self._throttle.clock.monotonic_ns()
        lag = last_index - progress.match
        sample = _GainSample(now_ns, progress.match, last_index, least_lag=lag)
        previous = self._gains.setdefault(progress.replica, sample)  # on the first call, the new sample itself
        if now_ns - previous.at_ns < NS_PER_S:
            return previous
        # A sample from before the follower fell behind this time is ignored, so the boost starts again at 1.
        is_same_catch_up = previous.at_ns >= progress.behind_since_ns
        if is_same_catch_up:
            copied = sample.match - previous.match
            appended = sample.last_index - previous.last_index
            sample.boost = next_boost(previous.boost, copied, appended)
            is_stalled = previous.boost == BOOST_MAX and lag >= previous.least_lag
            if is_stalled:
                sample.least_lag = previous.least_lag
                sample.stalled_s = previous.stalled_s + 1
        self._gains[progress.replica] = sample
        return sample

    async def _read(self, first_index: int, max_bytes: int) -> list[Entry]:
        began_ns = self._throttle.clock.monotonic_ns()
        try:
            entries = await self._log.read(first_index, max_bytes)
        except StorageDamaged:
            return []  # the log has already reported the damage
        self._reads.record_read(entries, began_ns)
        return entries

    async def _send_in_turn(self, progress: Progress, entries: list[Entry], send: Send) -> None:
        """Send entries when the follower's disk has room for a step, or as soon as they may no longer wait."""
        step = _Step(progress, entries[-1].index)
        gain = self._gain(progress)
        is_sent = False
        # Pin the log, or a snapshot would remove the entries that the follower is made to wait for.
        may_pin = not self._throttle.is_low_on_space() and gain.stalled_s < STALLED_S_MAX
        if may_pin:
            self._log.pins += 1
        self.steps.append(step)
        try:
            with step.waiting:
                # The follower's node has a window of bytes in flight. A boosted step is charged less, so more fit.
                charged_bytes = payload_bytes_of(entries) // gain.boost
                async with self._throttle.window(progress.node).turn(charged_bytes):
                    is_sent = True
                    send(entries)
                    with trio.move_on_after(self._core.settings.resend_ms / 1e3):
                        await step.acknowledged.wait()
        finally:
            self.steps.remove(step)
            if may_pin:
                self._log.pins -= 1
        if not is_sent:  # `poll` cancelled the wait for a turn
            send(entries)
