"""Totals of acks across overviews."""

from node.broker.overview.ack_totals import AckTotals


def sample(totals, count, **options):
    total = totals.advance("jobs", count, **options)
    totals.end_overview(is_complete=True)
    return total


def test_total_does_not_jump_with_a_new_leader():
    totals = AckTotals()
    assert [sample(totals, count, term=1) for count in (5, 8)] == [5, 8]
    totals.end_overview(is_complete=False)
    assert [sample(totals, count, term=2) for count in (1_000, 1_002, 0, 1)] == [8, 10, 10, 11]


def test_offsets_that_retention_removed_do_not_count():
    totals = AckTotals()
    assert [sample(totals, count, floor=floor) for count, floor in ((5, 0), (5, 100), (103, 100))] == [5, 5, 8]
