import random
from collections import Counter
from dataclasses import replace

import pytest

from cluster.consumer_groups.commands import JoinGroup, encode_group_command
from cluster.consumer_groups.kafka import classic
from cluster.consumer_groups.kafka.classic import COMPLETING, EMPTY, PREPARING, STABLE
from cluster.consumer_groups.kafka.classic_commands import (
    Assign,
    Assignment,
    DeleteGroup,
    Join,
    Leave,
    MemberProfile,
    TimeOutRebalance,
    encode_classic_command,
)
from cluster.consumer_groups.limits import LIMITS
from node.coordinator import group_coordinator
from node.coordinator.group_coordinator import CoordinatorState
from node.coordinator.offsets import CommitOffsets, encode_command
from plait.wire.errors import LimitReached, PlaitError, StaleGeneration, WrongKind


def finish(steps):
    try:
        while True:
            next(steps)
    except StopIteration as done:
        return done.value


def new_state():
    return CoordinatorState(lambda woken: None)


def apply(state, command):
    return state.apply_command(1, encode_classic_command(command))


def join(member_id, group="g", instance_id=None, protocols=("range",), is_new=True, topics=(), time_ms=0):
    offered = [(each, member_id.encode()) for each in protocols]
    profile = MemberProfile(instance_id, "client", "host", 1_000, 1_000, "consumer", offered, list(topics))
    return Join(group, member_id, is_new, profile, time_ms)


def stable(*joins):
    state = new_state()
    for command in joins:
        apply(state, command)
    group = state.classic.group("g")
    assert (group.state, group.rebalance_ms) == (PREPARING, classic.INITIAL_DELAY_MS)
    apply(state, TimeOutRebalance("g", 0, PREPARING, 0))
    apply(state, Assign("g", group.leader, group.generation, {}))
    assert group.state == STABLE
    return state, group


def refusal(state, member_id, generation, instance_id=None, transactional=False):
    try:
        state.classic.check_commit("g", member_id, generation, instance_id, transactional)
    except StaleGeneration as error:
        return error.details["reason"]
    return None


def test_commits_are_fenced_by_member_instance_generation_and_phase():
    assert refusal(new_state(), "", -1) is None
    state, group = stable(join("a", instance_id="one"))
    assert refusal(state, "a", 1, "one") is None
    assert refusal(state, "a", 0) == "illegal_generation"
    assert refusal(state, "old", 1, "one") == "fenced_instance"
    assert refusal(state, "b", 1) == refusal(state, "", -1) == "unknown_member"
    assert refusal(state, "", -1, transactional=True) is None
    apply(state, join("b"))
    assert (group.state, refusal(state, "a", 1)) == (PREPARING, None)
    apply(state, join("a", instance_id="one"))
    assert (refusal(state, "a", 1), refusal(state, "a", 2)) == ("illegal_generation", "rebalancing")
    assert refusal(state, "a", 2, transactional=True) is None


def test_the_shared_protocol_with_most_votes_is_chosen():
    _, group = stable(
        join("a", protocols=["range", "sticky"]),
        join("b", protocols=["own", "sticky", "range"]),
        join("c", protocols=["sticky", "range"]),
    )
    assert group.protocol == "sticky"


def test_a_late_static_member_stays_but_does_not_lead():
    state, group = stable(join("a", instance_id="one"), join("b"))
    apply(state, join("c"))
    apply(state, TimeOutRebalance("g", group.generation, PREPARING, 0))
    assert (group.state, group.leader, list(group.members)) == (COMPLETING, "c", ["a", "c"])


def test_a_static_member_that_restarts_with_other_topics_causes_a_rebalance():
    state, group = stable(join("a"), join("b", instance_id="one", topics=["x"]))
    apply(state, join("b2", instance_id="one", topics=["x"]))
    assert group.state == STABLE
    apply(state, join("b3", instance_id="one", topics=["y"]))
    assert group.state == PREPARING


