"""What test_transactions_model.py shares with other tests."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from cluster.transactions.commands import (
    BeginTransaction,
    EndTransaction,
    FinishTransaction,
    JoinTransaction,
    decode_transaction_command,
    encode_transaction_command,
)
from cluster.transactions.table import Decision, ProducerEpoch, TransactionTable
from node.delivery.record_state import HELD
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.batch import BatchBuilder
from plait.wire.batch.header import transactional
from plait.wire.errors import OutcomeUnknown, PlaitError
from replication.machine.interface import run_steps
from tests.partition_commands import Command
from tests.unit.node.memory_log import command_entry, entry_with

TOPIC, QUEUES = 0, (1, 2)
NAMES = ["ann", "ben"]


@dataclass
class Client:
    """A client's view of one transaction."""

    name: str
    producer_id: int
    epoch: int
    joined: set[int] = field(default_factory=set)
    published: set[tuple[int, int]] = field(default_factory=set)
    """(partition, offset)."""
    taken: set[tuple[int, int]] = field(default_factory=set)
    sequences: dict[int, int] = field(default_factory=dict)
    told: set[int] = field(default_factory=set)
    """Partitions that have applied the end marker."""
    outcome: bool | None = None


class World(RuleBasedStateMachine):
    """Clients, a coordinator, one topic partition and two queue partitions."""

    def __init__(self) -> None:
        super().__init__()
        self.table = TransactionTable()
        self.partitions = {TOPIC: PartitionState(False), **{queue: PartitionState(True) for queue in QUEUES}}
        self.clients: list[Client] = []
        self.late: list[tuple[int, list[Any]]] = []
        """Commands sent to partitions, which may arrive late or again."""
        self.plain: set[tuple[int, int]] = set()
        self.lost: set[tuple[int, int]] = set()
        """Records stored after their transaction ended."""
        self.purged: set[tuple[int, int]] = set()
        self.index = 0
        self.now_ms = 1_000
        self.producers = 0

    # helpers

    def decide(self, command: Any) -> Any:
        """Apply a command to the coordinator table through its log encoding."""
        return self.table.apply(decode_transaction_command(encode_transaction_command(command)))

    def apply(self, number: int, command: list[Any]) -> Any:
        self.index += 1
        (result,) = self.partitions[number].apply(command_entry(self.index, self.now_ms, command))
        return result

    def send(self, number: int, command: list[Any]) -> Any:
        self.late.append((number, command))
        return self.apply(number, command)

    def store(self, number: int, count: int, client: Client | None) -> range:
        state = self.partitions[number]
        self.index += 1
        builder = BatchBuilder()
        if client is not None:
            sequence = client.sequences.get(number, 0)
            builder = BatchBuilder(
                producer_id=client.producer_id, producer_epoch=client.epoch, base_sequence=sequence
            )
            client.sequences[number] = sequence + count
        for _ in range(count):
            builder.append(b"x", timestamp_ms=1)
        batch = builder.build()
        entry = entry_with(
            self.index, state.next_offset, bytes(transactional(batch)) if client else batch, self.now_ms
        )
        state.apply(entry)
        return range(entry.base_offset, entry.base_offset + count)

    def newest(self, name: str) -> Client | None:
        return next((client for client in reversed(self.clients) if client.name == name), None)

    # clients

    @rule(name=st.sampled_from(NAMES))
    def begin(self, name: str) -> None:
        self.producers += 1
        begun = self.decide(BeginTransaction(name, self.producers, 5_000, self.now_ms))
        if begun is not None:
            assert isinstance(begun, ProducerEpoch)
            self.clients.append(Client(name, *begun))

    @precondition(lambda self: self.clients)
    @rule(which=st.integers(0, 3), number=st.integers(0, 2), arrives=st.booleans())
    def join(self, which: int, number: int, arrives: bool) -> None:
        client = self.clients[-1 - which % len(self.clients)]
        try:
            self.decide(JoinTransaction(client.name, client.producer_id, client.epoch, (number,), self.now_ms))
        except PlaitError:
            assert self.table.get(client.name).state != 0 or client is not self.newest(client.name)  # type: ignore[union-attr]
            return
        until_ms = self.table.get(client.name).until_ms  # type: ignore[union-attr]
        command = [Command.BEGIN_TRANSACTION, client.producer_id, client.epoch, until_ms, client.epoch % 2 == 0]
        if arrives:
            if (error := self.send(number, command)) is None:
                client.joined.add(number)
            else:
                assert self.now_ms > until_ms, error
        else:
            self.late.append((number, command))

    @precondition(lambda self: self.clients)
    @rule(which=st.integers(0, 3), number=st.integers(0, 2), count=st.integers(1, 3), races=st.booleans())
    def publish(self, which: int, number: int, count: int, races: bool) -> None:
        """With `races`, the leader accepts the batch before it sees the end marker."""
        client = self.clients[-1 - which % len(self.clients)]
        if number not in client.joined:
            self.join(which, number, True)
        if number not in client.joined:
            return
        open_ = self.partitions[number].transactions.open.get(client.producer_id)
        is_open = open_ is not None and open_.serial == client.epoch
        if not is_open and not races:
            return
        offsets = {(number, offset) for offset in self.store(number, count, client)}
        if is_open:
            client.published |= offsets
        else:
            assert client.outcome is not None, "the partition lost an open transaction"
            self.lost |= offsets

    @rule(number=st.integers(0, 2), count=st.integers(1, 3))
    def publish_plainly(self, number: int, count: int) -> None:
        self.plain |= {(number, offset) for offset in self.store(number, count, None)}

    @precondition(lambda self: self.clients)
    @rule(
        which=st.integers(0, 3),
        number=st.sampled_from(QUEUES),
        first=st.integers(0, 12),
        again=st.booleans(),
        lost=st.booleans(),
    )
    def take(self, which: int, number: int, first: int, again: bool, lost: bool) -> None:
        """Lease records and ack them in a transaction. With `lost`, include an invalid lease."""
        client = self.clients[-1 - which % len(self.clients)]
        end = self.partitions[number].next_offset
        if end < 2:
            return
        if number not in client.joined:
            self.join(which, number, True)
        first %= end - 1
        lease_id, runs = self.apply(number, [Command.LEASE, "", "1.1.1", 10_000, [[first, first + 1]]])
        items = [[lease_id, low, high] for low, high, _ in runs]
        if not items:
            return
        leased = {(number, offset) for _, low, high in items for offset in range(low, high + 1)}
        assert leased <= self.available(), "an invisible record was leased"
        asked = [*items, [lease_id + 1, end + 5, end + 5]] if lost else items
        command = [Command.ACK_IN_TRANSACTION, client.producer_id, client.epoch, "", asked]
        settled = self.send(number, command)
        if isinstance(settled, PlaitError) or settled.lost:
            assert lost or isinstance(settled, PlaitError)
            assert self.apply(number, [Command.RETURN, "", items, 0]).records == len(leased)
            return
        assert settled == (len(leased), [])
        client.taken |= leased
        if again:
            assert self.apply(number, command) == (len(leased), [])
            assert self.apply(number, [Command.ACK, "", items]).records == 0, "its lease is over"

    @rule(number=st.sampled_from(QUEUES), leased=st.booleans())
    def purge(self, number: int, leased: bool) -> None:
        """A purge must skip records locked by a transaction."""
        self.purged |= {place for place in self.available() if place[0] == number}
        at, over = 0, False
        while not over:
            command = [Command.PURGE, "", at, self.partitions[number].next_offset, leased]
            _, at, over = self.apply(number, command)

    @precondition(lambda self: self.clients)
    @rule(which=st.integers(0, 3), committed=st.booleans())
    def end(self, which: int, committed: bool) -> None:
        client = self.clients[-1 - which % len(self.clients)]
        before = client.outcome
        command = EndTransaction(client.name, client.producer_id, client.epoch, committed, "", self.now_ms)
        try:
            decision = self.decide(command)
        except OutcomeUnknown:
            assert client is not self.newest(client.name)
            return
        assert isinstance(decision, Decision)
        assert before in (None, decision.committed), "a decision was changed"

    # the coordinator

    @precondition(lambda self: self.clients)
    @rule(name=st.sampled_from(NAMES), number=st.integers(0, 2), pieces=st.sampled_from([1, 2, 100]))
    def carry_out(self, name: str, number: int, pieces: int) -> None:
        transaction, client = self.table.get(name), self.newest(name)
        if transaction is None or client is None or not transaction.is_decided:
            return
        if number in transaction.groups:
            until_ms = transaction.until_ms
            committed = transaction.decision.committed
            command = [Command.END_TRANSACTION, client.producer_id, client.epoch, committed, until_ms, pieces]
            is_more = self.send(number, command)
            while is_more:
                self.a_replica_is_restored(number)
                is_more = self.apply(number, command)
            client.told.add(number)
        if transaction.groups <= client.told:
            self.decide(FinishTransaction(name, client.producer_id, client.epoch, self.now_ms))

    # faults

    @precondition(lambda self: self.late)
    @rule(which=st.integers(0, 50))
    def something_arrives_late_or_again(self, which: int) -> None:
        number, command = self.late[-1 - which % len(self.late)]
        result = self.apply(number, command)
        if command[0] == Command.ACK_IN_TRANSACTION and not isinstance(result, PlaitError):
            for client in self.clients:
                if (client.producer_id, client.epoch) == tuple(command[1:3]) and result.records:
                    found = {(number, at) for _, low, high in command[4] for at in range(low, high + 1)}
                    assert found <= client.taken

    @rule(number=st.integers(0, 3))
    def a_replica_is_restored(self, number: int) -> None:
        if number == 3:
            table = run_steps(TransactionTable.restored(run_steps(self.table.snapshot())))
            assert run_steps(table.snapshot()) == run_steps(self.table.snapshot())
            self.table = table
            return
        state = PartitionState(number != TOPIC)
        state.restore(self.partitions[number].snapshot())
        assert state.snapshot() == self.partitions[number].snapshot()
        self.partitions[number] = state

    @rule(passed_ms=st.sampled_from([1, 1_000, 80_000]))
    def time_passes(self, passed_ms: int) -> None:
        self.now_ms += passed_ms
        for number in QUEUES:
            self.apply(number, [Command.DUE])

    # invariants

    def available(self) -> set[tuple[int, int]]:
        """Return the records that are visible and not acknowledged."""
        seen, gone = set(self.plain), set()
        for client in self.clients:
            for place in client.published:
                if client.outcome and place[0] in client.told:
                    seen.add(place)
            for place in client.taken:
                if not (client.outcome is False and place[0] in client.told):
                    gone.add(place)
        return seen - gone - self.purged

    @invariant()
    def outcomes_are_known(self) -> None:
        for client in self.clients:
            transaction = self.table.get(client.name)
            if client.outcome is None and transaction is not None and client is self.newest(client.name):
                client.outcome = transaction.decision.committed if transaction.state else None

    @invariant()
    def queues_offer_exactly_what_is_decided(self) -> None:
        self.outcomes_are_known()
        available = self.available()
        for number in QUEUES:
            state = self.partitions[number]
            shared = state.shared[QUEUE_SUBSCRIPTION]
            offered = {offset for low, high in shared.window.ready_within() for offset in range(low, high + 1)}
            offered |= set(range(shared.window.end, state.next_offset))
            assert offered == {offset for queue, offset in available if queue == number}

    @invariant()
    def readers_see_exactly_what_is_decided(self) -> None:
        state = self.partitions[TOPIC]
        undecided = [
            offset
            for client in self.clients
            for number, offset in client.published
            if number == TOPIC and TOPIC not in client.told
        ]
        assert state.last_stable_offset == min(undecided, default=state.next_offset)
        seen = {offset for offset in range(state.last_stable_offset) if offset not in state.transactions.aborted}
        available = {offset for number, offset in self.available() if number == TOPIC}
        assert seen == {offset for offset in available if offset < state.last_stable_offset}

    def teardown(self) -> None:
        """End every transaction and check that no record stays locked."""
        for name in NAMES:
            client = self.newest(name)
            if client is None:
                continue
            command = EndTransaction(name, client.producer_id, client.epoch, False, "late", self.now_ms)
            self.decide(command)
            self.outcomes_are_known()
            for number in range(3):
                self.carry_out(name, number, 100)
            transaction = self.table.get(name)
            assert transaction is not None
            assert transaction.has_ended
        for number, state in self.partitions.items():
            assert not state.transactions.open
            assert not state.transactions.held_records
            assert state.last_stable_offset == state.next_offset
            assert all(
                each.kind != HELD for shared in state.shared.values() for _, _, each in shared.window.runs()
            ), number
        self.queues_offer_exactly_what_is_decided()
        self.readers_see_exactly_what_is_decided()
