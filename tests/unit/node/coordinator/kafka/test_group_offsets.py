"""Kafka clients' offset commands: metadata, deletion and expiry."""

from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest

from cluster.consumer_groups.kafka.classic_commands import (
    DeleteGroup,
    Join,
    Leave,
    MemberProfile,
    NoteEmpty,
    encode_classic_command,
)
from cluster.consumer_groups.kafka.consumer_protocol import Heartbeat, encode_heartbeat
from cluster.consumer_groups.limits import LIMITS
from cluster.transactions.commands import OpenOffsets, SettleOffsets, StageGroupOffsets, encode_transaction_command
from node.coordinator import group_coordinator
from node.coordinator.group_coordinator import CoordinatorState
from node.coordinator.kafka.group_offsets import (
    CommitGroupOffsets,
    DeleteGroupOffsets,
    GroupOffset,
    encode_commits,
    encode_group_offsets,
    fetch_group_offsets,
)
from node.coordinator.offsets import RETENTION_MS, CommitOffsets, ForgetTopic, encode_command
from plait.wire.errors import LimitReached, NotFound, StaleGeneration
from replication.machine.interface import run_steps

DAY_MS = 86_400_000


def new_state():
    return CoordinatorState(lambda members: None)


def restored(state):
    copy = new_state()
    run_steps(copy.restore(run_steps(state.snapshot())))()
    return copy


def commit(group, rows, now_ms=DAY_MS):
    return encode_group_offsets(
        CommitGroupOffsets(group, "", -1, None, encode_commits(group, rows, now_ms), now_ms)
    )


def stored(state, group):
    return fetch_group_offsets(state, group, None).offsets


@pytest.mark.parametrize("seed", range(8))
def test_random_commands_match_a_model_across_snapshots(seed):
    random, state, replica, model = Random(seed), new_state(), new_state(), {}
    for index in range(1, 150):
        group, topic, number = random.choice("ab"), random.randint(1, 3), random.randrange(3)
        action, now_ms = random.random(), index * 1_000_000
        if action < 0.6:
            row = GroupOffset(
                topic, number, random.randint(-1, 5), random.randint(-1, 1), "é" * random.randrange(3)
            )
            command, model[group, topic, number] = commit(group, [row], now_ms), row
        elif action < 0.7:
            command = encode_command(CommitOffsets(group, topic, ((number, 9),), now_ms))
            model[group, topic, number] = GroupOffset(topic, number, 9)
        elif action < 0.9:
            command = encode_group_offsets(DeleteGroupOffsets(group, [(topic, "t", [number])]))
            model.pop((group, topic, number), None)
        else:
            command = encode_command(ForgetTopic(topic))
            model = {key: row for key, row in model.items() if key[1] != topic}
        for each in (state, replica):
            with suppress(NotFound):
                each.apply_command(index, command)
        replica = restored(replica)
        assert run_steps(replica.snapshot()) == run_steps(state.snapshot())
        assert replica.positions._metadata_bytes == state.positions._metadata_bytes
        assert stored(replica, group) == [
            model[key] for key in sorted(model) if key[0] == group and model[key].offset >= 0
        ]


def test_only_unused_kafka_groups_expire():
    state, row = new_state(), GroupOffset(1, 0, 5)
    for group in ("mixed", "native"):
        state.apply_command(1, encode_command(CommitOffsets(group, 1, ((0, 5),), DAY_MS)))
    for group in ("idle", "mixed", "with members"):
        state.apply_command(1, commit(group, [row]))
    state.apply_command(1, encode_heartbeat(Heartbeat("with members", "m", 0, topics=[(1, 1)])))
    for now_ms in (2 * DAY_MS, RETENTION_MS):
        state.apply_command(1, commit("busy", [row], now_ms))
    state = restored(state)
    assert stored(state, "idle") == [row]
    state.apply_command(1, commit("busy", [row], 2 * DAY_MS + RETENTION_MS))
    assert state.positions.names() == ["busy", "mixed", "native", "with members"]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_member_that_commits_nothing_delays_expiry(protocol):
    state, row, emptied = new_state(), GroupOffset(1, 0, 5), []
    state.on_emptied = emptied.append
    state.apply_command(1, commit("weekly", [row]))
    if protocol == "classic":
        profile = MemberProfile(None, "", "", 9_000, 9_000, "consumer", [("range", b"")], ["t"])
        visit = map(
            encode_classic_command, (Join("weekly", "m", True, profile, 0), Leave("weekly", [("m", None)], 0))
        )
    else:
        visit = map(encode_heartbeat, (Heartbeat("weekly", "m", 0, topics=[(1, 1)]), Heartbeat("weekly", "m", -1)))
    for command in visit:
        state.apply_command(1, command)
    assert emptied == ["weekly"]
    state.apply_command(1, encode_classic_command(NoteEmpty("weekly", RETENTION_MS)))
    state = restored(state)
    state.apply_command(1, commit("busy", [row], DAY_MS + RETENTION_MS))
    assert stored(state, "weekly") == [row]
    state.apply_command(1, commit("busy", [row], DAY_MS + 2 * RETENTION_MS))
    assert stored(state, "weekly") == []


