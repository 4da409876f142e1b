"""Consumer group membership: a partition has at most one owner, and all are eventually assigned.

The Hypothesis state machine plays the members. Each releases revoked partitions at an arbitrary time and then
acknowledges. The reference model sees only what the members see.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from cluster.consumer_groups.assignor import TopicPartition
from cluster.consumer_groups.commands import (
    AcknowledgeAssignment,
    CommitAsMember,
    GroupCommand,
    JoinGroup,
    LeaveGroup,
    PartitionsAdded,
    decode_group_command,
    encode_group_command,
)
from cluster.consumer_groups.limits import LIMITS
from cluster.consumer_groups.membership import Group, GroupMembership, MemberAssignment
from cluster.model.command_table import CommandUnknown
from plait.wire.errors import LimitReached, StaleGeneration
from replication.machine.interface import run_steps

G = "billing"
NAMES = ["ann", "ben", "cat", "dan"]
BOTH = ((1, 5), (2, 2))


def join(
    machine: GroupMembership, member: str, topics: tuple[tuple[int, int], ...] = ((1, 4),)
) -> MemberAssignment:
    return machine.join(JoinGroup(G, member, "test", topics, 1_000, 1))[0]


def partitions(assigned: MemberAssignment) -> list[int]:
    return [partition for _, partition in assigned.partitions]


def acknowledge(machine: GroupMembership, member: str) -> list[tuple[str, str]]:
    return machine.acknowledge(AcknowledgeAssignment(G, member, machine.assigned(G, member).generation, 1))


def test_second_member_gets_partitions_after_the_first_releases_them() -> None:
    machine = GroupMembership()
    assert partitions(join(machine, "ann")) == [0, 1, 2, 3]
    assert partitions(join(machine, "ben")) == []
    assert machine.owes_acknowledgement(G, "ann")
    kept = partitions(machine.assigned(G, "ann"))
    assert len(kept) == 2
    assert acknowledge(machine, "ann") == [(G, "ben")]
    assert sorted(kept + partitions(machine.assigned(G, "ben"))) == [0, 1, 2, 3]
    assert not machine.owes_acknowledgement(G, "ann")


def test_departed_members_partitions_are_reassigned_immediately() -> None:
    machine = GroupMembership()
    join(machine, "ann")
    join(machine, "ben")
    assert machine.leave(LeaveGroup(G, "ann", True, 1)) == [(G, "ben")]
    assert partitions(machine.assigned(G, "ben")) == [0, 1, 2, 3]
    machine.leave(LeaveGroup(G, "ben", False, 1))
    assert machine.names() == []
    assert machine.leave(LeaveGroup(G, "ben", False, 1)) == []


def test_joining_again_changes_nothing() -> None:
    machine = GroupMembership()
    first = join(machine, "ann")
    assert join(machine, "ann") == first


def test_stale_acknowledgement_is_ignored() -> None:
    machine = GroupMembership()
    first = join(machine, "ann")
    join(machine, "ben")
    assert machine.acknowledge(AcknowledgeAssignment(G, "ann", first.generation, 1)) == []
    assert partitions(machine.assigned(G, "ben")) == []


def test_commit_requires_continuous_ownership() -> None:
    machine = GroupMembership()
    first = join(machine, "ann")
    commit = CommitAsMember(G, "ann", first.generation, b"")
    join(machine, "ben")
    moving = next(n for n in range(4) if n not in partitions(machine.assigned(G, "ann")))
    machine.check_commit(commit, 1, [0, 1, 2, 3])  # not acknowledged: it is still the one who holds it
    acknowledge(machine, "ann")
    with pytest.raises(StaleGeneration) as refused:
        machine.check_commit(commit, 1, [0, 1, 2, 3])
    assert moving in refused.value.details["partitions"]
    machine.leave(LeaveGroup(G, "ben", False, 1))
    assert moving in partitions(machine.assigned(G, "ann"))
    with pytest.raises(StaleGeneration):  # it has it again, but this commit is of the time before
        machine.check_commit(commit, 1, [moving])
    with pytest.raises(StaleGeneration):
        machine.check_commit(CommitAsMember(G, "eve", 99, b""), 1, [0])


def test_non_member_cannot_commit_to_an_active_group() -> None:
    machine = GroupMembership()
    machine.check_standalone_commit(G, 1)
    join(machine, "ann")
    with pytest.raises(StaleGeneration):
        machine.check_standalone_commit(G, 1)
    machine.check_standalone_commit(G, 2)


def test_assignment_follows_added_partitions_and_deleted_topics() -> None:
    machine = GroupMembership()
    join(machine, "ann", BOTH)
    join(machine, "ben", BOTH)
    acknowledge(machine, "ann")
    assert {member for _, member in machine.resize(PartitionsAdded(1, 9, 1))} == {"ann", "ben"}
    told = [machine.assigned(G, member).partitions for member in ("ann", "ben")]
    assert sorted(len(each) for each in told) == [5, 6]
    machine.remove_topic(1)
    left = [place for member in ("ann", "ben") for place in machine.assigned(G, member).partitions]
    assert {place for place in left if place[0] == 1} == set()
    assert machine.resize(PartitionsAdded(1, 12, 1)) == []
    assert machine.topics() == {2: 2}


def test_members_and_groups_are_bounded() -> None:
    machine = GroupMembership()
    machine.limits = replace(LIMITS, native_group_members=2, groups=1, group_partitions=6)
    join(machine, "ann")
    join(machine, "ben")
    before = run_steps(machine.snapshot())
    for command in (
        JoinGroup(G, "cat", "", ((1, 4),), 1_000, 2),
        JoinGroup("other", "cat", "", ((1, 4),), 1_000, 2),
        JoinGroup(G, "ann", "", ((1, 4), (2, 3)), 1_000, 2),
    ):
        with pytest.raises(LimitReached):
            machine.join(command)
    assert run_steps(machine.snapshot()) == before


@given(st.lists(st.tuples(st.integers(0, 5), st.sampled_from("zyx"), st.sampled_from(NAMES)), max_size=30))
@settings(max_examples=200, deadline=None)
def test_restore_preserves_the_change_counter(
    steps: list[tuple[int, str, str]],
) -> None:
    steady, reborn, sizes = GroupMembership(), GroupMembership(), {1: 2, 2: 1}
    for stamp, (step, group, member) in enumerate(steps):
        topic = 1 + stamp % 2
        told = []
        for machine in (steady, reborn):
            match step:
                case 0 | 1:
                    told.append(machine.join(JoinGroup(group, member, "", tuple(sizes.items()), 1_000, stamp)))
                case 2:
                    told.append(machine.leave(LeaveGroup(group, member, False, stamp)))
                case 3:
                    found = machine.group(group) or Group()
                    known = found.members[member].generation if member in found.members else 0
                    told.append(machine.acknowledge(AcknowledgeAssignment(group, member, known, stamp)))
                case 4:
                    told.append(machine.resize(PartitionsAdded(topic, sizes[topic] + 1, stamp)))
                case _:
                    told.append(machine.remove_topic(topic))
        sizes[topic] += step == 4
        assert told[0] == told[1]
        assert run_steps(steady.snapshot()) == run_steps(reborn.snapshot())
        if stamp % 5 == 0:
            reborn = GroupMembership()
            run_steps(reborn.restore(run_steps(steady.snapshot())))


@pytest.mark.parametrize(
    "command",
    [
        JoinGroup(G, "ann", "größe", BOTH, 1_000, 5),
        LeaveGroup(G, "ann", True, 5),
        AcknowledgeAssignment(G, "ann", 7, 5),
        PartitionsAdded(3, 4, 5),
        CommitAsMember(G, "ann", 7, b"\x01commit"),
    ],
)
def test_commands_round_trip(command: GroupCommand) -> None:
    assert decode_group_command(encode_group_command(command)) == command


@pytest.mark.parametrize("payload", [b"\x08", b"\x08\x81\x09", b"\x08\x82\x01\x01", b"\x08\xff"])
def test_an_unknown_command_is_not_skipped(payload: bytes) -> None:
    with pytest.raises(CommandUnknown):
        decode_group_command(payload)


@dataclass
class Client:
    """A member as it sees itself."""

    knows: MemberAssignment
    reads: set[TopicPartition]
    """What it works on: what it was told, and what it has not let go of yet."""
    acknowledged: list[int] = field(default_factory=list)
    """Acknowledgements that were sent; they may arrive at any time, and again."""


class Groups(RuleBasedStateMachine):
    """One group. `machine` runs throughout; a copy is restored at every step."""

    def __init__(self) -> None:
        super().__init__()
        self.machine = GroupMembership()
        self.clients: dict[str, Client] = {}
        self.topics = {1: 4, 2: 3}
        self.stamp = 0

    def time(self) -> int:
        self.stamp += 1
        return self.stamp

    @rule(member=st.sampled_from(NAMES), wants=st.sampled_from([(1,), (1, 2), (1, 2)]))
    def joins(self, member: str, wants: tuple[int, ...]) -> None:
        topics = tuple((topic, self.topics[topic]) for topic in wants if topic in self.topics)
        told, _ = self.machine.join(JoinGroup(G, member, "", topics, 1_000, self.time()))
        client = self.clients.setdefault(member, Client(told, set()))
        client.knows = told
        client.reads |= set(told.partitions)

    @rule(member=st.sampled_from(NAMES), expired=st.booleans())
    def goes(self, member: str, expired: bool) -> None:
        self.clients.pop(member, None)  # whose session ends knows it before it is over
        self.machine.leave(LeaveGroup(G, member, expired, self.time()))

    @rule(member=st.sampled_from(NAMES))
    def hears(self, member: str) -> None:
        if (client := self.clients.get(member)) is not None:
            client.knows = self.machine.assigned(G, member)
            client.reads |= set(client.knows.partitions)

    @rule(member=st.sampled_from(NAMES))
    def lets_go(self, member: str) -> None:
        if (client := self.clients.get(member)) is not None:
            client.reads = set(client.knows.partitions)
            client.acknowledged.append(client.knows.generation)

    @rule(member=st.sampled_from(NAMES), which=st.integers(0, 5))
    def acknowledgement_arrives(self, member: str, which: int) -> None:
        client = self.clients.get(member)
        if client is not None and client.acknowledged:
            generation = client.acknowledged[-1 - which % len(client.acknowledged)]
            self.machine.acknowledge(AcknowledgeAssignment(G, member, generation, self.time()))

    @rule(topic=st.integers(1, 2), more=st.integers(1, 2))
    def grows(self, topic: int, more: int) -> None:
        if topic in self.topics:
            self.topics[topic] += more
            self.machine.resize(PartitionsAdded(topic, self.topics[topic], self.time()))

    @precondition(lambda self: 2 in self.topics and len(self.clients) > 2)
    @rule()
    def topic_goes(self) -> None:
        del self.topics[2]
        self.machine.remove_topic(2)
        for client in self.clients.values():
            client.reads = {place for place in client.reads if place[0] != 2}
            client.knows = MemberAssignment(
                client.knows.generation, tuple(place for place in client.knows.partitions if place[0] != 2)
            )

    @rule()
    def calms_down(self) -> None:
        """When nothing comes or goes, and everyone does what it should, all is given, and evenly."""
        for _ in range(3):
            for member in list(self.clients):
                self.hears(member)
                self.lets_go(member)
                self.acknowledgement_arrives(member, 0)
        for member in self.clients:
            self.hears(member)
            assert not self.machine.owes_acknowledgement(G, member)
        given = sorted(place for client in self.clients.values() for place in client.reads)
        group = self.machine.group(G)
        wanted = group.partitions if group is not None else {}
        assert given == sorted((topic, number) for topic in wanted for number in range(wanted[topic]))
        if group is not None and len({found.topics for found in group.members.values()}) == 1:
            counts = [len(client.reads) for client in self.clients.values()]
            assert max(counts) - min(counts) <= 1

    @invariant()
    def no_two_have_the_same(self) -> None:
        everything = [place for client in self.clients.values() for place in client.reads]
        assert len(everything) == len(set(everything))

    @invariant()
    def what_is_read_can_be_committed(self) -> None:
        for member, client in self.clients.items():
            for topic, partition in set(client.knows.partitions) & client.reads:
                commit = CommitAsMember(G, member, client.knows.generation, b"")
                self.machine.check_commit(commit, topic, [partition])

    @invariant()
    def a_snapshot_is_the_whole_of_it(self) -> None:
        reborn = GroupMembership()
        run_steps(reborn.restore(run_steps(self.machine.snapshot())))
        assert run_steps(reborn.snapshot()) == run_steps(self.machine.snapshot())
        assert reborn.names() == self.machine.names()
        self.machine = reborn


TestGroups = Groups.TestCase
TestGroups.settings = settings(max_examples=150, stateful_step_count=40, deadline=None)


def test_snapshot_is_not_affected_by_changes_while_it_is_encoded() -> None:
    machine = GroupMembership()
    for name in "abcde":
        for member in ("ann", "ben"):
            machine.join(JoinGroup(name, member, "", ((ord(name), 2),), 1_000, 1))
    expected, steps = run_steps(machine.snapshot()), machine.snapshot()
    machine.join(JoinGroup("new", "ann", "", ((1, 2),), 1_000, 2))
    machine.join(JoinGroup("a", "cat", "", ((1, 2),), 1_000, 2))
    for member in ("ann", "ben"):
        machine.leave(LeaveGroup("b", member, False, 2))
    machine.acknowledge(AcknowledgeAssignment("c", "ann", machine.assigned("c", "ann").generation, 2))
    machine.resize(PartitionsAdded(ord("d"), 3, 2))
    machine.remove_topic(ord("e"))
    assert run_steps(steps) == expected
