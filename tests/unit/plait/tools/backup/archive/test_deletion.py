"""The deletion rule, against random histories that obey its invariants."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from plait.tools.backup.archive.format import Checkpoint, numbered
from plait.tools.backup.archive.upkeep.deletion import Expiry, Needs, may_delete, root_numbers, unproven_ms
from plait.wire.backup.operations import Omitted

MINUTE_MS = 60_000
MONTH_MS = 30 * 86_400_000


def checkpoint(number, **fields):
    plain = Checkpoint(number, number * MINUTE_MS, "cluster", "", 1, 0, MINUTE_MS, 0, 0, 0, 0, [], [])
    return replace(plain, **{"archive_id": "ours", "id": str(number), "parent_id": str(number - 1)} | fields)


def pack(number, suffix=""):
    return f"{numbered(number)}-{0:016x}{suffix}"


@st.composite
def histories(draw):
    """Return the packs that each checkpoint uses, and the anchors."""
    uses = {0: set()}
    anchors = []
    for number in range(1, draw(st.integers(2, 10)) + 1):
        kept = {name for name in sorted(uses[number - 1]) if draw(st.booleans())}
        uses[number] = kept | {pack(number), pack(number, "-g0")}
        if draw(st.booleans()):
            uses[number].add(pack(draw(st.integers(1, number)), "-g0"))
            anchors.append(number)
    return uses, anchors


@settings(max_examples=500)
@given(histories(), st.data())
def test_exactly_the_packs_that_no_kept_checkpoint_uses_are_deleted(history, data):
    uses, anchors = history
    latest = checkpoint(max(uses), anchors=anchors)
    oldest = data.draw(st.integers(1, latest.number - 1))
    expiry = Expiry(checkpoint(oldest), checkpoint(oldest + 1), latest, MINUTE_MS)
    roots = root_numbers(oldest, latest)
    unreadable = data.draw(st.sets(st.sampled_from(roots), max_size=1))
    read = frozenset(roots) - unreadable
    needs = Needs(latest, read, {name for root in read for name in uses[root]}, 0, latest.number - 1, 0)

    stored = set().union(*uses.values())
    needed = {name for number in uses if number >= oldest for name in uses[number]}
    deleted = {name for name in stored if may_delete(name, expiry, needs)}
    assert not deleted & needed
    if not unreadable:
        assert deleted == stored - needed
    assert [number for number in uses if may_delete(numbered(number), expiry)] == list(range(oldest))


@given(st.lists(st.tuples(st.integers(0, MONTH_MS), st.sampled_from([0, MONTH_MS, -MONTH_MS])), max_size=10))
def test_steady_time_never_goes_back_or_outruns_the_real_time(steps):
    previous = checkpoint(1)
    for real_ms, jump_ms in steps:
        time_ms = previous.time_ms + real_ms + jump_ms
        following = replace(previous, time_ms=time_ms, unproven_ms=unproven_ms(previous, time_ms, real_ms))
        aged_ms = following.steady_time_ms - previous.steady_time_ms
        assert 0 <= aged_ms <= real_ms
        if not jump_ms:
            assert aged_ms == real_ms
        previous = following


EXPIRY = Expiry(checkpoint(5), checkpoint(6), checkpoint(9), 4 * MINUTE_MS)
NEEDS = Needs(checkpoint(10), frozenset({5, 10}), set(), 0, 9, 0)
DOUBTS = {
    "too young": (replace(EXPIRY, keep_ms=5 * MINUTE_MS), NEEDS),
    "a clock jumped": (replace(EXPIRY, latest=checkpoint(9, unproven_ms=MINUTE_MS)), NEEDS),
    "another branch": (replace(EXPIRY, oldest=checkpoint(5, id="other")), NEEDS),
    "another archive": (replace(EXPIRY, oldest=checkpoint(5, archive_id="other")), NEEDS),
    "version 0.3": (replace(EXPIRY, oldest=checkpoint(5, archive_id="")), NEEDS),
    "needs unknown": (EXPIRY, None),
    "a hold": (EXPIRY, replace(NEEDS, held_up_to=3)),
    "a lost list": (EXPIRY, replace(NEEDS, unread_lists_up_to=3)),
    "a running restore": (EXPIRY, replace(NEEDS, no_restore_after=None)),
    "a restore after the cut": (EXPIRY, replace(NEEDS, no_restore_after=10)),
    "an omitted partition": (EXPIRY, replace(NEEDS, latest=checkpoint(10, omitted=[Omitted("log", 0, [])]))),
}


@pytest.mark.parametrize("doubt", DOUBTS)
def test_any_doubt_keeps_a_tier_pack(doubt):
    assert may_delete(pack(3, "-g7"), EXPIRY, NEEDS)
    assert not may_delete(pack(3, "-g7"), *DOUBTS[doubt])


@pytest.mark.parametrize("name", ["notes.txt", "0000000001.bak", ".DS_Store", "0000000001-copy"])
def test_other_files_are_never_deleted(name):
    assert not may_delete(name, EXPIRY, NEEDS)
