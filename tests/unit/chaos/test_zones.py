"""How the clients of a chaos run choose their nodes."""

from itertools import islice

from tests.chaos.zones import Moves


def test_clients_start_apart_and_meet_after_a_move() -> None:
    moves = Moves()
    first, second = moves.cycle("abc"), moves.cycle("abc", 1)
    assert [next(first), next(second)] == ["a", "b"]
    moves.count = 2
    assert list(islice(first, 3)) == list(islice(second, 3)) == ["c", "a", "b"]
