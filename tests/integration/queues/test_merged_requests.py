"""Receives and deletes that arrive in one turn share a command, through a local or a remote leader."""

from __future__ import annotations

from itertools import count

import anyio
import pytest

import plait
from node.broker import COUNTED_REQUEST, ReceiveOptions
from node.broker.consume.receive_types import RECEIVE_RECORDS_MAX
from node.broker.consume.request_merger import MERGED_DELETES_MAX
from plait.wire.batch import iterate_run
from tests.integration.simulated_cluster import HOSTS, simulate

REQUEST_IDS = count()


class Jobs:
    """A queue, as the SQS gateway of a node that does not lead it uses it."""

    def __init__(self, world, queue):
        self.world, self.queue = world, queue
        self.leader = world.leader("jobs")
        self.broker = world.nodes[next(node for node in HOSTS if node != self.leader)].broker

    async def publish(self, messages):
        await self.queue.publish_many([b"%d" % number for number in range(messages)])

    def receive(self, requests, max_records=1, wait_ms=0, lease_ms=600_000):
        ids = [f"{COUNTED_REQUEST}{next(REQUEST_IDS)}" for _ in range(requests)]
        options = [ReceiveOptions(each, 0, max_records, lease_ms, wait_ms, "test", mergeable=True) for each in ids]
        return [self.broker.receiver.receive("jobs", "", each) for each in options]

    def delete(self, received, topic_id=None):
        ((partition, runs),) = received.runs.items()
        items = [(each.lease_id, each.run.first_offset, each.run.last_offset) for each in runs]
        source = self.broker.cluster_id, topic_id or received.topic_id
        return self.broker.receiver.settle("jobs", "", source, partition, "delete", 0, items)


def with_jobs(scenario, partitions=1, **settings):
    async def run(world):
        async with world.client() as client:
            await client.queue("dead", replicas=3)
            queue = await client.queue("jobs", partitions=partitions, replicas=3, **settings)
            await anyio.sleep(1)
            await scenario(Jobs(world, queue))

    simulate(1, run)


async def results(promises):
    return [await each.wait() for each in promises]


def runs(received):
    return [leased for each in received.runs.values() for leased in each]


def values(received):
    return [int(record.value) for leased in runs(received) for record in iterate_run(leased.run)]


def test_receives_share_a_lease_and_get_even_shares():
    async def scenario(jobs):
        await jobs.publish(7)
        got = await results(jobs.receive(3, max_records=10))
        assert list(map(values, got)) == [[0, 1, 2], [3, 4], [5, 6]]
        assert len({leased.lease_id for each in got for leased in runs(each)}) == 1

    with_jobs(scenario)


def test_receives_keep_their_own_limits_and_timeouts():
    async def scenario(jobs):
        await jobs.publish(20)
        got = await results([*jobs.receive(2, 3), *jobs.receive(2, 1), *jobs.receive(2, 1, lease_ms=1_000)])
        assert [len(values(each)) for each in got] == [3, 3, 1, 1, 1, 1]
        await anyio.sleep(5)
        (again,) = await results(jobs.receive(1, 20))
        assert set(range(20)) - set(values(again)) == {value for each in got[:4] for value in values(each)}

    with_jobs(scenario)


def test_records_of_several_partitions_are_divided():
    async def scenario(jobs):
        for number in range(9):
            await jobs.queue.publish(b"%d" % number, partition=number % 3)
        got = await results(jobs.receive(4, max_records=2))
        assert [len(values(each)) for each in got] == [2] * 4
        await results([jobs.delete(each) for each in got if len(each.runs) == 1])
        assert len({value for each in got for value in values(each)}) == 8

    with_jobs(scenario, partitions=3)


def test_receives_without_a_share_poll_until_their_own_deadline():
    async def scenario(jobs):
        await jobs.publish(1)
        first, short, long, longest = (jobs.receive(1, wait_ms=ms)[0] for ms in (0, 0, 2_000, 20_000))
        assert list(map(values, await results([first, short]))) == [[0], []]
        await anyio.sleep(1)
        assert not long.done
        await anyio.sleep(2)
        assert values(long.result()) == []
        await jobs.queue.publish(b"1")
        assert values(await longest.wait()) == [1]

    with_jobs(scenario)


