"""Snapshot transfer under message loss, leader changes and concurrency."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from random import Random
from typing import Any

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock

from plait.wire.errors import NotFound, OutcomeUnknown, Overloaded, PlaitError, StorageDamaged, Unavailable
from replication.machine.interface import Entry, RestoreCallback
from replication.raft.messages import SnapshotOffer
from replication.runtime.promise import Promise, rejected
from replication.snapshots.protocol import (
    CHANNEL,
    Handler,
    ReceivedResponse,
    Response,
    TransferSettings,
    TransferSlots,
    decode_entries,
    encode_entries,
)
from replication.snapshots.receiver import SnapshotTransfers
from replication.storage.log import GroupLog
from replication.storage.store import Store
from replication.storage.throttle import Throttle
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.unit.replication.storage.damage_helpers import rot
from tests.unit.replication.storage.snapshot_install_helpers import by_mark
from tests.unit.replication.storage.world import (
    TINY,
    Source,
    append,
    batch,
    batches,
    delete,
    killed,
    kind,
    new_disk,
    plain,
)

SETTINGS = TransferSettings(chunk_bytes=2_000, transfers_max=2, waiting_max=3)


class Net:
    """Links between nodes: answers come at once, unless a rule says otherwise."""

    def __init__(self) -> None:
        self.handlers: dict[int, Handler] = {}
        self.asked: list[list[Any]] = []
        self.loses: Callable[[list[Any]], bool] = lambda head: False
        self.spoils: Callable[[bytearray], None] = lambda payload: None
        self.on_ask: Callable[[list[Any]], None] = lambda head: None

    def link(self, node: int) -> Link:
        return Link(self, node)


@dataclass
class Link:
    """The net as one node sees it."""

    net: Net
    node: int

    def serve(self, channel: str, handler: Handler) -> None:
        self.net.handlers[self.node] = handler

    def call(
        self, node_id: int, channel: str, head: list[Any], payload: Sequence[bytes] = (), timeout_ms: int = 0
    ) -> Promise[ReceivedResponse]:
        self.net.asked.append(head)
        self.net.on_ask(head)
        handler = self.net.handlers.get(node_id)
        if handler is None:
            return rejected(Unavailable("no such node"))
        heard: Promise[ReceivedResponse] = Promise()

        def answered(promise: Promise[Response]) -> None:
            if promise.error is not None:
                heard.reject(promise.error)
            elif self.net.loses(head):
                heard.reject(OutcomeUnknown("lost"))
            else:
                found, parts = promise.result()
                data = bytearray(b"".join(parts))
                self.net.spoils(data)
                heard.resolve((found, memoryview(bytes(data))))

        handler(self.node, head, memoryview(b"")).then(answered)
        return heard


class Node:
    """A node with a store and transfers."""

    def __init__(self, number: int, store: Store, transfers: SnapshotTransfers) -> None:
        self.number = number
        self.store = store
        self.transfers = transfers
        self.counters = transfers.counters

    def log(self, group: int) -> GroupLog:
        return self.store.log(group) if group in self.store.groups() else self.store.create(group)


@asynccontextmanager
async def cluster(
    *disks: SimDisk,
    net: Net | None = None,
    settings: TransferSettings = SETTINGS,
    rate: int | None = None,
    is_paced: Callable[[int, int], bool] = lambda group, node: False,
    group_of: Callable[[GroupLog], int] = lambda log: log.group,
) -> AsyncIterator[tuple[Net, list[Node]]]:
    net = net or Net()
    nodes: list[Node] = []
    async with trio.open_nursery() as nursery:
        for number, disk in enumerate(disks, 1):
            environment = sim_environment(nursery, number, disk).environment
            store = await Store.open(environment, TINY)
            nursery.start_soon(store.run)
            throttle = Throttle(environment.clock)
            throttle.move_bytes_per_s = lambda: rate
            transfers = SnapshotTransfers(
                environment,
                net.link(number),
                store._logs.get,
                group_of,
                settings,
                throttle=throttle,
                is_throttled=is_paced,
            )
            nodes.append(Node(number, store, transfers))
        yield net, nodes
        nursery.cancel_scope.cancel()


async def leading(node: Node, group: int = 1, last: int = 30, *, state: bytes = b"s" * 9_000) -> GroupLog:
    """A leader's log with a snapshot at 20, of which entries 3 to 15 are live, in segments."""
    log = node.log(group)
    source = Source()
    source.index, source.live, source.state = 20, [(30, 159)], state
    log.attach(source)
    await append(log, batches(1, last, 300))
    await log.snapshot_now()
    assert log.snapshot_index == 20
    return log


