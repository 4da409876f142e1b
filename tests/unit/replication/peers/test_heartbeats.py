"""Node heartbeats compare digests of quiesced groups. A lasting mismatch wakes only the affected bucket."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.wire.errors import BadRequest
from replication.peers.heartbeats import (
    BUCKETS,
    HeartbeatState,
    NodeHeartbeat,
    QuiescedGroups,
    mix,
    read_heartbeat,
)

MISMATCH = 5


class Side:
    """One node of two."""

    def __init__(self) -> None:
        self.led, self.followed = QuiescedGroups(), QuiescedGroups()
        self.rounds = HeartbeatState(self.led, self.followed, MISMATCH)


def talk(a: Side, b: Side, beats: int = 1) -> list[tuple[list[int], list[int]]]:
    """Return what each round wakes on a and b. Heartbeats pass through their encoding."""
    found = []
    for _ in range(beats):
        at_b = b.rounds.receive(read_heartbeat(a.rounds.next_heartbeat().to_fields()))
        at_a = a.rounds.receive(read_heartbeat(b.rounds.next_heartbeat().to_fields()))
        found.append((at_a, at_b))
    return found


def asleep(leader: Side, follower: Side, *groups: int, term: int = 3) -> None:
    for group in groups:
        leader.led.add(group, term)
        follower.followed.add(group, term)


QUIET: tuple[list[int], list[int]] = ([], [])


def test_matching_digests_wake_no_groups() -> None:
    a, b = Side(), Side()
    asleep(a, b, *range(100))
    asleep(b, a, *range(100, 150))
    assert talk(a, b, 20) == [QUIET] * 20
    assert a.rounds.next_heartbeat().quiesced == []


def test_quiesced_follower_mismatch_wakes_the_bucket_on_both_sides() -> None:
    a, b = Side(), Side()
    asleep(a, b, 1, 2, 1 + BUCKETS)
    talk(a, b, 3)
    a.led.discard(1)  # woke without notifying the other side
    woken = talk(a, b, MISMATCH + 1)
    assert woken == [QUIET] * (MISMATCH - 1) + [([1 + BUCKETS], [1, 1 + BUCKETS]), QUIET]


def test_quiesced_leader_mismatch_requests_a_wake() -> None:
    a, b = Side(), Side()
    a.led.add(9, 3)
    woken = talk(a, b, MISMATCH + 1)
    assert all(at_b == [] for _, at_b in woken)
    assert [9] in [at_a for at_a, _ in woken]


def test_the_same_groups_in_different_terms_differ() -> None:
    a, b = Side(), Side()
    a.led.add(9, 3)
    b.followed.add(9, 4)
    assert any(at_b == [9] for _, at_b in talk(a, b, MISMATCH + 1))


def test_changing_digests_are_not_a_mismatch() -> None:
    a, b = Side(), Side()
    for group in range(0, 100 * BUCKETS, BUCKETS):  # all in one bucket, the follower always first
        b.followed.add(group, 1)
        assert talk(a, b) == [QUIET]
        a.led.add(group, 1)


def test_full_heartbeat_repairs_a_missed_one() -> None:
    a, b = Side(), Side()
    asleep(a, b, 1)
    talk(a, b)
    asleep(a, b, 2)
    a.rounds.next_heartbeat()  # lost, with the news of 2
    assert talk(a, b, 20) == [QUIET] * 20
    assert not b.rounds.next_heartbeat().needs_full


def test_duplicate_or_late_heartbeat_is_ignored() -> None:
    a, b = Side(), Side()
    asleep(a, b, 1)
    first = a.rounds.next_heartbeat()
    assert b.rounds.receive(first) == []
    asleep(a, b, 2)
    second, third = a.rounds.next_heartbeat(), a.rounds.next_heartbeat()
    assert b.rounds.receive(third) == []
    assert b.rounds.receive(second) == []
    assert b.rounds.next_heartbeat().needs_full
    for _ in range(20):
        assert b.rounds.receive(first) == []


def test_lost_wake_request_is_repeated() -> None:
    a, b = Side(), Side()
    a.led.add(9, 3)
    for _ in range(3 * MISMATCH):
        b.rounds.receive(a.rounds.next_heartbeat())
        heard = b.rounds.next_heartbeat()
        if heard.wake and heard.sequence > MISMATCH + 1:
            assert a.rounds.receive(heard) == [9]
            return
    raise AssertionError("it never asked again")


@given(st.lists(st.tuples(st.integers(0, 300), st.integers(0, 9), st.booleans()), max_size=40))
def test_digests_depend_only_on_quiesced_groups(steps: list[tuple[int, int, bool]]) -> None:
    grown, expected = QuiescedGroups(), dict[int, int]()
    for group, term, falls in steps:
        if falls:
            grown.add(group, term)
            expected[group] = term
        else:
            grown.discard(group)
            expected.pop(group, None)
    fresh = QuiescedGroups()
    for group in sorted(expected, reverse=True):
        fresh.add(group, expected[group])
    assert (grown.counts, grown.digests, grown.terms) == (fresh.counts, fresh.digests, expected)


def test_hash_distinguishes_group_and_term_pairs() -> None:
    pairs = list(permutations(range(60), 2))
    assert len({mix(*pair) for pair in pairs}) == len(pairs)
    assert sum(mix(group, 1) >> 63 for group in range(1_000)) in range(400, 600)


@pytest.mark.parametrize(
    "words",
    [
        None,
        [],
        [1, True, False, []],
        ["1", True, False, [], []],
        [-1, True, False, [], []],
        [1, 1, False, [], []],
        [1, True, False, [BUCKETS], []],
        [1, True, False, [-1], []],
        [1, True, False, [True], []],
        [1, True, False, [], [0, 1]],
        [1, True, False, [], [BUCKETS, 1, 1]],
        [1, True, False, [], [0, 1, 1 << 64]],
        [1, True, False, [], [0, 1, None]],
    ],
)
def test_malformed_heartbeat_is_rejected(words: Any) -> None:
    with pytest.raises(BadRequest, match="beat"):
        read_heartbeat(words)


def test_heartbeat_field_layout() -> None:
    beat = NodeHeartbeat(7, True, False, [3], [0, 1, 2**64 - 1])
    assert beat.to_fields() == [7, True, False, [3], [0, 1, 2**64 - 1]]
    assert read_heartbeat(beat.to_fields()) == beat
