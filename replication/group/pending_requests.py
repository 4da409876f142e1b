"""Requests waiting on a Raft group: reads, membership changes, leadership transfers and leader discovery."""

from __future__ import annotations

from collections import deque

from plait.wire.errors import NotLeader, OutcomeUnknown, Unavailable
from replication.raft.core import RaftCore
from replication.raft.output import Output
from replication.runtime.actor import Promise


class Waiting:
    """The unresolved promises of one replica."""

    __slots__ = ("_changes", "_handing_over", "_led", "_name", "_reads", "_safe")

    def __init__(self, name: str) -> None:
        self._name = name
        self._reads: dict[int, Promise[int]] = {}  # by ReadIndex ticket
        # confirmed reads waiting for their index to be applied
        self._safe: deque[tuple[int, Promise[int]]] = deque()
        self._changes: list[Promise[None]] = []
        self._handing_over: list[Promise[None]] = []
        self._led: Promise[None] | None = None

    def leader(self) -> Promise[None]:
        """Return a promise that resolves when a leader is known."""
        if self._led is None:
            self._led = Promise()
        return self._led

    def read(self, ticket: int) -> Promise[int]:
        """Register a linearizable read under its ReadIndex ticket."""
        promise = self._reads[ticket] = Promise()
        return promise

    def change(self) -> Promise[None]:
        """Register a membership change in progress."""
        promise: Promise[None] = Promise()
        self._changes.append(promise)
        return promise

    def hand_over(self) -> Promise[None]:
        """Register a leadership transfer in progress."""
        promise: Promise[None] = Promise()
        self._handing_over.append(promise)
        return promise

    def reads_settled(self, output: Output, applied_index: int) -> None:
        """Process the reads that the Raft core confirmed or dropped."""
        for ticket, index in output.reads:
            promise = self._reads.pop(ticket)
            if index <= applied_index:
                promise.resolve(applied_index)
            else:
                self._safe.append((index, promise))
        for ticket in output.lost_reads:
            self._reads.pop(ticket).reject(self._led_elsewhere())

    def look(self, core: RaftCore, applied_index: int) -> None:
        """Complete the requests whose outcome is now known."""
        while self._safe and self._safe[0][0] <= applied_index:
            self._safe.popleft()[1].resolve(applied_index)
        if self._changes and not core.membership.joint and core.membership_index <= core.commit:
            done, self._changes = self._changes, []
            for promise in done:
                promise.resolve(None)
        if self._led is not None and core.leader:
            self._end_wait_for_leader()
        if self._handing_over and core.leader == core.replica and not core.transferring_to:
            failed, self._handing_over = self._handing_over, []
            for promise in failed:
                promise.reject(
                    Unavailable(
                        f"leadership transfer of {self._name} timed out; the leader is unchanged; try again"
                    )
                )

    def end(self) -> None:
        """Complete all requests after losing leadership: transfers succeed, reads and membership changes fail."""
        self._end_wait_for_leader()
        lost = OutcomeUnknown(
            f"the leader of {self._name} stepped down during a membership change; check whether the change "
            "took effect"
        )
        changes, self._changes = self._changes, []
        handing_over, self._handing_over = self._handing_over, []
        reads = [*self._reads.values(), *(promise for _, promise in self._safe)]
        self._reads.clear()
        self._safe.clear()
        for changing in changes:
            changing.reject(lost)
        for handing in handing_over:
            handing.resolve(None)
        for reading in reads:
            reading.reject(self._led_elsewhere())

    def _end_wait_for_leader(self) -> None:
        if self._led is not None:
            led, self._led = self._led, None
            led.resolve(None)

    def _led_elsewhere(self) -> NotLeader:
        return NotLeader(f"this node is no longer the leader of {self._name}; nothing was read; try again")
