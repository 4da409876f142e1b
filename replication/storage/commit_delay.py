"""Lets appends that usually arrive together share one sync of a slow disk.

One client request can write to several partitions. A node appends at once for the partitions that it leads, and a
moment later for those that it follows. The later appends would wait for the first one's sync, and then for their
own.

A *burst* is an append to an idle disk and those that follow within half a sync. The write waits until the burst
has its expected size, or ends. That size comes from earlier bursts that began with the same Raft group.
"""

from __future__ import annotations

from replication.runtime.environment import NS_PER_MS

SYNC_NS_MIN = 5 * NS_PER_MS
"""On a disk that syncs faster than this, no write is delayed, because timers are not precise enough."""
DELAY_NS_MAX = 10 * NS_PER_MS
GROUPS_KEPT = 4_096
RISE_SYNCS = 16
"""The estimated duration of a sync falls at once, and rises over about this many syncs."""
_NO_BURSTS = (0, 0, 0, 0)


class CommitDelay:
    def __init__(self) -> None:
        self.is_on = False
        """Whether the disk is slow enough for writes to be delayed."""
        self.until_ns = 0
        """The time until which the next write waits, or 0 if it need not wait."""
        self._sync_ns = 0  # the estimated duration of a sync
        self._burst_sizes: dict[int, tuple[int, ...]] = {}
        """Maps a Raft group to the number of appends in each of the last four bursts it began, oldest first."""
        # The latest burst: the group that began it, its end, and the appends that it has had and should have.
        self._first_group = 0
        self._burst_ends_ns = 0
        self._appends = 0
        self._expected = 0

    def on_synced(self, took_ns: int) -> None:
        """Track the disk's quickest recent syncs, so that a stall or a large write does not count."""
        sample_ns = min(took_ns, 2 * DELAY_NS_MAX)
        if sample_ns <= self._sync_ns:
            self._sync_ns = sample_ns
        else:
            self._sync_ns += (sample_ns - self._sync_ns) // RISE_SYNCS
        self.is_on = self._sync_ns >= SYNC_NS_MIN
        self.until_ns = 0

    def on_append(self, group: int, now_ns: int, is_disk_idle: bool) -> None:
        if now_ns < self._burst_ends_ns:
            self._appends += 1
        elif is_disk_idle:
            self._begin_burst(group, now_ns)
        is_awaiting_more = now_ns < self._burst_ends_ns and self._appends < self._expected
        self.until_ns = self._burst_ends_ns if is_awaiting_more else 0

    def _begin_burst(self, group: int, now_ns: int) -> None:
        """Record the size of the previous burst, and predict the size of the one that `group` begins."""
        if len(self._burst_sizes) >= GROUPS_KEPT:
            self._burst_sizes.clear()
        earlier = self._burst_sizes.get(self._first_group, _NO_BURSTS)
        self._burst_sizes[self._first_group] = (*earlier[1:], self._appends)
        self._first_group = group
        self._burst_ends_ns = now_ns + self._sync_ns // 2
        self._appends = 1
        # Two kinds of burst often alternate, such as a transaction's writes and its commit: sizes 3, 1, 3, 1, ...
        # So predict from the second-last and the fourth-last burst, which are then of the same kind as this one.
        fourth_last, _, second_last, _ = self._burst_sizes.get(group, _NO_BURSTS)
        self._expected = min(fourth_last, second_last)
