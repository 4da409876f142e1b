"""Only an account that adds up, with everything in the target or consumed there, has no objection."""

from hypothesis import given
from hypothesis import strategies as st

from plait.tools.mirror.account import GROUPS, MESSAGES, OFFSETS, Account, Fate, Share, summarize
from plait.tools.mirror.grouping import group_by_text
from plait.tools.mirror.link import Item, Task
from plait.tools.mirror.logs.coverage import Coverage, Need, account_of
from plait.tools.mirror.logs.interface import Bounds, Partition

SMALL = st.integers(0, 6)


@given(SMALL, st.lists(st.builds(Share, st.sampled_from(Fate), SMALL), max_size=3), st.booleans())
def test_only_a_complete_account_has_no_objection(total, shares, has_doubt):
    account = Account(doubts=["unreadable"] if has_doubt else [])
    account.add(MESSAGES, total, *shares)
    safe = sum(share.count for share in shares if share.fate in (Fate.IN_TARGET, Fate.CONSUMED))
    is_complete = safe == total == sum(share.count for share in shares) and not has_doubt
    assert (account.objections() == []) == is_complete


def test_an_empty_account_is_an_objection():
    assert Account().objections() == ["nothing is known about it"]


def test_objections_give_counts_and_causes():
    account = Account()
    account.add(MESSAGES, 9, Share(Fate.IN_TARGET, 5), Share(Fate.WAITING, 3, "they are delayed"))
    account.add(GROUPS, 1, Share(Fate.LEFT_BEHIND, 1, "the target refuses it"))
    assert account.objections() == [
        "1 group is left behind: the target refuses it",
        "3 messages are not copied yet: they are delayed",
        "the source has 9 messages, but the mirror can account for 8; a client may have changed the copy",
    ]
    assert account.lasting_objections() == ["1 group is left behind: the target refuses it"]
    assert summarize([account])[0] == "the source has 9 messages: 5 in the target, 3 not copied yet"


@given(st.lists(SMALL, min_size=2, max_size=2).map(sorted), SMALL, SMALL, SMALL)
def test_each_offset_of_a_log_has_one_fate(bounds, copied_end, kept_from, needed_from):
    partition = Partition("orders", 0)
    coverage = Coverage(Bounds(*bounds), copied_end, kept_from, range(0))
    task = Task(Item("orders", is_queue=False), "orders")
    account = account_of(task, {partition: coverage}, {partition: Need(needed_from)}, {})

    def fate(offset):
        if offset >= copied_end:
            return Fate.WAITING
        if offset >= kept_from:
            return Fate.IN_TARGET
        return Fate.CONSUMED if offset < needed_from else Fate.LEFT_BEHIND

    fates = [fate(offset) for offset in range(*bounds)]
    assert [account.count(each, OFFSETS) for each in Fate] == [fates.count(each) for each in Fate]


def test_a_remark_about_many_names_is_printed_once():
    notes = {f"delayed_{number}": ["it is late"] for number in range(29)} | {"jobs": ["it is full"]}
    assert group_by_text(notes) == ["delayed_0, delayed_1, delayed_2 and 26 more: it is late", "jobs: it is full"]