@pytest.mark.parametrize("leaving", [1, 3])
def test_records_of_callers_that_left_are_requeued_without_counting(leaving):
    async def scenario(jobs):
        await jobs.publish(3)
        promises = jobs.receive(3)
        for promise in promises[:leaving]:
            promise.abandon()
        kept = [value for each in await results(promises[leaving:]) for value in values(each)]
        await anyio.sleep(1)
        (rest,) = await results(jobs.receive(1, max_records=10))
        assert (len(kept), sorted(kept + values(rest))) == (3 - leaving, [0, 1, 2])
        assert {leased.deliveries for leased in runs(rest)} == {1}

    with_jobs(scenario, max_deliveries=1, dead_letter="dead")


def test_caller_that_leaves_while_the_shares_are_handed_out_gets_none():
    async def scenario(jobs):
        await jobs.publish(2)
        first, second = jobs.receive(2)
        first.then(lambda _: second.abandon())
        assert values(await first.wait()) == [0]
        (again,) = await results(jobs.receive(1, wait_ms=5_000))
        assert (values(again), runs(again)[0].deliveries) == ([1], 1)

    with_jobs(scenario)


def test_long_poll_that_left_takes_no_record():
    async def scenario(jobs):
        left, staying = jobs.receive(2, wait_ms=20_000)
        await anyio.sleep(1)
        left.abandon()
        await anyio.sleep(1)
        await jobs.publish(1)
        assert values(await staying.wait()) == [0]

    with_jobs(scenario)


def test_each_record_of_a_shared_lease_is_deleted_or_dead_lettered_alone():
    async def scenario(jobs):
        await jobs.publish(4)
        got = await results(jobs.receive(4, lease_ms=1_000))
        foreign = jobs.delete(got[2], topic_id=10_000)
        await results([jobs.delete(got[0]), jobs.delete(got[1]), jobs.delete(got[1]), jobs.delete(got[3])])
        with pytest.raises(plait.BadRequest, match="another queue"):
            await foreign.wait()
        await anyio.sleep(3)
        assert list(map(values, await results(jobs.receive(2, lease_ms=1_000)))) == [[2], []]
        await anyio.sleep(3)
        assert list(map(values, await results(jobs.receive(2)))) == [[], []]
        async with jobs.world.client() as client:
            assert [each.value for each in await (await client.queue("dead")).receive(wait_s=10)] == [b"2"]

    with_jobs(scenario, max_deliveries=2, dead_letter="dead")


@pytest.mark.verify
def test_requests_survive_a_leader_change():
    async def scenario(jobs):
        await jobs.publish(6)
        before = await results(jobs.receive(3, lease_ms=30_000))
        jobs.world.cut_off(jobs.leader)
        receives, deletes = jobs.receive(3), [jobs.delete(each) for each in before]
        assert list(map(values, await results(receives))) == [[3], [4], [5]]
        await results(deletes)
        await anyio.sleep(60)
        assert list(map(values, await results(jobs.receive(2)))) == [[], []]

    with_jobs(scenario)


def test_all_requests_for_a_deleted_queue_fail():
    async def scenario(jobs):
        await jobs.publish(2)
        got = await results(jobs.receive(2))
        await jobs.queue.delete()
        await anyio.sleep(1)
        for promise in [*jobs.receive(2), *map(jobs.delete, got)]:
            with pytest.raises(plait.NotFound):
                await promise.wait()

    with_jobs(scenario)


def test_more_requests_than_one_command_takes():
    async def scenario(jobs):
        requests = max(RECEIVE_RECORDS_MAX, MERGED_DELETES_MAX) + 2
        await jobs.publish(requests)
        got = await results(jobs.receive(requests, lease_ms=5_000))
        assert sorted(value for each in got for value in values(each)) == list(range(requests))
        await results([jobs.delete(each) for each in got])
        await anyio.sleep(10)
        assert list(map(values, await results(jobs.receive(1)))) == [[]]

    with_jobs(scenario)
