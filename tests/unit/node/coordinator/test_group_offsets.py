"""Kafka clients' offset commands: metadata, deletion and expiry."""

from contextlib import suppress
from random import Random

import pytest

from cluster.consumer_groups.heartbeats import Heartbeat, encode_heartbeat
from node.coordinator import offsets
from node.coordinator.group_coordinator import CoordinatorState
from node.coordinator.group_offsets import (
    CommitGroupOffsets,
    DeleteGroupOffsets,
    GroupOffset,
    encode_commits,
    encode_group_offsets,
    fetch_group_offsets,
)
from node.coordinator.offsets import RETENTION_MS, CommitOffsets, ForgetTopic, encode_command
from plait.wire.errors import LimitReached, NotFound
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


def test_a_commit_over_the_metadata_limit_stores_nothing(monkeypatch):
    monkeypatch.setattr(offsets, "STORED_METADATA_BYTES_MAX", 10)
    state, rows = new_state(), [GroupOffset(topic, 0, 1, 0, "x" * 6) for topic in (1, 2)]
    with pytest.raises(LimitReached, match="metadata"):
        state.apply_command(1, commit("g", rows))
    assert stored(state, "g") == []
    for _ in range(2):  # replacing metadata needs no more space
        state.apply_command(1, commit("g", rows[:1]))
    assert stored(state, "g") == rows[:1]
