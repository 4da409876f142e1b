"""Detects a hung disk from the progress of the write-ahead log (WAL)."""

from __future__ import annotations

from collections import deque

import structlog

from replication.runtime.environment import NS_PER_MS
from replication.storage.settings import StorageSettings
from replication.storage.wal import Wal

STALL_MS = 500
"""Time without a completed sync after which the WAL is stalled."""
RELAPSE_MS = 60_000
"""A disk that hangs again within this time of its recovery has relapsed."""
RECOVERY_FACTOR_MAX = 16
"""A hung disk counts as healthy again after `hung_after_ms` without a stall. That time doubles with each relapse,
up to this factor.

The reason is that a node with a hung disk stops replicating. It then writes nothing, so even a very slow disk
looks healthy.
"""
PEAK_MS = 3_000
"""While the node catches up with its leaders, `write_ms` is the slowest sample of this period.

The period is short, so that one slow write cannot mark the host as slow.
"""

_logger = structlog.get_logger("plait.storage")


class DiskWatchdog:
    def __init__(self, wal: Wal, settings: StorageSettings) -> None:
        self._wal = wal
        self._settings = settings
        self._blocks = 0  # `wal.blocks_written` at the previous sample
        self._sampled_ns = 0
        self._recovered_ns = 0  # when a hung disk counts as healthy again
        self._relapse_until_ns = 0
        self._recovery_factor = 1
        self._sync_ns = 0  # `wal.sync_ns` at the previous sample
        self._recent_writes: deque[tuple[int, int]] = deque()  # (time of the sample, milliseconds)
        self.write_ms: int | None = None
        """How long writes have taken since the previous sample, or None if there were none."""
        self.waited_ms = 0
        """How long writes have waited without any of them completing."""
        self.hung = False
        self.backlogged = False
        """Whether the WAL is stalled with so much data in memory that the node must accept no more."""

    @property
    def is_stalled(self) -> bool:
        return self.hung or self.waited_ms >= STALL_MS

    def sample(self, now_ns: int, has_peers: bool, is_catching_up: bool = False) -> None:
        """Update the state. Call this several times per second."""
        wal = self._wal
        settings = self._settings
        # If the node has peers, a hung disk must not block the event loop. The loop has to tell the peers about
        # the disk, and to forward requests to them.
        wal.may_block_loop = not has_peers
        # Cap the time, so that one sample alone never makes a stall. A long gap between two samples may be a pause
        # of this process, and not of the disk.
        elapsed_ms = min((now_ns - self._sampled_ns) // NS_PER_MS, STALL_MS - 1)
        if wal.has_work and wal.blocks_written == self._blocks:
            self.waited_ms += elapsed_ms
        else:
            self.waited_ms = 0
        self._update_write_ms(now_ns, is_catching_up)
        self._blocks = wal.blocks_written
        self._sync_ns = wal.sync_ns
        self._sampled_ns = now_ns

        stalled = self.waited_ms >= STALL_MS
        # Once set, `backlogged` stays set until the stall ends.
        self.backlogged = stalled and (self.backlogged or wal.has_queued(settings.wal_backlog_bytes))
        if not self.hung and self.waited_ms >= settings.hung_after_ms:
            self.hung = True
            is_relapse = now_ns < self._relapse_until_ns
            self._recovery_factor = min(2 * self._recovery_factor, RECOVERY_FACTOR_MAX) if is_relapse else 1
            _logger.error("disk is hung", waited_ms=self.waited_ms)
        if stalled:  # each stalled sample postpones the recovery
            self._recovered_ns = now_ns + self._recovery_factor * settings.hung_after_ms * NS_PER_MS
        elif self.hung and now_ns >= self._recovered_ns:
            self.hung = False
            self._relapse_until_ns = now_ns + RELAPSE_MS * NS_PER_MS
            _logger.info("disk responds again")

    def _update_write_ms(self, now_ns: int, is_catching_up: bool) -> None:
        """Set `write_ms`. While the node catches up, use the slowest recent sample.

        Leaders send less to a node that has fallen behind, so its latest writes make its disk look too fast.
        """
        recent = self._recent_writes
        while recent:
            sampled_ns, _ = recent[0]
            if now_ns - sampled_ns <= PEAK_MS * NS_PER_MS:
                break
            recent.popleft()
        self.write_ms = self._measure_write_ms()
        if self.write_ms is not None:
            recent.append((now_ns, self.write_ms))
        if is_catching_up and recent:
            self.write_ms = max(write_ms for _, write_ms in recent)

    def _measure_write_ms(self) -> int | None:
        """Return the mean time of the writes since the last sample, or else how long a stalled one has waited."""
        wal = self._wal
        if blocks := wal.blocks_written - self._blocks:
            return (wal.sync_ns - self._sync_ns) // blocks // NS_PER_MS
        return self.waited_ms if self.waited_ms >= STALL_MS else None
