"""Linearizable reads that wait for a quorum to confirm leadership (ReadIndex, dissertation 6.4).

Reads are batched into numbered heartbeat rounds, each recording the commit index at its start. A round starts
after all of its reads arrived, because a response to an earlier heartbeat proves nothing about a later read.
"""

from __future__ import annotations

from collections import deque


class PendingReads:
    __slots__ = ("_asked", "_rounds", "_tickets", "round")

    def __init__(self) -> None:
        self.round = 0
        """Number of the latest round started."""
        self._tickets = 0
        self._asked: list[int] = []
        self._rounds: deque[tuple[int, int, list[int]]] = deque()  # (round, index, tickets)

    def __len__(self) -> int:
        return len(self._asked) + sum(len(tickets) for _, _, tickets in self._rounds)

    @property
    def has_queued(self) -> bool:
        """Whether any reads are waiting for a round to start."""
        return bool(self._asked)

    def add(self) -> int:
        """Queue a read and return its ticket."""
        self._tickets += 1
        self._asked.append(self._tickets)
        return self._tickets

    def begin(self, index: int) -> None:
        """Start a round for all queued reads at commit index `index`."""
        self.round += 1
        self._rounds.append((self.round, index, self._asked))
        self._asked = []

    def confirmed(self, round_: int) -> list[tuple[int, int]]:
        """Remove and return (ticket, index) of all reads up to a round that a quorum has confirmed."""
        safe: list[tuple[int, int]] = []
        while self._rounds and self._rounds[0][0] <= round_:
            _, index, tickets = self._rounds.popleft()
            safe += [(ticket, index) for ticket in tickets]
        return safe

    def drop(self) -> list[int]:
        """Remove all pending reads and return their tickets. Ticket and round numbers are never reused."""
        lost = [ticket for _, _, tickets in self._rounds for ticket in tickets] + self._asked
        self._rounds.clear()
        self._asked = []
        return lost
