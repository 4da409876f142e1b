"""Linearizable reads that wait for a quorum to confirm leadership (ReadIndex, dissertation 6.4).

Reads are batched into numbered heartbeat rounds, each recording the commit index at its start. A round starts
after all of its reads arrived, because a response to an earlier heartbeat proves nothing about a later read.

A *ticket* is the id of a read.
"""

from __future__ import annotations

from msgspec import Struct


class _Round(Struct, gc=False):
    number: int
    commit_index: int
    tickets: list[int]
    """The ids of its reads."""


class PendingReads:
    __slots__ = ("_rounds", "_tickets", "queued", "round")

    def __init__(self) -> None:
        self.round = 0
        """Number of the latest heartbeat round sent to confirm leadership for a batch of reads."""
        self._tickets = 0  # how many have been issued
        self.queued: list[int] = []
        """The reads that still need heartbeats sent to confirm leadership for them."""
        self._rounds: list[_Round] = []  # unconfirmed, oldest first

    def __len__(self) -> int:
        return len(self.queued) + sum(len(round_.tickets) for round_ in self._rounds)

    def add(self) -> int:
        """Queue a read and return an id that `confirmed` or `drop` later reports."""
        self._tickets += 1
        self.queued.append(self._tickets)
        return self._tickets

    def begin(self, index: int) -> None:
        """Batch the queued reads under a new heartbeat round number, to be served at commit index `index`."""
        self.round += 1
        self._rounds.append(_Round(self.round, index, self.queued))
        self.queued = []

    def confirmed(self, round_: int) -> list[tuple[int, int]]:
        """Remove and return (read id, commit index) of the reads in heartbeat rounds up to `round_`."""
        safe: list[tuple[int, int]] = []
        while self._rounds and self._rounds[0].number <= round_:
            confirmed = self._rounds.pop(0)
            safe += [(ticket, confirmed.commit_index) for ticket in confirmed.tickets]
        return safe

    def drop(self) -> list[int]:
        """Remove all pending reads and return their ids."""
        lost = [ticket for round_ in self._rounds for ticket in round_.tickets] + self.queued
        self._rounds.clear()
        self.queued = []
        return lost
