"""Each deadline fires once and on time, however often it is postponed."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from cluster.consumer_groups.deadlines import Deadlines

STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("set"), st.sampled_from("abc"), st.integers(0, 30)),
        st.tuples(st.just("drop"), st.sampled_from("abc"), st.just(0)),
        st.tuples(st.just("pass"), st.just(""), st.integers(0, 10)),
    ),
    max_size=40,
)


@given(STEPS)
def test_deadlines_match_a_dict_model(steps: list[tuple[str, str, int]]) -> None:
    deadlines: Deadlines[str] = Deadlines()
    slow: dict[str, int] = {}
    now = 0
    for what, key, number in steps:
        if what == "set":
            deadlines.set(key, now + number)
            slow[key] = now + number
        elif what == "drop":
            deadlines.drop(key)
            slow.pop(key, None)
        else:
            now += number
            due = deadlines.due(now)
            assert sorted(due) == sorted(key for key, at in slow.items() if at <= now)
            assert [slow[each] for each in due] == sorted(slow[each] for each in due)
            slow = {key: at for key, at in slow.items() if at > now}
        assert {each for each in "abc" if each in deadlines} == set(slow)
        if slow:
            assert deadlines.next_ns is not None
            assert deadlines.next_ns <= min(slow.values())


def test_clear_removes_all_deadlines() -> None:
    deadlines: Deadlines[str] = Deadlines()
    deadlines.set("a", 5)
    deadlines.clear()
    assert deadlines.next_ns is None
    assert deadlines.due(9) == []


def test_postponed_deadline_fires_in_its_new_order() -> None:
    deadlines: Deadlines[str] = Deadlines()
    deadlines.set("a", 0)
    deadlines.set("a", 2)
    deadlines.set("b", 1)
    assert deadlines.due(2) == ["b", "a"]