def test_a_name_has_members_of_one_group_type():
    native = encode_group_command(JoinGroup("g", "n", "", ((1, 1),), 1_000, 0))
    state, _ = stable(join("a"))
    for command in (native, encode_command(CommitOffsets("g", 1, ((0, 5),), 0, is_seek=True))):
        with pytest.raises(WrongKind):
            state.apply_command(1, command)
    apply(state, Leave("g", [("a", None)], 0))
    state.apply_command(1, native)
    with pytest.raises(WrongKind):
        apply(state, join("a"))


def test_the_group_that_has_been_empty_longest_makes_room(monkeypatch):
    monkeypatch.setattr(classic, "EMPTY_GROUPS_KEPT_UNTIL", 2)
    monkeypatch.setattr(group_coordinator, "LEVEL_6_LIMITS", replace(LIMITS, groups=2))
    state = new_state()
    apply(state, join("a", "x"))
    apply(state, join("a", "y"))
    with pytest.raises(LimitReached):
        apply(state, join("a", "z"))
    apply(state, Leave("y", [("a", None)], 1))
    apply(state, Leave("x", [("a", None)], 2))
    apply(state, join("a", "z"))
    assert state.classic.names() == ["x", "z"]


def random_command(rng, state, step):
    name = rng.choice("gggxyz")
    group = state.classic.group(name) or classic.ClassicGroup()
    known = rng.choice([*group.members, "stranger"])
    instance_id = rng.choice([None, None, "one", "two"])
    protocols = rng.sample(["range", "sticky", "own"], rng.choice([1, 2, 3, 3]))
    generation = group.generation - (rng.random() < 0.1)
    match rng.randrange(10):
        case 0 | 1:
            return join(f"m{step}", name, instance_id, protocols, time_ms=step)
        case 2 | 3 | 4 if known in group.members and rng.random() < 0.8:
            return Join(name, known, False, group.members[known].profile, step)
        case 2 | 3 | 4:
            return join(known, name, instance_id, protocols, is_new=False, time_ms=step)
        case 5 | 6:
            shares = {each: Assignment(rng.randbytes(rng.randrange(80)), {"t": [1]}) for each in group.members}
            return Assign(name, rng.choice([group.leader, known]), generation, shares)
        case 7:
            return Leave(name, [(rng.choice([known, ""]), instance_id), (known, None)], step)
        case 8:
            return TimeOutRebalance(name, generation, group.state, step)
    return DeleteGroup(name)


def outcome(state, command):
    try:
        return apply(state, command)
    except PlaitError as error:
        return type(error)


def check_invariants(group):
    assert (group.state == EMPTY) == (not group.members)
    assert set(group.instances.values()) <= group.members.keys()
    rejoined = [member.rejoined for member in group.members.values()]
    if group.state == PREPARING:
        assert all(rejoined) == group.is_delayed
    elif group.members:
        assert not any(rejoined)
        assert group.leader in group.members
        assert all(group.protocol in dict(member.profile.protocols) for member in group.members.values())


@pytest.mark.parametrize("seed", range(3))
def test_a_replica_restored_from_snapshots_follows_random_commands(seed, monkeypatch):
    monkeypatch.setattr(classic, "EMPTY_GROUPS_KEPT_UNTIL", 3)
    limits = replace(LIMITS, groups=3, group_members=4, members=7, classic_bytes=700)
    monkeypatch.setattr(group_coordinator, "LEVEL_6_LIMITS", limits)
    rng, state, replica = random.Random(seed), new_state(), new_state()
    seen, before = Counter(), finish(state.snapshot())
    for step in range(1_500):
        command = random_command(rng, state, step)
        result = outcome(state, command)
        assert outcome(replica, command) == result
        after = finish(state.snapshot())
        assert finish(replica.snapshot()) == after
        if isinstance(result, type):
            seen[result] += 1
            assert after == before
        if (group := state.classic.group(command.group)) is not None:
            seen[group.state] += 1
            check_invariants(group)
        if rng.random() < 0.1:
            replica = new_state()
            finish(replica.restore(after))()
        before = after
    assert all(seen[each] for each in (EMPTY, PREPARING, COMPLETING, STABLE, LimitReached, StaleGeneration))
