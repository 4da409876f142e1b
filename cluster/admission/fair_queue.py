"""Per-producer fair queueing of publishes that wait for admission to a partition.

Uses deficit round robin (Shreedhar and Varghese, 1995). While two producers both wait, the bytes admitted for them
differ by at most one quantum plus one largest publish each, however many publishes they send.
"""

from __future__ import annotations

import heapq
from collections import deque

from msgspec import Struct

from replication.runtime.empty_deque import EMPTY_DEQUE

QUANTUM_BYTES = 65_536
"""Bytes of credit each waiting producer earns per round-robin pass. Publishes spend the credit."""
WAITING_PUBLISHES_PER_PRODUCER_MAX = 32
"""Maximum waiting publishes per producer and partition."""
WAITING_PUBLISHES_MAX = 1_024
"""Maximum waiting publishes per partition."""
WAITING_BYTES_MAX = 8 * 1_048_576
"""Maximum waiting bytes per partition. A larger publish may wait if the queue is empty."""


class Waiter(Struct, eq=False):
    ticket: int
    owner: str
    producer: str
    records: int
    size_bytes: int
    cost_bytes: int
    """Bytes charged to the producer's fair share: the publish size, capped at the partition's in-flight limit."""
    deadline_ns: int
    via_node: int = 0
    """The node that forwarded the publish, or 0 for a local client."""


class _ProducerQueue:
    __slots__ = ("deficit_bytes", "waiters", "waiting_bytes")

    def __init__(self) -> None:
        self.waiters: deque[Waiter] = deque()
        self.deficit_bytes = 0
        self.waiting_bytes = 0


class FairQueue:
    __slots__ = ("_deadlines", "_queues", "_round_robin", "_tickets", "waiting_bytes")

    def __init__(self) -> None:
        self._queues: dict[str, _ProducerQueue] = {}
        # Round-robin order. The first producer is served next.
        self._round_robin: deque[_ProducerQueue] = EMPTY_DEQUE
        self._tickets: dict[int, Waiter] = {}
        self._deadlines: list[tuple[int, int]] = []
        self.waiting_bytes = 0

    def __len__(self) -> int:
        return len(self._tickets)

    def producer_full(self, producer: str) -> bool:
        queue = self._queues.get(producer)
        return queue is not None and len(queue.waiters) >= WAITING_PUBLISHES_PER_PRODUCER_MAX

    def full_for(self, size_bytes: int) -> bool:
        """Return whether a publish of this size would exceed the queue's limits."""
        if not self._tickets:
            return False
        return len(self._tickets) >= WAITING_PUBLISHES_MAX or self.waiting_bytes + size_bytes > WAITING_BYTES_MAX

    def bytes_ahead(self, producer: str, size_bytes: int) -> int:
        """Return an upper bound on the bytes served before a new publish from this producer."""
        queue = self._queues.get(producer)
        own_bytes = (queue.waiting_bytes if queue is not None else 0) + size_bytes
        return min(self.waiting_bytes, (own_bytes + QUANTUM_BYTES) * len(self._queues))

    def heaviest(self, than_bytes: int) -> Waiter | None:
        """Return the newest publish of the producer with the most waiting bytes, if they exceed `than_bytes`."""
        heaviest: _ProducerQueue | None = None
        for queue in self._round_robin:
            if queue.waiting_bytes > than_bytes:
                heaviest, than_bytes = queue, queue.waiting_bytes
        return heaviest.waiters[-1] if heaviest is not None else None

    def waiting_bytes_of(self, producer: str) -> int:
        queue = self._queues.get(producer)
        return queue.waiting_bytes if queue is not None else 0

    def add(self, waiter: Waiter) -> None:
        queue = self._queues.get(waiter.producer)
        if queue is None:
            queue = self._queues[waiter.producer] = _ProducerQueue()
            if self._round_robin is EMPTY_DEQUE:
                self._round_robin = deque()
            self._round_robin.append(queue)
        queue.waiters.append(waiter)
        queue.waiting_bytes += waiter.size_bytes
        self.waiting_bytes += waiter.size_bytes
        self._tickets[waiter.ticket] = waiter
        heapq.heappush(self._deadlines, (waiter.deadline_ns, waiter.ticket))
        if len(self._deadlines) > 2 * WAITING_PUBLISHES_MAX:  # most entries are stale by now
            self._deadlines = [entry for entry in self._deadlines if entry[1] in self._tickets]
            heapq.heapify(self._deadlines)

    def next(self) -> Waiter | None:
        """Return the next publish to serve. The result is stable until a publish is taken or removed."""
        if not self._round_robin:
            return None
        while True:
            for _ in range(len(self._round_robin)):
                queue = self._round_robin[0]
                if queue.waiters[0].cost_bytes <= queue.deficit_bytes:
                    return queue.waiters[0]
                self._round_robin.rotate(-1)
            self._grant()

    def _grant(self) -> None:
        """Give all producers equal credit, in multiples of QUANTUM_BYTES, until one can afford a publish."""
        rounds = min(
            -(-(queue.waiters[0].cost_bytes - queue.deficit_bytes) // QUANTUM_BYTES) for queue in self._round_robin
        )
        for queue in self._round_robin:
            queue.deficit_bytes += rounds * QUANTUM_BYTES

    def take(self, waiter: Waiter) -> None:
        """Dequeue the publish returned by `next` and deduct its cost from its producer's credit."""
        queue = self._queues[waiter.producer]
        queue.deficit_bytes -= waiter.cost_bytes
        assert queue.deficit_bytes >= 0, "producer exceeded its credit"
        self._dequeue(waiter)

    def remove(self, ticket: int) -> Waiter | None:
        """Remove and return a waiting publish, or return None if the ticket is not queued."""
        waiter = self._tickets.get(ticket)
        if waiter is not None:
            # Later publishes must not inherit the credit saved for this one.
            queue = self._queues[waiter.producer]
            queue.deficit_bytes = min(queue.deficit_bytes, QUANTUM_BYTES)
            self._dequeue(waiter)
        return waiter

    def tickets_of(self, owner: str) -> list[int]:
        """Return the ids of the waiting publishes from the client `owner`, oldest first."""
        return [ticket for ticket, waiter in self._tickets.items() if waiter.owner == owner]

    def all(self) -> list[int]:
        """Return the ids of all waiting publishes, oldest first."""
        return list(self._tickets)

    def next_deadline_ns(self) -> int | None:
        while self._deadlines and self._deadlines[0][1] not in self._tickets:
            heapq.heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else None

    def pop_expired(self, now_ns: int) -> list[Waiter]:
        """Remove and return the publishes whose deadline has passed."""
        expired = []
        while (deadline_ns := self.next_deadline_ns()) is not None and deadline_ns <= now_ns:
            waiter = self.remove(self._deadlines[0][1])
            assert waiter is not None, "the earliest deadline has no waiter"
            expired.append(waiter)
        return expired

    def _dequeue(self, waiter: Waiter) -> None:
        del self._tickets[waiter.ticket]
        self.waiting_bytes -= waiter.size_bytes
        queue = self._queues[waiter.producer]
        queue.waiters.remove(waiter)
        queue.waiting_bytes -= waiter.size_bytes
        if not queue.waiters:
            assert queue.waiting_bytes == 0, "an empty queue has waiting bytes"
            del self._queues[waiter.producer]
            self._round_robin.remove(queue)
        assert self.waiting_bytes >= 0, "waiting bytes are negative"