def test_a_member_of_a_replaced_generation_commits_nothing():
    state = new_state()
    profile = MemberProfile(None, "", "", 9_000, 9_000, "consumer", [("range", b"")], ["t"])
    for command in (Join("g", "old", True, profile, 0), Leave("g", [("old", None)], 0)):
        state.apply_command(1, encode_classic_command(command))
    late = CommitGroupOffsets("g", "old", 1, None, encode_commits("g", [GroupOffset(1, 0, 5)], DAY_MS), DAY_MS)
    with suppress(StaleGeneration):
        state.apply_command(1, encode_group_offsets(late))
    assert stored(state, "g") == []


@pytest.mark.parametrize(("supersedes", "expected"), [(True, [30, 21, 12]), (False, [10, 11, 12])])
def test_the_offset_that_was_sent_last_wins_from_level_7(supersedes, expected):
    def encoded(first, count, now_ms):
        return encode_commits("g", [GroupOffset(1, number, first + number) for number in range(count)], now_ms)

    commands = []
    for producer, count in ((1, 3), (2, 2)):
        commands += [
            OpenOffsets(producer, 0, DAY_MS, producer),
            StageGroupOffsets(producer, 0, "", tuple(encoded(10 * producer, count, producer)), -1, "", producer),
        ]
    commands += [SettleOffsets(producer, 0, True, DAY_MS, 4, supersedes) for producer in (2, 1)]
    log = list(map(encode_transaction_command, commands))
    log.insert(4, encode_group_offsets(CommitGroupOffsets("g", "", -1, None, encoded(30, 1, 3), 3, supersedes)))
    state, replica = new_state(), new_state()
    for command in log:
        for each in (state, replica):
            each.apply_command(1, command)
        replica = restored(replica)
        assert run_steps(replica.snapshot()) == run_steps(state.snapshot())
        assert replica.transactions.staged._count == state.transactions.staged._count
    assert [each.offset for each in stored(state, "g")] == expected


@pytest.mark.parametrize(
    ("unstages", "has_committed", "expected"), [(True, True, []), (True, False, []), (False, True, [7])]
)
def test_deleting_a_group_drops_its_staged_offsets_from_level_9(unstages, has_committed, expected):
    state = new_state()
    if has_committed:
        state.apply_command(1, commit("g", [GroupOffset(1, 0, 3)]))
    state.apply_command(2, encode_transaction_command(OpenOffsets(1, 0, DAY_MS, 1)))
    for group in ("g", "other"):
        commits = tuple(encode_commits(group, [GroupOffset(1, 0, 7)], 1))
        state.apply_command(3, encode_transaction_command(StageGroupOffsets(1, 0, "", commits, -1, "", 1)))
    state.apply_command(4, encode_classic_command(DeleteGroup("g", unstages)))
    for replica in (state, restored(state)):
        replica.apply_command(5, encode_transaction_command(SettleOffsets(1, 0, True, DAY_MS, 2)))
        assert [each.offset for each in stored(replica, "g")] == expected
        assert [each.offset for each in stored(replica, "other")] == [7]
        assert replica.transactions.staged._count == 0


def test_a_commit_over_the_metadata_limit_stores_nothing(monkeypatch):
    monkeypatch.setattr(group_coordinator, "LEVEL_6_LIMITS", replace(LIMITS, offset_metadata_bytes=10))
    state, rows = new_state(), [GroupOffset(topic, 0, 1, 0, "x" * 6) for topic in (1, 2)]
    with pytest.raises(LimitReached, match="metadata"):
        state.apply_command(1, commit("g", rows))
    assert stored(state, "g") == []
    for _ in range(2):  # replacing metadata needs no more space
        state.apply_command(1, commit("g", rows[:1]))
    assert stored(state, "g") == rows[:1]
