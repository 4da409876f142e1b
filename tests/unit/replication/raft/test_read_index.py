"""ReadIndex requests and their confirmation rounds."""

from __future__ import annotations

from replication.raft.read_index import PendingReads


def test_a_read_is_safe_when_a_round_that_began_after_it_is_confirmed() -> None:
    reads = PendingReads()
    ticket = reads.add()
    assert reads.confirmed(reads.round) == []
    reads.begin(index=5)
    assert reads.confirmed(reads.round) == [(ticket, 5)]
    assert len(reads) == 0


def test_a_read_that_comes_during_a_round_waits_for_the_next() -> None:
    reads = PendingReads()
    first = reads.add()
    reads.begin(index=5)
    second = reads.add()
    assert reads.confirmed(1) == [(first, 5)]
    assert reads.queued
    reads.begin(index=9)
    assert reads.confirmed(1) == []
    assert reads.confirmed(2) == [(second, 9)]


def test_later_round_confirms_earlier_reads_at_their_own_indexes() -> None:
    reads = PendingReads()
    first = reads.add()
    reads.begin(index=5)
    second = reads.add()
    reads.begin(index=9)
    assert reads.confirmed(2) == [(first, 5), (second, 9)]


def test_dropped_reads_are_returned_and_never_confirmed() -> None:
    reads = PendingReads()
    first = reads.add()
    reads.begin(index=5)
    second = reads.add()
    assert reads.drop() == [first, second]
    assert reads.confirmed(1) == []
    assert len(reads) == 0


def test_neither_tickets_nor_rounds_are_used_again_after_a_drop() -> None:
    reads = PendingReads()
    used = reads.add()
    reads.begin(index=5)
    reads.drop()
    fresh = reads.add()
    reads.begin(index=6)
    assert fresh != used
    assert reads.round == 2
