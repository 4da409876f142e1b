"""The dispatcher: distributing records to consumers, including records read from disk."""

from __future__ import annotations

from typing import cast

import pytest
import trio
import trio.testing

from node.delivery.subscription import SharedSubscription
from node.dispatch import dispatcher as consumers_module
from node.dispatch.consumer import Consumer, LeasedRun, Reservation
from node.dispatch.dispatcher import Dispatcher
from node.records.cache import RecordCache
from node.records.entries import KIND_BATCH
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.errors import PlaitError, StorageDamaged
from replication.machine.interface import Entry
from replication.storage.log import GroupLog
from tests.partition_commands import Command
from tests.unit.node.memory_log import MemoryLog, batch_entry, command_entry
from tests.unit.node.partition.reading.fetch_helpers import NurseryTasks


class Queue:
    """A queue of six records in three batches, initially uncached."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.log = MemoryLog([batch_entry(at + 1, at * 2, b"a", b"b") for at in range(3)])
        self.log.hot_from = 6
        self.state = PartitionState(is_queue=True)
        for entry in self.log.entries:
            self.state.apply(entry)
        self.index = 3
        self.consumers = Dispatcher("jobs/0", RecordCache(cast(GroupLog, self.log)), NurseryTasks(nursery))
        self.got: dict[str, list[int]] = {}
        self.ended: dict[str, PlaitError] = {}

    def consumer(self, name: str, prefetch: int = 10) -> Consumer:
        offsets = self.got.setdefault(name, [])

        def deliver(runs: list[LeasedRun]) -> None:
            for leased in runs:
                offsets.extend(range(leased.run.first_offset, leased.run.last_offset + 1))

        def gone(error: PlaitError) -> None:
            self.ended[name] = error

        consumer = Consumer(name, QUEUE_SUBSCRIPTION, prefetch, 100, deliver, gone)
        self.consumers.add(consumer, self.state.shared[QUEUE_SUBSCRIPTION])
        return consumer

    def command(self, command: list[object], stamp_ms: int = 1) -> object:
        self.index += 1
        return self.state.apply(command_entry(self.index, stamp_ms, command))[0]

    def lease(self, reservation: Reservation) -> int:
        command = [Command.LEASE, QUEUE_SUBSCRIPTION, reservation.consumer.consumer_id, 100, reservation.ranges]
        lease_id, runs = cast("tuple[int, list[tuple[int, int, int]]]", self.command(command))
        self.consumers.on_leased(reservation, lease_id, runs)
        return lease_id

    def choose(self) -> list[Reservation]:
        return self.consumers.choose(self.state.next_offset, 100)


async def test_uncached_records_reach_their_consumers_in_order(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    queue.consumer("1.1.1", prefetch=3)
    queue.consumer("1.1.2", prefetch=3)
    for reservation in queue.choose():
        queue.lease(reservation)
    assert queue.got == {"1.1.1": [], "1.1.2": []}
    await trio.testing.wait_all_tasks_blocked()
    assert queue.got == {"1.1.1": [0, 1, 2], "1.1.2": [3, 4, 5]}
    assert queue.choose() == [], "both are at their prefetch limit"


async def test_leasing_waits_for_disk_reads(nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consumers_module, "RESERVATION_BYTES", 200)
    monkeypatch.setattr(consumers_module, "UNREAD_BYTES_MAX", 100)
    queue, caught_up = Queue(nursery), trio.Event()
    queue.consumers.on_caught_up = caught_up.set
    queue.consumer("1.1.1")
    queue.lease(*queue.choose())
    assert queue.choose() == []
    await caught_up.wait()
    assert [reservation.ranges for reservation in queue.choose()] == [[(2, 3)]]


async def test_lease_expiry_during_a_disk_read_keeps_the_consumer(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    queue.consumer("1.1.1")
    (reservation,) = queue.choose()
    queue.lease(reservation)
    queue.command([Command.DUE], stamp_ms=1_000)
    shared = queue.state.shared[QUEUE_SUBSCRIPTION]
    shared.drop(1_000, 3)
    del queue.log.entries[:2]  # acked by another consumer and deleted from disk
    await trio.testing.wait_all_tasks_blocked()
    assert queue.ended == {}
    (again,) = queue.choose()
    queue.lease(again)
    await trio.testing.wait_all_tasks_blocked()
    assert queue.got == {"1.1.1": [4, 5]}


@pytest.mark.parametrize("again", [[], [0, 1, 2, 3, 4, 5]])
async def test_cached_records_do_not_overtake_those_that_expired_unread(nursery: trio.Nursery, again) -> None:
    queue = Queue(nursery)
    queue.log.hot_from = 4
    queue.consumer("1.1.1")
    command = [Command.LEASE, QUEUE_SUBSCRIPTION, "1.1.1", 100, [(0, 5)]]
    lease_id, _ = cast("tuple[int, object]", queue.command(command))
    queue.consumers.deliver_lease("1.1.1", QUEUE_SUBSCRIPTION, lease_id, [(0, 3, 2), (4, 5, 1)])
    queue.command([Command.DUE], stamp_ms=1_000)
    if again:  # a live lease of the same records waits behind the ended one
        lease_id, _ = cast("tuple[int, object]", queue.command(command, stamp_ms=1_000))
        queue.consumers.deliver_lease("1.1.1", QUEUE_SUBSCRIPTION, lease_id, [(0, 3, 3), (4, 5, 2)])
    await trio.testing.wait_all_tasks_blocked()
    assert queue.got == {"1.1.1": again}


async def test_corrupt_record_ends_only_its_consumer(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    queue.consumer("1.1.1", prefetch=4)
    (reservation,) = queue.choose()
    queue.lease(reservation)
    queue.log.damaged = True
    queue.log.hot_from = 4
    await trio.testing.wait_all_tasks_blocked()
    assert isinstance(queue.ended["1.1.1"], StorageDamaged)
    queue.consumer("1.1.2", prefetch=4)
    (other,) = queue.choose()
    queue.lease(other)
    await trio.testing.wait_all_tasks_blocked()
    assert queue.got == {"1.1.1": [], "1.1.2": [4, 5]}


async def test_consumer_removed_during_a_read_gets_nothing(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    consumer = queue.consumer("1.1.1")
    (reservation,) = queue.choose()
    queue.lease(reservation)
    queue.consumers.remove(consumer)
    await trio.testing.wait_all_tasks_blocked()
    assert (queue.got, queue.ended) == ({"1.1.1": []}, {})
    assert not queue.consumers


async def test_cancelled_reservation_releases_credit_and_records(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    consumer = queue.consumer("1.1.1", prefetch=4)
    (reservation,) = queue.choose()
    assert (consumer.reserved, queue.choose()) == (4, [])
    queue.consumers.cancel_reservation(reservation)
    assert consumer.reserved == 0
    assert [again.ranges for again in queue.choose()] == [[(0, 3)]]


async def test_records_are_distributed_round_robin(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    queue.log.hot_from = 0
    for name in ("1.1.1", "1.1.2", "1.1.3"):
        queue.consumer(name)
    for reservation in queue.consumers.choose(1, 100):
        queue.lease(reservation)
    for reservation in queue.consumers.choose(2, 100):
        queue.lease(reservation)
    for reservation in queue.consumers.choose(6, 100):
        queue.lease(reservation)
    assert queue.got["1.1.3"] == [2, 3]
    assert sorted(offset for got in queue.got.values() for offset in got) == [0, 1, 2, 3, 4, 5]


async def test_ranges_per_round_are_limited(nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consumers_module, "ENTRY_RANGES_MAX", 2)
    queue = Queue(nursery)
    queue.log.hot_from = 0
    for offset in (1, 3):
        queue.state.shared[QUEUE_SUBSCRIPTION].drop(1, offset, offset)
    queue.consumer("1.1.1")
    (reservation,) = queue.choose()
    assert (reservation.ranges, queue.consumers.budget_exhausted) == ([(0, 0), (2, 2)], True)
    (other,) = queue.choose()
    assert (other.ranges, queue.consumers.budget_exhausted) == ([(4, 5)], False)


async def test_undecodable_batch_does_not_block_a_topic_subscription(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    queue.log.hot_from = 0
    broken = bytearray(queue.log.entries[1].payload)
    broken[-8] = 0x7F  # the length of the last record
    queue.log.entries[1] = Entry(2, 1, KIND_BATCH, 2, 2, bytes(broken))
    queue.state.shared["s"] = SharedSubscription(0)
    passed: list[object] = []
    queue.consumers.on_undecodable = lambda name, item: passed.append((name, item))
    got: list[int] = []

    def deliver(runs: list[LeasedRun]) -> None:
        got.extend(
            offset for leased in runs for offset in range(leased.run.first_offset, leased.run.last_offset + 1)
        )

    consumer = Consumer("1.1.1", "s", 10, 100, deliver, lambda error: None)
    queue.consumers.add(consumer, queue.state.shared["s"])
    (reservation,) = queue.choose()
    lease_id, runs = queue.command([Command.LEASE, "s", "1.1.1", 100, reservation.ranges])  # type: ignore[misc]  # a lease
    queue.consumers.on_leased(reservation, lease_id, runs)
    await trio.testing.wait_all_tasks_blocked()
    assert (got, passed) == ([0, 1, 4, 5], [("s", (lease_id, 2, 3))])


async def test_resumed_consumer_gets_deferred_deliveries_first(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    queue.log.hot_from = 0
    first, second = queue.consumer("1.1.1", prefetch=3), queue.consumer("1.1.2", prefetch=3)
    reservations = queue.choose()
    first.paused = True
    lease_id = queue.lease(reservations[0])
    queue.lease(reservations[1])
    assert queue.got == {"1.1.1": [], "1.1.2": [3, 4, 5]}
    queue.command([Command.ACK, QUEUE_SUBSCRIPTION, [[lease_id, 1, 1]]])
    first.paused, first.prefetch = False, 5
    queue.command([Command.CONSUMER_GONE, second.consumer_id])
    for reservation in queue.choose():
        if reservation.consumer is first:
            queue.lease(reservation)
    assert queue.got["1.1.1"][:2] == [0, 2], "the acked record is skipped and order is kept"
    assert sorted(queue.got["1.1.1"]) == queue.got["1.1.1"]


async def test_resume_delivers_deferred_records_without_a_new_lease(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    consumer = queue.consumer("1.1.1")
    (reservation,) = queue.choose()
    consumer.paused = True
    queue.lease(reservation)
    queue.consumers.resume()
    await trio.testing.wait_all_tasks_blocked()
    assert (queue.got["1.1.1"], queue.log.reads) == ([], 0)
    consumer.paused = False
    queue.consumers.resume()
    await trio.testing.wait_all_tasks_blocked()
    assert queue.got["1.1.1"] == [0, 1, 2, 3, 4, 5]


async def test_a_repeated_ack_frees_no_credit(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    consumer = queue.consumer("1.1.1", prefetch=2)
    items = [(queue.lease(*queue.choose()), 0, 0)]
    queue.command([Command.ACK, QUEUE_SUBSCRIPTION, items])
    queue.lease(*queue.choose())
    queue.consumers.anticipate_ack(consumer, items, lambda result: None)
    assert queue.choose() == []


async def test_an_ack_in_flight_frees_no_credit_once_its_lease_has_ended(nursery: trio.Nursery) -> None:
    queue = Queue(nursery)
    consumer = queue.consumer("1.1.1", prefetch=2)
    items = [(queue.lease(*queue.choose()), 0, 1)]
    queue.consumers.anticipate_ack(consumer, items, lambda result: None)
    queue.command([Command.RELEASE, QUEUE_SUBSCRIPTION, items])  # as a seek ends it
    assert sum(reservation.records for reservation in queue.choose()) == 2
