"""Quorum calculations for simple and joint memberships (dissertation 4.3)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from enum import Enum


class Ballot(Enum):
    OPEN = "open"
    WON = "won"
    LOST = "lost"


def agreed(voter_sets: Iterable[Collection[int]], value_of: Callable[[int], int]) -> int:
    """Return the highest value that a majority of every voter set has reached. An empty set gives 0."""
    return min((_of_one(voters, value_of) for voters in voter_sets), default=0)


def _of_one(voters: Collection[int], value_of: Callable[[int], int]) -> int:
    if not voters:
        return 0
    return sorted(map(value_of, voters))[(len(voters) - 1) // 2]


def has_quorum(voter_sets: Iterable[Collection[int]], has: Callable[[int], bool]) -> bool:
    """Return whether the predicate holds for a majority of every voter set."""
    return agreed(voter_sets, lambda voter: int(has(voter))) == 1


def ballot(voter_sets: Iterable[Collection[int]], votes: Mapping[int, bool]) -> Ballot:
    """Tally an election, ignoring votes from non-voters."""
    result = Ballot.WON
    for voters in voter_sets:
        granted = sum(votes.get(voter, False) for voter in voters)
        refused = sum(not votes.get(voter, True) for voter in voters)
        if refused * 2 >= len(voters):
            return Ballot.LOST
        if granted * 2 <= len(voters):
            result = Ballot.OPEN
    return result
