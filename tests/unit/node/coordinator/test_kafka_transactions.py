"""Many transactions in one epoch: a delayed or repeated message of one never affects another."""

import random
from collections import Counter
from contextlib import suppress
from functools import partial

import pytest

from cluster.transactions import commands as c
from cluster.transactions.fences import Fences
from cluster.transactions.serials import serial_of
from cluster.transactions.table import EPOCH_MAX, IDLE, ONGOING, ProducerEpoch, Transaction, TransactionTable
from node.coordinator.group_coordinator import CoordinatorState
from node.coordinator.kafka.group_offsets import GroupOffset, encode_commits
from node.records.entries import KIND_BATCH, encode_batch
from node.state.machine import PartitionState
from plait.wire.batch import BatchBuilder, assigned, read_header
from plait.wire.batch.header import transactional
from plait.wire.errors import (
    BadRequest,
    OutcomeUnknown,
    Overloaded,
    PlaitError,
    ProducerFenced,
    TransactionAborted,
)
from replication.machine.interface import Entry, run_steps
from tests.partition_commands import Command
from tests.unit.node.memory_log import command_entry

NAME, TOPIC_ID, PARTITION, OFFSETS = "billing", 1, 5, 6


class World:
    """One producer, its coordinator and two participants. Messages between nodes can arrive at any later time."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.coordinator = CoordinatorState(lambda _: None)
        self.partition = PartitionState(False)
        self.now_ms = 0
        self.sent = []
        self.producer = None
        self.records, self.offset = [], None
        """The work of the current transaction."""
        self.committed_records, self.committed_offset = [], None
        self.seen = Counter()

    @property
    def row(self):
        return self.coordinator.transactions.table.get(NAME)

    def coordinate(self, command):
        return self.coordinator.apply_command(self.now_ms, c.encode_transaction_command(command))

    def command(self, *command):
        return self.partition.apply(command_entry(self.now_ms, self.now_ms, list(command)))[0]

    def send(self, deliver):
        self.sent.append(deliver)
        if self.random.random() < 0.7:
            deliver()

    def init(self):
        held = self.producer if self.producer and self.random.random() < 0.5 else (-1, -1)
        self.producer = self.coordinate(c.InitProducer(NAME, self.now_ms, 1_000, *held, "", self.now_ms))
        self.records, self.offset = [], None

    def add(self):
        group = self.random.choice((PARTITION, OFFSETS))
        if begun := self.coordinate(c.ExtendTransaction(NAME, *self.producer, (group,), self.now_ms)):
            until_ms = self.row.until_ms
            self.sent.append(partial(self.coordinate, c.JoinTransaction(NAME, *begun, (7,), self.now_ms)))
            if group == PARTITION:
                self.send(partial(self.command, Command.BEGIN_TRANSACTION, *begun, until_ms))
            else:
                self.send(partial(self.coordinate, c.OpenOffsets(*begun, until_ms, self.now_ms)))

    def publish(self):
        if self.row.state != ONGOING:
            return
        offset = self.partition.next_offset
        builder = BatchBuilder(producer_id=self.producer[0], producer_epoch=self.producer[1], base_sequence=offset)
        builder.append(b"x", timestamp_ms=1)
        batch = bytes(transactional(builder.build()))
        self.partition.transactions.check("topic", read_header(batch))
        payload = encode_batch(self.now_ms, (0, 0), assigned(batch, offset, 0), ())
        self.partition.apply(Entry(self.now_ms, 1, KIND_BATCH, offset, 1, payload))
        self.records.append(offset)

    def stage(self):
        if self.row.state == ONGOING:
            offset = self.random.randrange(3)
            commits = tuple(encode_commits("group", [GroupOffset(TOPIC_ID, 0, offset)], 0))
            self.coordinate(c.StageGroupOffsets(*self.producer, "", commits, -1, "", self.now_ms))
            self.offset = offset

    def end(self):
        committed = self.random.random() < 0.7
        self.coordinate(c.CompleteTransaction(NAME, *self.producer, committed, self.now_ms))
        if committed:
            self.seen["commits"] += bool(self.records)
            self.committed_records += self.records
            self.committed_offset = self.committed_offset if self.offset is None else self.offset
        self.records, self.offset = [], None

    def time_out(self):
        if self.row.state == ONGOING:
            abort = c.EndTransaction(NAME, self.row.producer_id, self.row.serial, False, "timeout", self.now_ms)
            self.send(partial(self.coordinate, abort))

    def finish(self):
        row = self.row
        if not row.is_decided:
            return
        marker = (row.producer_id, row.serial, row.decision.committed, row.until_ms)
        messages = [partial(self.command, Command.END_TRANSACTION, *marker, 1_000)] * (PARTITION in row.groups)
        messages += [partial(self.coordinate, c.SettleOffsets(*marker, self.now_ms))] * (OFFSETS in row.groups)
        messages.append(partial(self.coordinate, c.FinishTransaction(NAME, *marker[:2], self.now_ms)))
        self.sent += messages
        for deliver in messages:
            deliver()

    def replay(self):
        for deliver in self.random.sample(self.sent[-15:], min(3, len(self.sent))):
            with suppress(PlaitError):
                deliver()

    def restore(self):
        snapshot, self.coordinator = run_steps(self.coordinator.snapshot()), CoordinatorState(lambda _: None)
        run_steps(self.coordinator.restore(snapshot))()
        assert run_steps(self.coordinator.snapshot()) == snapshot
        snapshot, self.partition = self.partition.snapshot(), PartitionState(False)
        self.partition.restore(snapshot)

    def step(self):
        self.now_ms += 1
        steps = (self.init, self.time_out, self.restore, self.end, self.add, self.publish, self.stage)
        step = self.random.choices((*steps, self.finish, self.replay), (1, 1, 2, 6, 12, 10, 8, 10, 10))[0]
        try:
            if self.producer is None and self.row is not None:
                self.finish()
            (step if self.producer else self.init)()
        except ProducerFenced:
            self.seen["fenced"] += 1
            self.producer = None
        except (TransactionAborted, OutcomeUnknown):
            self.seen["refused"] += 1

    def check(self):
        transactions = self.partition.transactions
        assert not transactions.open
        assert not self.coordinator.transactions.staged._open
        visible = [offset for offset in range(self.partition.next_offset) if offset not in transactions.aborted]
        assert visible == self.committed_records
        assert dict(self.coordinator.positions.positions("group", TOPIC_ID)).get(0) == self.committed_offset


@pytest.mark.parametrize("seed", range(8))
def test_exactly_the_committed_work_takes_effect(seed):
    world = World(seed)
    for _ in range(1_500):
        world.step()
        if world.row.has_ended:
            world.check()
    assert min(world.seen[each] for each in ("commits", "fenced", "refused")) > 0


def test_model_notices_transactions_that_share_a_serial(monkeypatch):
    monkeypatch.setattr(Fences, "check_open", lambda *_: None)
    monkeypatch.setattr(Transaction, "serial", property(lambda row: serial_of(row.epoch, 1)))
    with pytest.raises(AssertionError):
        test_exactly_the_committed_work_takes_effect(0)


def init(table, fresh_id=7, held=(-1, -1)):
    return table.apply(c.InitProducer(NAME, fresh_id, 1_000, *held, "", 1))


def test_recovering_producer_may_repeat_its_request_until_it_is_replaced():
    table = TransactionTable()
    first = init(table)
    assert init(table, held=first) == init(table, held=first) == (7, 1)
    assert init(table) == (7, 2)
    for stale in (first, (7, 1)):
        with pytest.raises(ProducerFenced):
            init(table, held=stale)


def test_exhausted_epoch_changes_the_producer_id():
    table = TransactionTable()
    init(table)
    table.get(NAME).epoch = EPOCH_MAX
    assert init(table, 8, (7, EPOCH_MAX)) == init(table, 9, (7, EPOCH_MAX)) == (8, 0)


def restored(table):
    return run_steps(TransactionTable.restored(run_steps(table.snapshot())))


@pytest.mark.parametrize("times_out", [False, True])
def test_end_of_the_last_epoch_changes_the_producer_id_once(times_out):
    table, last = TransactionTable(), (7, EPOCH_MAX)
    init(table)
    table.get(NAME).epoch = EPOCH_MAX
    _, serial = table.apply(c.ExtendTransaction(NAME, *last, (PARTITION,), 1))
    if times_out:
        table.apply(c.EndTransaction(NAME, 7, serial, False, "timeout", 1))
    for next_id in (8, 9):
        assert table.apply(c.CompleteTransaction(NAME, *last, not times_out, 1, next_id)).committed != times_out
        table = restored(table)
    row = table.get(NAME)
    assert (row.current, row.producer_id, row.serial) == ((8, 0), 7, serial + times_out)
    assert table.apply(c.ExtendTransaction(NAME, 8, 0, (PARTITION,), 1)) is None
    with pytest.raises(Overloaded):
        table.apply(c.CompleteTransaction(NAME, 8, 0, False, 1, 8))
    table.apply(c.FinishTransaction(NAME, 7, row.serial, 1))
    assert table.apply(c.ExtendTransaction(NAME, 8, 0, (PARTITION,), 1)).producer_id == 8
    with pytest.raises(ProducerFenced):
        table.apply(c.CompleteTransaction(NAME, *last, not times_out, 1, 10))


def test_producer_that_missed_its_next_epoch_gets_it_by_initializing():
    table = TransactionTable()
    first = init(table)
    table.apply(c.CompleteTransaction(NAME, *first, False, 1, 7))
    assert init(restored(table), held=first) == (7, 1)
    assert init(restored(table), held=(7, 1)) == init(restored(table)) == (7, 2)


def test_native_and_kafka_producers_of_one_id_never_share_a_producer_id():
    table = TransactionTable()
    native = table.apply(c.BeginTransaction(NAME, 6, 1_000, 1))
    commit = c.EndTransaction(NAME, *native, True, "", 1)
    table.apply(commit)
    kafka = init(table)
    assert (kafka, table.get(NAME).state) == ((7, 0), IDLE)
    assert table.apply(commit).committed
    table.apply(c.ExtendTransaction(NAME, *kafka, (), 1))
    with pytest.raises(BadRequest):
        table.apply(c.EndTransaction(NAME, *kafka, True, "", 1))
    assert table.apply(c.BeginTransaction(NAME, 8, 1_000, 1)) == ProducerEpoch(8, 0)
    with pytest.raises(ProducerFenced):
        table.apply(c.CompleteTransaction(NAME, *kafka, True, 1))
