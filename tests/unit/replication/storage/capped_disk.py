"""A device with a cloud disk's sync time and bandwidth, which several simulated disks can share."""

from __future__ import annotations

import trio

from tests.sim.disk import SimDisk
from tests.sim.faults import Operation, OperationKind

SYNC_NS = 5_000_000


class Device:
    """A sync waits behind all bytes that were written before it."""

    def __init__(self, bytes_per_s: int, *disks: SimDisk) -> None:
        self.bytes_per_s = bytes_per_s
        self._idle_ns = 0
        for disk in disks:
            disk.latency_ns = self._latency_ns

    def transfer_ns(self, size_bytes: int) -> int:
        """Queue a transfer, and return the time until it ends."""
        now_ns = round(trio.current_time() * 1e9)
        self._idle_ns = max(self._idle_ns, now_ns) + size_bytes * 10**9 // self.bytes_per_s
        return self._idle_ns - now_ns

    async def transfer(self, size_bytes: int) -> None:
        await trio.sleep((SYNC_NS + self.transfer_ns(size_bytes)) / 1e9)

    def _latency_ns(self, operation: Operation) -> int:
        if operation.kind is OperationKind.WRITE:
            self.transfer_ns(operation.size_bytes)
        if operation.kind is OperationKind.SYNC:
            return SYNC_NS + self.transfer_ns(0)
        return SYNC_NS if operation.kind is OperationKind.SYNC_FOLDER else 0


def p99(values: list[float]) -> float:
    return sorted(values)[len(values) * 99 // 100]
