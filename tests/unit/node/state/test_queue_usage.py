"""Queue usage tracking, compared with a model that keeps the full history."""

from __future__ import annotations

from typing import Any

import cbor2
from hypothesis import given
from hypothesis import strategies as st

from node.state.machine import SNAPSHOT_VERSION, PartitionState
from node.state.queue_usage import ATTACHED, HAS_EXCLUSIVE, HAS_OTHERS, QUEUE_EXPIRED, QueueUsage
from tests.partition_commands import Command
from tests.unit.node.memory_log import command_entry

LIMIT_MS = 100


class History:
    """Reference model that replays all events for each query."""

    def __init__(self) -> None:
        self.said: list[tuple[int, str, str, bool]] = []
        self.over = False

    @property
    def consumers(self) -> dict[str, bool]:
        """Map each attached consumer to whether it is exclusive."""
        there: dict[str, bool] = {}
        for _, what, name, exclusive in self.said:
            if what == "come":
                there[name] = there.get(name, False) or exclusive
            elif what == "go":
                there.pop(name, None)
        return there

    def may_come(self, name: str, exclusive: bool) -> int:
        others = {other: alone for other, alone in self.consumers.items() if other != name}
        if self.over:
            return QUEUE_EXPIRED
        if any(others.values()):
            return HAS_EXCLUSIVE
        return HAS_OTHERS if exclusive and others else ATTACHED

    def unused_ms(self, now_ms: int, served: list[tuple[int, int]]) -> int:
        """Return the time since the last use, excluding periods without a leader."""
        used_ms = max((when_ms for when_ms, *_ in self.said), default=0)
        return sum(max(0, min(end, now_ms) - max(begin, used_ms)) for begin, end in served)


EVENTS = st.lists(
    st.tuples(
        st.integers(1, 40),
        st.sampled_from(["come", "go", "touch", "count", "lead"]),
        st.sampled_from(["1.1.1", "1.1.2", "2.1.1"]),
        st.booleans(),
    ),
    max_size=40,
)


@given(EVENTS)
def test_queue_expires_after_enough_idle_time_with_a_leader(
    events: list[tuple[int, str, str, bool]],
) -> None:
    state, history, index = PartitionState(is_queue=True), History(), 0
    now_ms, led_ms, counted_ms = 1, 1, 1
    served: list[tuple[int, int]] = []

    def apply(*command: Any) -> Any:
        nonlocal index
        index += 1
        return state.apply(command_entry(index, now_ms, list(command)))[0]

    for pause_ms, what, name, flag in events:
        now_ms += pause_ms
        if what == "lead":  # the time since the previous leader's last count is excluded
            served.append((led_ms, counted_ms))
            led_ms = counted_ms = now_ms
            state.restore(state.snapshot())
        elif what == "come":
            may = history.may_come(name, flag)
            assert apply(Command.ATTACH, name, flag) == may
            if may == ATTACHED:
                history.said.append((now_ms, "come", name, flag))
        elif what == "go":
            if name in history.consumers and not history.over:
                history.said.append((now_ms, "go", name, False))
            apply(Command.CONSUMER_GONE, name)
        elif what == "touch":
            assert apply(Command.TOUCH) is not history.over
            history.said.append((now_ms, "touch", "", False))
        else:
            counted_ms = now_ms
            if not history.consumers:
                history.over |= history.unused_ms(now_ms, [*served, (led_ms, now_ms)]) >= LIMIT_MS
            assert apply(Command.UNUSED, led_ms, LIMIT_MS) is history.over
        assert sorted(state.usage.consumers) == sorted(history.consumers)


def test_node_restart_removes_consumers_of_earlier_incarnations() -> None:
    state = PartitionState(is_queue=True)
    for index, name in enumerate(("1.1.5", "1.2.6", "2.1.7"), 1):
        state.apply(command_entry(index, 5, [Command.ATTACH, name, False]))
    state.apply(command_entry(4, 6, [Command.NODE_RESTARTED, 1, 2]))
    assert list(state.usage.consumers) == ["1.2.6", "2.1.7"]


def test_snapshot_without_usage_keeps_the_older_version() -> None:
    assert QueueUsage().snapshot() == []
    state = PartitionState(is_queue=True)
    state.apply(command_entry(1, 5, [Command.CONSUMER_GONE, "1.1.1"]))
    assert cbor2.loads(state.snapshot())[0] == SNAPSHOT_VERSION - 1