def offer(index: int = 20, term: int = 1) -> SnapshotOffer:
    return SnapshotOffer(1, 2, 3, index, term, 0)


LIVE = plain(batches(3, 15, 300))


async def test_a_new_replica_gets_the_state_and_all_live_entries(autojump_clock: MockClock) -> None:
    disks = new_disk(), new_disk()
    async with cluster(*disks) as (net, (leader, follower)):
        await leading(leader)
        log = follower.log(1)
        moments: list[tuple[int, int, int]] = []

        async def prepare(index: int, state: bytes) -> RestoreCallback:
            moments.append((index, len(state), log.snapshot_index))
            return lambda: moments.append((index, len(state), log.snapshot_index))

        assert await follower.transfers.fetch(log, 1, offer(), 0, prepare) == (20, b"s" * 9_000)
        assert moments == [(20, 9_000, 0), (20, 9_000, 20)]
        assert (log.snapshot_index, log.snapshot_term, log.last_index) == (20, 1, 20)
        assert await by_mark(log) == LIVE
        assert await log.load_snapshot() == (20, 1, b"s" * 9_000)
        assert (follower.counters.state_bytes_received, follower.counters.entry_bytes_received) == (9_000, 3_900)
        assert (leader.counters.state_bytes_sent, leader.counters.entry_bytes_sent) == (9_000, 3_900)
        assert all(head[4] <= 2_000 for head in net.asked)
    async with cluster(*map(killed, disks)) as (_, (_, follower)):
        assert await by_mark(follower.log(1)) == LIVE


async def test_entries_the_follower_has_are_not_sent(autojump_clock: MockClock) -> None:
    async with cluster(new_disk(), new_disk()) as (_, (leader, follower)):
        await leading(leader)
        log = follower.log(1)
        await append(log, batches(1, 12, 300))
        await follower.transfers.fetch(log, 1, offer(), 10)
        assert follower.counters.entry_bytes_received == 5 * 300
        assert await by_mark(log) == plain(batches(1, 15, 300))


async def test_only_corrupt_entries_are_sent(autojump_clock: MockClock) -> None:
    disks = new_disk(), new_disk()
    async with cluster(*disks) as (_, nodes):
        for node in nodes:
            await leading(node)
        await trio.sleep(1)
    disks = killed(disks[0]), killed(disks[1])
    rot(disks[1], bytes(batch(7, 300).payload), "segments")
    async with cluster(*disks) as (_, (leader, follower)):
        log = follower.log(1)
        leader.log(1).retain([(30, 159)])
        with pytest.raises(StorageDamaged):
            await by_mark(log)
        assert kind(log) == "repairable"
        await follower.transfers.fetch(log, 1, offer(), 30)
        assert follower.counters.entry_bytes_received == 300
        assert (kind(log), log.last_index) == ("none", 30)
        assert (await by_mark(log))[:13] == LIVE


@pytest.mark.parametrize("seed", range(10))
async def test_lost_responses_are_retried(seed: int, autojump_clock: MockClock) -> None:
    random = Random(seed)
    async with cluster(new_disk(), new_disk()) as (net, (leader, follower)):
        await leading(leader)
        net.loses = lambda head: random.random() < 0.3
        log = follower.log(1)
        while True:
            try:
                await follower.transfers.fetch(log, 1, offer(), 0)
                break
            except OutcomeUnknown:
                continue
        assert await by_mark(log) == LIVE
        assert follower.counters.retries > 0
        assert follower.counters.entry_bytes_received <= 2 * 3_900


async def test_transfer_resumes_from_a_new_leader(autojump_clock: MockClock) -> None:
    async with cluster(new_disk(), new_disk(), new_disk()) as (net, (one, two, follower)):
        for node in (one, two):
            await leading(node)
        log = follower.log(1)
        entries = 0

        def loses(head: list[Any]) -> bool:
            nonlocal entries
            entries += head[0] == "entries"
            return entries > 1

        net.loses = loses
        with pytest.raises(OutcomeUnknown):
            await follower.transfers.fetch(log, 1, offer(), 0)
        assert log.snapshot_index == 0
        got = follower.counters.entry_bytes_received
        assert 0 < got < 3_900
        net.loses = lambda head: False
        await follower.transfers.fetch(log, 2, offer(), 0)
        assert follower.counters.entry_bytes_received == 3_900
        assert follower.counters.state_bytes_received == 9_000
        assert await by_mark(log) == LIVE


