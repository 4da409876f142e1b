"""Single publishes of many producers share a batch, and keep their offsets, order, errors and idempotence."""

from __future__ import annotations

import anyio
import pytest

import plait
from node.routing.publish_merger import MERGED_RECORDS_MAX, PART_BYTES_MAX, PAUSE_MS
from plait.client.messages.types import encode_message
from plait.wire.batch import BatchBuilder, iterate, split
from replication.machine.interface import Role, RoleChange
from tests.integration.simulated_cluster import HOSTS, simulate

NOW_MS = 1_800_000_000_000


class Producers:
    """Idempotent producers with a connection each, to the leader of "jobs" or to another node."""

    def __init__(self, world, destination, is_remote):
        self.world, self.destination = world, destination
        self.leader = world.leader("jobs")
        self.others = [node for node in HOSTS if node != self.leader]
        self.node_id = self.others[0] if is_remote else self.leader
        self.broker = world.nodes[self.node_id].broker
        partitions = world.nodes[self.leader].replicas.all_partitions()
        (self.publishes,) = [each.publishes for each in partitions if each.name == "jobs/0"]

    def send(self, producer, sequence=0, value=None, *, broker=None, is_alone=True, **record):
        builder = BatchBuilder(record.pop("timestamp_ms", NOW_MS), "none", 1_000 + producer, 0, sequence)
        builder.append(value or b"%d.%d" % (producer, sequence), **record)
        publisher = (broker or self.broker).publisher
        return publisher.publish("jobs", 0, builder.build(), f"client {producer}", -1, None, is_alone)

    async def batches(self):
        fetched = await self.broker.reader.fetch("jobs", 0, 0, 8 << 20, 0, False).wait()
        return [list(iterate(batch)) for data in fetched.batches for batch in split(data)]

    async def values(self):
        return [[bytes(record.value) for record in batch] for batch in await self.batches()]


@pytest.fixture(params=["local", "remote"])
def run(request):
    def with_producers(scenario, kind="topic", **settings):
        async def prepare(world):
            async with world.client() as client:
                destination = await getattr(client, kind)("jobs", partitions=1, replicas=3, **settings)
                await anyio.sleep(1)
                await scenario(Producers(world, destination, request.param == "remote"))

        simulate(1, prepare)

    return with_producers


async def outcomes(promises):
    found = []
    for promise in promises:
        try:
            published = await promise.wait()
            found.append((published.base_offset, published.duplicate))
        except plait.PlaitError as error:
            found.append(type(error))
    return found


def stored(offsets):
    return [(offset, False) for offset in offsets]


def test_records_keep_their_fields_and_get_their_own_offsets(run):
    async def scenario(jobs):
        records = [
            {"key": b"k%d" % n, "headers": [("n", b"%d" % n)], "timestamp_ms": timestamp_ms}
            for n, timestamp_ms in enumerate((NOW_MS, NOW_MS + 5, -1, 0, 2**63 - 2, NOW_MS))
        ]
        assert await outcomes([jobs.send(n, **each) for n, each in enumerate(records)]) == stored(range(6))
        first, merged = await jobs.batches()
        read = [{"key": r.key, "headers": list(r.headers), "timestamp_ms": r.timestamp_ms} for r in first + merged]
        assert read == records

    run(scenario)


def test_batches_stay_within_their_limits(run):
    async def scenario(jobs):
        count = MERGED_RECORDS_MAX + 11
        assert await outcomes([jobs.send(n) for n in range(count)]) == stored(range(count))
        await outcomes([jobs.send(n, 1, b"x" * 10_000) for n in range(30)])
        await outcomes([jobs.send(n, 2, b"x" * PART_BYTES_MAX) for n in range(3)])
        assert list(map(len, await jobs.batches())) == [1, MERGED_RECORDS_MAX, 10, 1, 26, 3, 1, 1, 1]

    run(scenario)


def test_retry_is_a_duplicate_in_flight_after_the_commit_and_on_a_new_leader(run):
    async def scenario(jobs):
        sent = [jobs.send(n) for n in range(4)]
        leader = jobs.world.nodes[jobs.leader]
        while not any(each.producers for each in jobs.publishes._by_forward_id.values()):  # noqa: ASYNC110
            await anyio.sleep(0.000_01)
        early = jobs.send(2, broker=leader.broker, is_alone=False)
        assert await outcomes([*sent, early]) == [*stored(range(4)), (2, True)]
        retried = [jobs.send(4), jobs.send(3), jobs.send(5), jobs.send(1)]
        assert await outcomes(retried) == [(4, False), (3, True), (5, False), (1, True)]
        jobs.world.cut_off(jobs.leader)
        jobs.broker = jobs.world.nodes[jobs.others[0]].broker
        await anyio.sleep(5)
        assert await outcomes([jobs.send(n) for n in range(4)]) == [(n, True) for n in range(4)]

    run(scenario)


