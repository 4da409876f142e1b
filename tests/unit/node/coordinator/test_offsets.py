"""The store of committed offsets for stream subscriptions."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.consumer_groups.limits import LIMITS
from node.coordinator import offsets
from node.coordinator.offsets import (
    CommandUnknown,
    CommitOffsets,
    ForgetSubscription,
    ForgetTopic,
    OffsetCommand,
    OffsetStore,
    ResolveStart,
    decode_command,
    encode_command,
)
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.errors import BadRequest, LimitReached, NameInvalid
from replication.machine.interface import run_steps

NAMES = st.sampled_from(["audit", "billing", "größe"])
TOPICS = st.integers(1, 3)
COMMITS = st.builds(
    CommitOffsets,
    NAMES,
    TOPICS,
    st.lists(st.tuples(st.integers(0, 3), st.integers(0, HIGHEST_OFFSET)), max_size=4).map(tuple),
    st.integers(0, 1 << 50),
)
COMMANDS = st.one_of(
    COMMITS, COMMITS, st.builds(ForgetTopic, TOPICS), st.builds(ForgetSubscription, NAMES, st.integers(0, 3))
)


def positions_after(*commands: OffsetCommand) -> OffsetStore:
    positions = OffsetStore()
    for index, command in enumerate(commands, 1):
        positions.apply_command(index, encode_command(command))
    return positions


@given(COMMANDS)
def test_commands_round_trip(command: OffsetCommand) -> None:
    assert decode_command(encode_command(command)) == command


@given(st.lists(COMMANDS, max_size=20))
def test_offset_store_matches_a_dict(commands: list[OffsetCommand]) -> None:
    positions = OffsetStore()
    slow: dict[tuple[str, int, int], int] = {}
    for index, command in enumerate(commands, 1):
        positions.apply_command(index, encode_command(command))
        if isinstance(command, CommitOffsets):
            for partition, offset in command.positions:
                slow[command.subscription, command.topic_id, partition] = offset
        elif isinstance(command, ForgetTopic):
            slow = {key: offset for key, offset in slow.items() if key[1] != command.topic_id}
        else:
            topics = (1, 2, 3) if command.topic_id == 0 else (command.topic_id,)
            slow = {
                key: offset
                for key, offset in slow.items()
                if key[0] != command.subscription or key[1] not in topics
            }
        assert len(positions) == len(slow)
        found = {
            (name, topic_id, partition): offset
            for topic_id in (1, 2, 3)
            for name, stored in positions.of_topic(topic_id).items()
            for partition, offset in stored.items()
        }
        assert found == slow
    restored = run_steps(OffsetStore.from_snapshot(run_steps(positions.snapshot())))
    assert run_steps(restored.snapshot()) == run_steps(positions.snapshot())
    assert len(restored) == len(positions)


def test_committed_offset_may_decrease() -> None:
    positions = positions_after(
        CommitOffsets("audit", 1, ((0, 50), (1, 7)), 100), CommitOffsets("audit", 1, ((0, 10),), 200)
    )
    assert positions.positions("audit", 1) == [(0, 10), (1, 7)]
    assert positions.last_log_time_ms == 200
    assert positions.positions("nobody", 1) == []


def test_snapshot_is_independent_of_commit_order() -> None:
    some = CommitOffsets("audit", 1, ((1, 7), (0, 50)), 100)
    others = CommitOffsets("billing", 2, ((0, 3),), 100)
    forgotten = (CommitOffsets("gone", 9, ((0, 1),), 50), ForgetTopic(9))
    assert run_steps(positions_after(*forgotten, others, some).snapshot()) == run_steps(
        positions_after(some, others).snapshot()
    )


def test_log_time_is_monotonic() -> None:
    positions = positions_after(
        CommitOffsets("audit", 1, ((0, 1),), 200), CommitOffsets("audit", 1, ((0, 2),), 100)
    )
    assert positions.last_log_time_ms == 200


@pytest.mark.parametrize(("partitions", "fits"), [(3, True), (4, True), (5, False)])
def test_stored_offsets_are_limited(monkeypatch: pytest.MonkeyPatch, partitions: int, fits: bool) -> None:
    monkeypatch.setattr(offsets.OffsetStore, "limits", replace(LIMITS, offsets=4))
    commit = CommitOffsets("audit", 1, tuple((n, 0) for n in range(partitions)), 1)
    if fits:
        positions = positions_after(commit)
        assert len(positions) == partitions
        positions.apply_command(2, encode_command(commit))  # no new ones
    else:
        positions = OffsetStore()
        with pytest.raises(LimitReached):
            positions.apply_command(1, encode_command(commit))
        assert run_steps(positions.snapshot()) == run_steps(OffsetStore().snapshot())


@pytest.mark.parametrize(("count", "fits"), [(2, True), (3, True), (4, False)])
def test_offsets_per_commit_are_limited(monkeypatch: pytest.MonkeyPatch, count: int, fits: bool) -> None:
    monkeypatch.setattr(offsets, "COMMIT_POSITIONS_MAX", 3)
    commit = CommitOffsets("audit", 1, tuple((n, 0) for n in range(count)), 1)
    if fits:
        encode_command(commit)
    else:
        with pytest.raises(LimitReached):
            encode_command(commit)


@pytest.mark.parametrize("position", [(-1, 0), (1 << 32, 0), (0, ~HIGHEST_OFFSET - 1), (0, HIGHEST_OFFSET + 1)])
def test_invalid_partition_or_offset_is_rejected(position: tuple[int, int]) -> None:
    with pytest.raises(BadRequest):
        encode_command(CommitOffsets("audit", 1, (position,), 1))


@pytest.mark.parametrize("name", ["", "x" * 301, "é" * 151, "\ud800"])
def test_a_name_that_cannot_be_stored_is_refused(name: str) -> None:
    with pytest.raises(NameInvalid):
        encode_command(ForgetSubscription(name))


def test_longest_name_is_accepted() -> None:
    longest = "x" * offsets.QUALIFIED_NAME_BYTES_MAX
    assert positions_after(CommitOffsets(longest, 1, ((0, 1),), 1)).subscriptions(1) == [longest]


def test_a_command_of_a_newer_version_stops_the_replica() -> None:
    with pytest.raises(CommandUnknown):
        OffsetStore().apply_command(1, b"\x09" + bytes(8))


def test_a_snapshot_of_a_newer_format_is_refused() -> None:
    with pytest.raises(ValueError, match="format"):
        run_steps(OffsetStore.from_snapshot(b"\x83\x05\x00\x80"))


def test_a_pending_start_replaces_nothing_and_is_no_committed_offset():
    store = positions_after(
        CommitOffsets("s", 1, ((0, 7), (1, -100), (2, -100)), 0),
        CommitOffsets("s", 1, ((0, -200), (1, -200), (2, 3)), 0),
    )
    restored = run_steps(OffsetStore.from_snapshot(run_steps(store.snapshot())))
    assert restored.positions("s", 1, pending=True) == [(0, 7), (1, -100), (2, 3)]
    assert restored.positions("s", 1) == [(0, 7), (2, 3)]


def test_a_seek_to_a_pending_start_is_rejected():
    with pytest.raises(BadRequest):
        encode_command(CommitOffsets("s", 1, ((0, -1),), 0, is_seek=True))


def test_a_resolution_replaces_only_the_pending_start_that_it_names():
    store = positions_after(
        CommitOffsets("s", 1, ((0, -100), (1, 7), (2, -200), (3, -1)), 0),
        *(ResolveStart(name, 1, partition, -100, 5) for name in ("s", "gone") for partition in range(5)),
    )
    for each in store, run_steps(OffsetStore.from_snapshot(run_steps(store.snapshot()))):
        assert each.positions("s", 1, pending=True) == [(0, 5), (1, 7), (2, -200), (3, -1)]
        assert (each.names(), len(each)) == (["s"], 4)
        assert [each.pending_starts(*place) for place in each.pending_partitions()] == [{"s": -200}, {"s": -1}]


@pytest.mark.parametrize(
    "command",
    [
        CommitOffsets("s", 1, ((0, 3),), 0),
        CommitOffsets("s", 1, ((0, -1),), 0, annotations=((-1, ""),)),
        ResolveStart("s", 1, 0, -100, 5),
        ForgetSubscription("s"),
        ForgetTopic(1),
    ],
)
def test_a_replaced_or_removed_pending_start_is_no_longer_listed(command):
    store = positions_after(CommitOffsets("s", 1, ((0, -100),), 0), CommitOffsets("t", 2, ((0, -7),), 0), command)
    assert store.pending_partitions() == [(2, 0)]