async def test_transfer_switches_to_a_newer_snapshot(autojump_clock: MockClock) -> None:
    async with cluster(new_disk(), new_disk()) as (net, (leader, follower)):
        source = await leading(leader, last=40)
        log = follower.log(1)
        seen = 0

        def moves(head: list[Any]) -> None:
            nonlocal seen
            seen += head[0] == "entries"
            if seen == 2 and source.snapshot_index == 20:
                source.snapshot_index = 21  # as if a flush had begun before the transfer

        net.on_ask = moves
        with pytest.raises(Unavailable):  # the row is the old one still: this never ends well
            await follower.transfers.fetch(log, 1, offer(), 0)
        source.snapshot_index = 20
        net.on_ask = lambda head: None
        await follower.transfers.fetch(log, 1, offer(), 0)
        assert follower.counters.entry_bytes_received == 3_900


async def test_an_older_offer_gets_the_newer_snapshot(autojump_clock: MockClock) -> None:
    async with cluster(new_disk(), new_disk()) as (_, (leader, follower)):
        await leading(leader)
        index, _ = await follower.transfers.fetch(follower.log(1), 1, offer(12), 0)
        assert (index, follower.log(1).snapshot_index) == (20, 20)


async def test_snapshot_older_than_the_offer_is_rejected(autojump_clock: MockClock) -> None:
    async with cluster(new_disk(), new_disk()) as (_, (leader, follower)):
        await leading(leader)
        with pytest.raises(Unavailable):
            await follower.transfers.fetch(follower.log(1), 1, offer(25), 0)
        with pytest.raises(NotFound):
            await follower.transfers.fetch(follower.log(2), 1, offer(), 0)
        with pytest.raises(Unavailable):
            await follower.transfers.fetch(follower.log(2), 9, offer(), 0)
        leader.log(3)
        with pytest.raises(Unavailable):
            await follower.transfers.fetch(follower.log(3), 1, offer(), 0)
        assert follower.counters.failed == 4


