"""Generates a coordinator's log: offsets, the three kinds of consumer group, and transactions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import get_args

import cbor2

from cluster.consumer_groups import commands as native
from cluster.consumer_groups.kafka import classic_commands as classic
from cluster.consumer_groups.kafka.consumer_protocol import Heartbeat, encode_heartbeat
from cluster.transactions import commands as transactions
from node.coordinator import group_coordinator, offsets
from node.coordinator.command_levels import coordinator_level
from node.coordinator.kafka.group_offsets import CommitGroupOffsets, DeleteGroupOffsets, encode_group_offsets
from node.records.entries import KIND_COMMANDS
from replication.machine.interface import Proposal
from tests.snapshots.logs.generator import LogGenerator, step

NATIVE_GROUPS = ("shared", "native-b", "native-a")
CLASSIC_GROUPS = ("shared", "classic-b", "classic-a")
GROUPS = (*NATIVE_GROUPS, *CLASSIC_GROUPS[1:], "alone", "another")
MEMBERS = ("dave", "carol", "bob", "alice")
INSTANCES = (None, None, "instance-2", "instance-1")
TOPICS = (3, 1, 2)
TRANSACTIONS = ("payments", "orders", "audit", "billing")


class Rewind(int):
    """The command that moves the log time back."""


ENCODERS = {
    **dict.fromkeys(get_args(offsets.OffsetCommand), offsets.encode_command),
    **dict.fromkeys(native.GROUP_COMMANDS.kinds.values(), native.encode_group_command),
    **dict.fromkeys(get_args(classic.ClassicCommand), classic.encode_classic_command),
    **dict.fromkeys(transactions.TRANSACTION_COMMANDS.kinds.values(), transactions.encode_transaction_command),
    CommitGroupOffsets: encode_group_offsets,
    DeleteGroupOffsets: encode_group_offsets,
    Heartbeat: encode_heartbeat,
    Rewind: lambda to_ms: bytes((group_coordinator.REWIND_COMMAND,)) + cbor2.dumps(int(to_ms)),
}


def declared() -> set[str]:
    """Name each command, and each first byte by which the coordinator tells the families of commands apart."""
    families = [value for name, value in vars(group_coordinator).items() if name.endswith("_COMMAND")]
    return {kind.__name__ for kind in ENCODERS} | {f"family {first_byte}" for first_byte in families}


class CoordinatorLog(LogGenerator):
    """A step returns a command."""

    def opening(self):
        return self.commit_alone()

    def level_of(self, proposal: Proposal) -> int:
        return coordinator_level(proposal.payload.removeprefix(group_coordinator.LEVEL_7_PREFIX))

    def proposals(self, command) -> Iterator[Proposal]:
        payload = ENCODERS[type(command)](command)
        self.label = type(command).__name__ if self.chance(0.8) else f"family {payload[0]}"
        prefix = group_coordinator.LEVEL_7_PREFIX if self.chance(0.8) else b""
        yield Proposal(KIND_COMMANDS, 0, 0, prefix + payload)

    def topics(self) -> list[tuple[int, int]]:
        return [(topic, self.number(1, 5)) for topic in self.random.sample(TOPICS, self.number(1, 3))]

    def commit(self, group: str, *, is_kafka: bool = False, **fields) -> offsets.CommitOffsets:
        lowest = 0 if fields.get("is_seek") else -2
        partitions = self.random.sample(range(4), self.number(1, 2))
        positions = tuple((partition, self.number(lowest, 9)) for partition in partitions)
        annotations = tuple((self.number(-1, 1), self.pick("", "note" * 40)) for _ in positions if is_kafka)
        topic = self.pick(*TOPICS)
        return offsets.CommitOffsets(group, topic, positions, self.now_ms, annotations=annotations, **fields)

    def kafka_commits(self, group: str) -> list[bytes]:
        return [offsets.encode_command(self.commit(group, is_kafka=True)) for _ in range(self.number(1, 2))]

    def member(self) -> tuple[str, str, object]:
        """Return the group, id and state of a member whose partitions the broker assigns."""
        name, member_id, _ = self.one_of(sorted(self.state.groups.sessions()))
        return name, member_id, self.state.groups.group(name).members[member_id]

    def committer(self) -> tuple[str, str, int]:
        """Return the group, member id and generation with which a Kafka client commits."""
        name = self.pick(*GROUPS)
        if group := self.state.groups.group(name):
            member_id = self.one_of(sorted(group.members))
            return name, member_id, group.members[member_id].generation
        if self.state.classic.has_members(name):
            group = self.state.classic.group(name)
            return name, self.one_of(group.members), group.generation
        return name, "", -1

    # Offsets

    @step(4)
    def commit_alone(self):
        return self.commit(self.pick(*GROUPS), is_seek=self.chance(0.2), seek_epoch=self.pick(-1, -1, 0))

    @step(2)
    def forget(self):
        name = self.pick(*GROUPS)
        topic = self.pick(*TOPICS)
        return self.pick(
            offsets.ForgetTopic(topic),
            offsets.ForgetSubscription(name, self.pick(0, topic)),
            DeleteGroupOffsets(name, [(topic, f"topic-{topic}", [0, 1, 2])]),
            classic.DeleteGroup(name, self.chance()),
            classic.NoteEmpty(name, self.now_ms),
        )

    @step()
    def resolve_start(self):
        topic, partition = self.one_of(self.state.positions.pending_partitions())
        name, pending = self.one_of(self.state.positions.pending_starts(topic, partition).items())
        return offsets.ResolveStart(name, topic, partition, pending, self.number(0, 9))

    @step(5)
    def commit_as_kafka(self):
        name, member_id, generation = self.committer()
        commits = self.kafka_commits(name)
        return CommitGroupOffsets(name, member_id, generation, None, commits, self.now_ms, self.chance())

    @step()
    def rewind(self):
        self.now_ms -= self.pick(10, 100_000)
        return Rewind(self.now_ms)

    # Groups whose partitions the broker assigns

    @step(3)
    def join(self):
        name = self.pick(*NATIVE_GROUPS)
        return native.JoinGroup(name, self.pick(*MEMBERS), "client", tuple(self.topics()), 5_000, self.now_ms)

    @step(5)
    def act_as_member(self):
        name, member_id, member = self.member()
        topic, partition = self.one_of([*sorted(member.held), (1, 0)])
        commit = offsets.encode_command(offsets.CommitOffsets(name, topic, ((partition, 5),), self.now_ms))
        return self.pick(
            native.LeaveGroup(name, member_id, self.chance(), self.now_ms),
            native.AcknowledgeAssignment(name, member_id, member.generation, self.now_ms),
            native.PartitionsAdded(self.pick(*TOPICS), self.number(2, 8), self.now_ms),
            native.CommitAsMember(name, member_id, member.generation, commit),
        )

    @step(8)
    def send_heartbeat(self):
        changes = {
            "assignor": self.pick(None, None, "range", "uniform"),
            "rebalance_ms": self.pick(None, 100, 60_000),
            "topic_names": self.pick(None, ["orders", "audit"]),
            "log_time_ms": self.now_ms,
        }
        if self.chance(0.4):
            changes |= {"topics": self.topics(), "instance_id": self.pick(*INSTANCES), "host": "host"}
            return Heartbeat(self.pick(*NATIVE_GROUPS), self.pick(*MEMBERS), 0, **changes)
        name, member_id, member = self.member()
        epoch = self.pick(member.generation, member.generation, member.generation, -1, -2)
        owned = self.pick(None, self.some_of(sorted(member.held), 4))
        return Heartbeat(name, member_id, epoch, owned=owned, topics=self.pick(None, self.topics()), **changes)

    # Classic groups

    @step(5)
    def join_classic(self):
        protocols = [(name, b"metadata") for name in self.random.sample(["range", "sticky"], self.number(1, 2))]
        kind = self.pick("consumer", "consumer", "connect")
        profile = classic.MemberProfile(
            self.pick(*INSTANCES), "client", "host", 9, 9, kind, protocols, ["topic-1"]
        )
        return classic.Join(self.pick(*CLASSIC_GROUPS), self.pick(*MEMBERS), True, profile, self.now_ms)

    @step(5)
    def rebalance_classic(self):
        name = self.one_of(self.state.classic.names())
        group = self.state.classic.group(name)
        member_id = self.one_of(group.members)
        assignments = {member_id: classic.Assignment(b"opaque", {"topic-2": [1], "topic-1": [0]})}
        return self.pick(
            classic.Assign(name, group.leader, group.generation, assignments),
            classic.TimeOutRebalance(name, group.generation, group.state, self.now_ms),
            classic.Leave(name, [(member_id, None)], self.now_ms),
        )

    # Transactions

    @step(4)
    def begin_transaction(self):
        name = self.pick(*TRANSACTIONS)
        fields = name, self.number(1, 1_000), 5_000
        user = self.pick("", "alice")
        known = self.state.transactions.table.get(name)
        held = self.pick((-1, -1), known.current) if known else (-1, -1)
        return self.pick(
            transactions.BeginTransaction(*fields, self.now_ms, user),
            transactions.BeginAttempt(*fields, self.now_ms, user, self.number(1, 9)),
            transactions.InitProducer(*fields, *held, user, self.now_ms),
        )

    @step(10)
    def continue_transaction(self):
        name = self.one_of(self.state.transactions.table.names())
        known = self.state.transactions.table.get(name)
        serial = name, known.producer_id, known.serial
        groups = tuple(self.some_of([40, 9, 17]))
        next_id = self.pick(-1, known.current.producer_id)
        return self.pick(
            transactions.JoinTransaction(*serial, groups, self.now_ms),
            transactions.EndTransaction(*serial, self.chance(), "timed out", self.now_ms),
            transactions.FinishTransaction(*serial, self.now_ms),
            transactions.ExtendTransaction(name, *known.current, groups, self.now_ms),
            transactions.CompleteTransaction(name, *known.current, self.chance(), self.now_ms, next_id),
        )

    @step(8)
    def stage_offsets(self):
        producer = self.number(1, 3)
        staged = self.state.transactions.staged
        epoch = staged._fences.last_ended(producer) + 1
        until_ms = self.now_ms + 5_000
        commit = offsets.encode_command(self.commit(self.pick(*GROUPS), seek_epoch=self.pick(-1, 0)))
        name, member_id, generation = self.committer()
        commits = tuple(self.kafka_commits(name))
        return self.pick(
            transactions.StageOffsets(producer, epoch, until_ms, commit, "", 0, self.now_ms),
            transactions.OpenOffsets(producer, epoch, until_ms, self.now_ms),
            transactions.StageGroupOffsets(producer, epoch, member_id, commits, generation, "", self.now_ms),
            transactions.SettleOffsets(producer, epoch, self.chance(0.7), until_ms, self.now_ms, self.chance()),
        )
