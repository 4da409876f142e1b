"""Offsets survive the way in, and are translated on the way back."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from node.records.mirrored_batches import check_page
from plait.tools.mirror.logs.coverage import Coverage
from plait.tools.mirror.logs.interface import Bounds
from plait.tools.mirror.records import Record, build_batches
from plait.wire.batch import assigned, encode_batch, iterate
from plait.wire.errors import BatchInvalid
from plait.wire.mirror import plans
from plait.wire.mirror.operations import MirrorPage, ReturnPlan


def page_of(offsets, may_compress=False):
    records = [Record(at, b"k", b"%99d" % at, [("h", None)], at) for at in offsets]
    return MirrorPage("t", 0, 1, 0, 1 << 41, batches=list(build_batches(records, may_compress)))


@given(st.sets(st.integers(0, 200) | st.integers(0, 1 << 40), max_size=30).map(sorted), st.booleans())
def test_records_keep_any_offsets(offsets, may_compress):
    batches = check_page(page_of(offsets, may_compress))
    records = [record for each in batches for record in iterate(b"".join(assigned(each.data, each.first, 1)))]
    assert [(each.offset, each.timestamp_ms, int(each.value)) for each in records] == [
        (at, at, at) for at in offsets
    ]
    for each in batches:
        assert each.end - each.first == each.records + sum(last - first + 1 for first, last in each.gaps)


@pytest.mark.parametrize(
    "fields",
    [
        {"offset_ranges": [(0, 3)]},
        {"offset_ranges": [(5, 6), (2, 3)]},
        {"offset_ranges": [(0, 0), (2, 4)]},
        {"offset_ranges": [(0, 1), (1 << 30, (1 << 30) + 1)]},
        {"stream_ids": [(1, 1)]},
        {"stream_ids": [(1, 1), (1, 1)]},
        {"data": b"x" * 100},
        {"data": encode_batch([b"", b""], 0, producer_id=1, producer_epoch=0, base_sequence=0)},
    ],
)
def test_invalid_batch_is_refused(fields):
    page = page_of([0, 1])
    with pytest.raises(BatchInvalid):
        check_page(replace(page, batches=[replace(page.batches[0], **fields)]))


def test_resumed_plan_replaces_what_never_arrived():
    plan = ReturnPlan(0, 10, [(10, 10), (15, 12), (20, 14)], 10, 16)
    assert plans.to_source(plan, 13) == 16
    plan = plans.extended(plan, ReturnPlan(1, 10, [(18, 13)], 16, 15))
    assert [plans.to_target(plan, at) for at in (3, 11, 13, 15, 16, 18, 19, 99)] == [3, 11, 12, 12, 13, 13, 14, 15]


def test_forgotten_anchor_repeats_and_never_skips(monkeypatch):
    monkeypatch.setattr(plans, "ANCHORS_MAX", 1)
    plan = plans.extended(ReturnPlan(0, 10, [(10, 10)], 10, 12), ReturnPlan(1, 10, [(15, 12)], 12, 14))
    assert [plans.to_target(plan, at) for at in (11, 14, 16)] == [10, 10, 13]


def test_an_offset_is_either_translated_exactly_or_known_to_be_forgotten():
    """Every second offset after the first ten is a gap."""
    anchors = [(10 + 2 * number, 10 + number) for number in range(plans.ANCHORS_MAX + 50)]
    whole = ReturnPlan(1, 10, anchors, confirmed=10, planned_end=anchors[-1][1])
    kept = plans.extended(replace(whole, anchors=[]), whole)
    coverage = Coverage(Bounds(0, anchors[-1][0]), anchors[-1][0], 0, range(0), kept)
    for offset in range(200):
        assert coverage.has_forgotten(offset) == (coverage.translate(offset) != plans.to_target(whole, offset))