@pytest.mark.parametrize("what", ["state", "entries"])
async def test_bytes_corrupted_in_transit_are_never_installed(what: str, autojump_clock: MockClock) -> None:
    async with cluster(new_disk(), new_disk()) as (net, (leader, follower)):
        await leading(leader)
        log = follower.log(1)
        size = 1_000 if what == "state" else 1_500

        def spoils(data: bytearray) -> None:
            if data and (data[:1] == b"s") == (what == "state"):
                data[size // 2] ^= 1

        net.spoils = spoils
        with pytest.raises(Unavailable):
            await follower.transfers.fetch(log, 1, offer(), 0)
        assert follower.counters.bad_checksums == 1
        assert log.snapshot_index == 0
        net.spoils = lambda data: None
        await follower.transfers.fetch(log, 1, offer(), 0)
        assert await by_mark(log) == LIVE


async def test_sender_does_not_send_corrupt_data(autojump_clock: MockClock) -> None:
    disks = new_disk(), new_disk()
    async with cluster(*disks) as (_, (leader, _)):
        await leading(leader, state=b"the state" * 100)
    disks = killed(disks[0]), killed(disks[1])
    rot(disks[0], b"the state" * 100, "snapshots")
    async with cluster(*disks) as (_, (leader, follower)):
        told: list[object] = []
        leader.log(1).on_damage = told.append
        with pytest.raises(StorageDamaged):
            await follower.transfers.fetch(follower.log(1), 1, offer(), 0)
        assert told
        assert kind(leader.log(1)) == "repairable"


async def test_sender_pins_entries_during_transfer_and_briefly_after(autojump_clock: MockClock) -> None:
    async with cluster(new_disk(), new_disk()) as (net, (leader, follower)):
        log = await leading(leader, last=40)
        source = log.source
        assert isinstance(source, Source)
        held: list[int] = []
        net.on_ask = lambda head: held.append(log.pins)
        await follower.transfers.fetch(follower.log(1), 1, offer(), 0)
        assert held[0] == 0
        assert set(held[4:]) == {1}
        source.index = 35
        await log.snapshot_now()
        assert log.snapshot_index == 20
        await trio.sleep(6)
        assert log.pins == 0
        await log.snapshot_now()
        assert log.snapshot_index == 35


async def test_silent_receiver_loses_its_pin(autojump_clock: MockClock) -> None:
    async with cluster(new_disk(), new_disk()) as (net, (leader, follower)):
        log = await leading(leader)
        net.loses = lambda head: head[0] == "entries"
        with pytest.raises(OutcomeUnknown):
            await follower.transfers.fetch(follower.log(1), 1, offer(), 0)
        assert log.pins == 1
        await trio.sleep(16)
        assert log.pins == 0


async def test_overlong_transfer_loses_its_pin(autojump_clock: MockClock) -> None:
    settings = replace(SETTINGS, hold_ms=1_000)
    async with cluster(new_disk(), new_disk(), settings=settings) as (net, (leader, follower)):
        log = await leading(leader)
        net.loses = lambda head: head[0] == "entries"
        with pytest.raises(OutcomeUnknown):
            await follower.transfers.fetch(follower.log(1), 1, offer(), 0)
        await trio.sleep(2)
        assert log.pins == 0
        await trio.sleep(20)
        assert log.pins == 0


async def test_entries_are_not_sent_for_a_snapshot_that_was_replaced_during_the_read(monkeypatch, autojump_clock):
    async with cluster(new_disk(), new_disk()) as (net, (leader, _)):
        log = await leading(leader)
        index, read = log.snapshot_index, GroupLog.read_live_chunk

        async def read_and_move(log, *arguments):
            found = await read(log, *arguments)
            log.snapshot_index = index + 1
            return found

        monkeypatch.setattr(GroupLog, "read_live_chunk", read_and_move)
        head, _ = await net.link(2).call(1, CHANNEL, ["entries", 1, index, 0, 1_000, []]).wait()
        assert head == ["moved", index + 1]


async def test_many_transfers_take_turns_and_all_arrive(autojump_clock: MockClock) -> None:
    disks = [new_disk() for _ in range(4)]
    async with cluster(*disks, settings=replace(SETTINGS, waiting_max=100)) as (_, (leader, *followers)):
        for group in range(1, 6):
            await leading(leader, group)
        async with trio.open_nursery() as nursery:
            for follower in followers:
                for group in range(1, 6):
                    nursery.start_soon(follower.transfers.fetch, follower.log(group), 1, offer(), 0)
        for follower in followers:
            for group in range(1, 6):
                assert await by_mark(follower.log(group)) == LIVE
        assert leader.counters.waits > 0


async def test_only_new_replicas_share_the_rate_limit(
    autojump_clock: MockClock,
) -> None:
    disks = [new_disk() for _ in range(4)]
    ends: dict[int, float] = {}
    async with cluster(*disks, rate=1_000, is_paced=lambda group, node: node > 2) as (_, (leader, *followers)):
        await leading(leader)
        begin = trio.current_time()

        async def fetch(follower: Node) -> None:
            await follower.transfers.fetch(follower.log(1), 1, offer(), 0)
            ends[follower.number] = trio.current_time() - begin

        async with trio.open_nursery() as nursery:
            for follower in followers:
                nursery.start_soon(fetch, follower)
        for follower in followers:
            assert await by_mark(follower.log(1)) == LIVE
        sent = leader.counters.paced_bytes_sent
    both = 9_000 + 3_900  # its state and its entries
    assert sent >= 2 * both
    assert ends[2] < 2, "one in service is asked for, and given, at once"
    assert max(ends.values()) > (2 * both - 2_000) / 1_000, "in simulated seconds"


async def test_new_replicas_leave_slots_for_active_ones(autojump_clock: MockClock) -> None:
    disks = [new_disk() for _ in range(4)]
    paced: set[int] = {3, 4}
    async with cluster(*disks, rate=100, is_paced=lambda group, node: node in paced) as (_, nodes):
        leader, in_service, *added = nodes
        for group in (1, 2):
            await leading(leader, group)
        async with trio.open_nursery() as nursery:
            for follower in added:  # more than the limit on concurrent transfers
                for group in (1, 2):
                    nursery.start_soon(follower.transfers.fetch, follower.log(group), 1, offer(), 0)
            await trio.sleep(5)
            assert leader.counters.waits > 0
            begin = trio.current_time()
            log = in_service.log(1)
            await append(log, batches(1, 2, 300))
            await in_service.transfers.fetch(log, 1, offer(), 2)
            assert trio.current_time() - begin < 2
            paced.clear()  # they are in service now: the rest comes at once
        assert await by_mark(added[0].log(2)) == LIVE


async def test_waiting_transfers_are_limited(autojump_clock: MockClock) -> None:
    async with cluster(new_disk(), new_disk()) as (_, (leader, follower)):
        for group in range(1, 9):
            await leading(leader, group)
        refused: list[int] = []

        async def fetch(group: int) -> None:
            try:
                await follower.transfers.fetch(follower.log(group), 1, offer(), 0)
            except Overloaded:
                refused.append(group)

        async with trio.open_nursery() as nursery:
            for group in range(1, 9):
                nursery.start_soon(fetch, group)
        assert len(refused) == 3
        for group in refused:
            await fetch(group)
        assert all(follower.log(group).snapshot_index == 20 for group in range(1, 9))


async def test_deleting_a_group_discards_partial_transfers(autojump_clock: MockClock) -> None:
    disk = new_disk()
    async with cluster(new_disk(), disk) as (net, (leader, follower)):
        await leading(leader)
        log = follower.log(1)
        seen = 0

        def loses(head: list[Any]) -> bool:
            nonlocal seen
            seen += head[0] == "entries"
            return seen > 1

        net.loses = loses
        with pytest.raises(OutcomeUnknown):
            await follower.transfers.fetch(log, 1, offer(), 0)
        assert [name for name in disk.names() if name.startswith("segments")]
        await delete(follower.store, 1)
        await trio.sleep(1)
        assert not [name for name in disk.names() if name.startswith("segments")]


async def test_replacement_replica_gets_its_own_transfer(
    autojump_clock: MockClock,
) -> None:
    """Both are fetched at once: the former one's node has not heard yet that it is taken away."""
    async with cluster(new_disk(), new_disk(), group_of=lambda log: 1) as (_, (leader, follower)):
        await leading(leader)
        former, later = follower.log(1), follower.log(2)
        logs: list[GroupLog] = []

        async def fetch(log: GroupLog) -> None:
            index, state = await follower.transfers.fetch(log, 1, offer(), 0)
            assert (index, state) == (20, b"s" * 9_000)
            logs.append(log)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fetch, former)
            nursery.start_soon(fetch, later)
        assert {log.group for log in logs} == {1, 2}