def test_producer_on_two_connections_is_stored_once(run):
    async def scenario(jobs):
        builder = BatchBuilder(NOW_MS, "none", 1_001, 0, 0)
        builder.append(b"1.0")
        sent = [jobs.send(n) for n in range(3)]
        sent.append(jobs.broker.publisher.publish("jobs", 0, builder.build(), "reconnected", -1, None, True))
        assert await outcomes(sent) == [*stored(range(3)), (1, True)]

    run(scenario)


def test_bad_publish_fails_alone_and_merging_resumes(run):
    async def scenario(jobs):
        await outcomes([jobs.send(n, key=b"k") for n in range(4)])
        sent = [jobs.send(0, 1, key=b"k"), jobs.send(1, 7, key=b"k"), jobs.send(2, 1, key=b"k")]
        assert await outcomes(sent) == [(4, False), plait.SequenceOutOfOrder, (5, False)]
        await anyio.sleep(PAUSE_MS / 1_000)
        sent = [jobs.send(0, 2, key=b"k"), jobs.send(1, 1), jobs.send(2, 2, key=b"k")]
        assert await outcomes(sent) == [(6, False), plait.BatchInvalid, (7, False)]
        await anyio.sleep(PAUSE_MS / 1_000)
        await outcomes([jobs.send(n, key=b"k") for n in range(10, 14)])
        assert len((await jobs.batches())[-1]) == 3

    run(scenario, cleanup="compact")


@pytest.mark.parametrize("is_refused", [False, True])
def test_later_publishes_do_not_overtake_a_merged_one(run, is_refused):
    async def scenario(jobs):
        await outcomes([jobs.send(n) for n in range(3)])
        sent = [jobs.send(0, 1), jobs.send(1, 1), jobs.send(2, 0 if is_refused else 1)]
        sent += [jobs.send(1, sequence, is_alone=False) for sequence in (2, 3)]
        assert all(isinstance(each, tuple) for each in await outcomes(sent))
        values = [value for batch in await jobs.values() for value in batch]
        assert [each for each in values if each.startswith(b"1.")] == [b"1.0", b"1.1", b"1.2", b"1.3"]

    run(scenario)


def test_publishes_of_a_client_that_left_are_dropped(run):
    async def scenario(jobs):
        sent = [jobs.send(n) for n in range(4)] + [jobs.send(2, 1, is_alone=False)]
        for promise in sent[2::2]:
            promise.abandon()
        assert await outcomes(sent) == [(0, False), (1, False), plait.Closed, (2, False), plait.Closed]

    run(scenario)


@pytest.mark.parametrize("attributes", [{}, {"amqp.x-max-length": 5}], ids=["native", "amqp"])
def test_queue_is_filled_exactly_to_its_limit(run, attributes):
    async def scenario(jobs):
        assert await outcomes([jobs.send(n) for n in range(9)]) == stored(range(5)) + [plait.Overloaded] * 4

    run(scenario, "queue", overflow="refuse", max_backlog_records=5, attributes=attributes)


@pytest.mark.verify
def test_delivery_options_apply_to_their_own_messages(run):
    async def scenario(jobs):
        options = [{"delay_s": 60 * (n % 2), "dedup_id": str(n % 8)} for n in range(10)]
        headers = [list(encode_message(b"", None, None, each)[2]) for each in options]
        start_s = anyio.current_time()
        await outcomes([jobs.send(n, 0, b"%d" % n, headers=each) for n, each in enumerate(headers)])
        assert jobs.publishes.traffic.batches == 2
        async with jobs.destination.consume() as consumer:
            received = [(int((await anext(consumer)).value), anyio.current_time() - start_s) for _ in range(8)]
        assert sorted((n, after_s > 59) for n, after_s in received) == [(n, n % 2 == 1) for n in range(8)]

    run(scenario, "queue", lease_ms=600_000)


def test_node_publishes_again_after_a_merged_batch_found_no_leader(run):
    """The batch's failure releases a later publish while the forwarder is failing others."""

    async def scenario(jobs):
        partitions = jobs.world.nodes[jobs.leader].replicas.all_partitions()
        (leader,) = [each for each in partitions if each.name == "jobs/0"]
        leader.role_changed(RoleChange(leader.group.term, Role.LEADER, ready=False))
        sent = [jobs.send(n) for n in range(3)]
        await anyio.sleep(0.001)
        sent += [jobs.send(1, 1, is_alone=False), jobs.send(3, is_alone=False)]
        with anyio.fail_after(60):
            assert await outcomes(sent) == [plait.NotLeader] * 5
            leader.role_changed(RoleChange(leader.group.term, Role.LEADER, ready=True))
            assert await outcomes([jobs.send(4)]) == stored([0])

    run(scenario)
