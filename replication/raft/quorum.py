"""Quorum calculations for simple and joint memberships (dissertation 4.3)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from enum import Enum


class VoteResult(Enum):
    OPEN = "open"
    WON = "won"
    LOST = "lost"


def quorum_value(voter_sets: Iterable[Collection[int]], value_of: Callable[[int], int]) -> int:
    """Return the highest value that a majority of every voter set has reached. An empty set gives 0."""
    lowest: int | None = None
    for voters in voter_sets:
        values = [value_of(voter) for voter in voters]
        values.sort()
        value = values[(len(values) - 1) // 2] if values else 0
        if lowest is None or value < lowest:
            lowest = value
    return lowest or 0


def has_quorum(voter_sets: Iterable[Collection[int]], predicate: Callable[[int], bool]) -> bool:
    """Return whether the predicate holds for a majority of every voter set."""
    return quorum_value(voter_sets, lambda voter: int(predicate(voter))) == 1


def tally(voter_sets: Iterable[Collection[int]], votes: Mapping[int, bool]) -> VoteResult:
    """Tally an election, ignoring votes from non-voters."""
    result = VoteResult.WON
    for voters in voter_sets:
        granted = sum(votes.get(voter, False) for voter in voters)
        refused = sum(not votes.get(voter, True) for voter in voters)
        if refused * 2 >= len(voters):
            return VoteResult.LOST
        if granted * 2 <= len(voters):
            result = VoteResult.OPEN
    return result