async def test_malformed_requests_are_rejected(autojump_clock: MockClock) -> None:
    async with cluster(new_disk(), new_disk()) as (net, (leader, _)):
        await leading(leader)
        for head in ([], ["state"], ["state", 1, 2, -3, 4], ["entries", 1, 20, 0, 9, [[3, 1]]], ["x", 1, 2, 3, 4]):
            with pytest.raises(PlaitError) as caught:
                await net.link(2).call(1, "snapshot", head).wait()
            assert caught.value.code == "bad_request"


ENTRIES = st.lists(
    st.builds(
        Entry,
        st.integers(1, 2**63),
        st.integers(0, 2**63),
        st.integers(0, 255),
        st.integers(-(2**63), 2**63 - 1),
        st.integers(0, 2**32 - 1),
        st.binary(max_size=100),
    ),
    max_size=5,
    unique_by=lambda entry: entry.index,
).map(lambda entries: sorted(entries, key=lambda entry: entry.index))


@given(ENTRIES, st.integers(0, 10_000))
def test_entries_arrive_as_they_were_or_not_at_all(entries: list[Entry], bit: int) -> None:
    data = bytearray(b"".join(encode_entries(entries)))
    found = decode_entries(memoryview(bytes(data)))
    assert plain(found) == plain(entries)
    if data:
        data[bit // 8 % len(data)] ^= 1 << bit % 8
        assert decode_entries(memoryview(bytes(data))) is None


def test_slots_are_granted_in_order_and_expire_when_idle() -> None:
    turns = TransferSlots(2, 3, idle_timeout_ns=100)
    keys = [(node, 1) for node in range(6)]
    assert [turns.try_acquire(key, 0) for key in keys[:5]] == [True, True, False, False, False]
    with pytest.raises(Overloaded):
        turns.try_acquire(keys[5], 0)
    turns.release(keys[0])
    assert not turns.try_acquire(keys[3], 50)
    assert turns.try_acquire(keys[2], 60)
    assert turns.try_acquire(keys[2], 61)
    turns.release(keys[1])
    assert turns.try_acquire(keys[3], 200), "the others before it have been silent for too long"
    assert not turns.try_acquire(keys[5], 200)


@pytest.mark.parametrize("last_request", ["state", "entries"])
@pytest.mark.parametrize("throttled", [False, True])
@pytest.mark.parametrize("deleted", [False, True])
async def test_abandoned_transfers_do_not_delay_others(autojump_clock, last_request, throttled, deleted):
    """A receiver that restarts or gives up does not tell the sender."""
    async with cluster(new_disk(), new_disk(), is_paced=lambda *_: throttled) as (net, (leader, follower)):
        for group in (1, 2, 3):
            await leading(leader, group)
        for group in (2, 3):
            skip = [[]] if last_request == "entries" else []
            head, _ = await net.link(2).call(1, "snapshot", [last_request, group, 20, 0, 400, *skip]).wait()
            assert head[0] == last_request
            if deleted:
                await delete(leader.store, group)
        started_s = trio.current_time()
        await follower.transfers.fetch(follower.log(1), 1, offer(), 0)
        assert trio.current_time() - started_s < 2
        assert await by_mark(follower.log(1)) == LIVE


async def test_request_in_progress_keeps_its_slot(autojump_clock):
    disk = new_disk()
    async with cluster(disk, new_disk(), settings=replace(SETTINGS, transfers_max=1)) as (net, (leader, _)):
        await leading(leader, 1)
        await leading(leader, 2)
        disk.latency_ns = lambda operation: 3_000_000_000
        slow = net.link(2).call(1, "snapshot", ["state", 1, 20, 0, 400])
        await trio.sleep(2)
        head, _ = await net.link(3).call(1, "snapshot", ["state", 2, 20, 0, 400]).wait()
        assert (head[0], slow.done) == ("wait", False)


async def test_slow_receiver_keeps_its_snapshot_while_it_waits_for_a_slot_again(autojump_clock):
    async with cluster(new_disk(), settings=replace(SETTINGS, transfers_max=1)) as (net, (leader,)):
        log = await leading(leader, 1)
        await leading(leader, 2)

        async def ask(group):
            return (await net.link(2).call(1, "snapshot", ["state", group, 20, 0, 400]).wait())[0][0]

        assert await ask(1) == "state"
        await trio.sleep(2)
        for _ in range(2 * SETTINGS.idle_ms // SETTINGS.wait_ms):
            assert (await ask(2), await ask(1)) == ("state", "wait")
            await trio.sleep(SETTINGS.wait_ms / 1_000)
        assert log.pins == 1


async def test_slow_disk_does_not_trigger_the_idle_timeout(autojump_clock: MockClock) -> None:
    settings = replace(SETTINGS, idle_ms=1_000, linger_ms=400)
    disk = new_disk()
    async with cluster(disk, new_disk(), settings=settings) as (_, (leader, follower)):
        await leading(leader)
        disk.latency_ns = lambda operation: 3_000_000_000
        await follower.transfers.fetch(follower.log(1), 1, offer(), 0)
        disk.latency_ns = lambda operation: 0
        assert await by_mark(follower.log(1)) == LIVE


async def test_group_can_be_deleted_during_a_throttled_transfer(autojump_clock: MockClock) -> None:
    """The group's files are deleted too, so further requests for them fail."""
    async with cluster(new_disk(), new_disk(), rate=4_000, is_paced=lambda *_: True) as (net, (leader, follower)):
        await leading(leader)
        asked = trio.Event()
        net.on_ask = lambda head: asked.set() if head[0] == "entries" else None

        async def delete() -> None:
            await asked.wait()
            await trio.sleep(0.1)
            gone = trio.Event()
            leader.store.delete(1, lambda error: gone.set())
            await gone.wait()
            for _ in range(3):
                await leader.store.clean()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(delete)
            with pytest.raises(PlaitError):
                await follower.transfers.fetch(follower.log(1), 1, offer(), 0)
