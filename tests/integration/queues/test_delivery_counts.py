"""Only a message's own failures count toward max_deliveries."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import anyio
import pytest

import plait
from plait.broker_process import BrokerProcess
from plait.client.queues.browse import Browsable
from plait.pytest_plugin import PlaitBroker
from tests.integration.brokers import NODES, Brokers
from tests.integration.virtual_time import in_virtual_time
from tests.sampling import sampled

JOBS = [b"%02d" % number for number in range(12)]
KINDS = ("durable", "soft", "shared")
WORKER = """
import os, signal, sys, plait.blocking
address, namespace, kind, lease_s = sys.argv[1:]
with plait.blocking.connect(address, namespace=namespace) as client:
    if kind == "shared":
        consumer = client.topic("jobs").subscribe("work", shared=True, lease_s=float(lease_s))
    else:
        consumer = client.queue("jobs").consume(lease_s=float(lease_s))
    for message in consumer:
        if message.value == b"poison":
            os._exit(9)
        print(message.value.decode(), flush=True)
        try:
            message.ack()
        except plait.LeaseLost:
            pass
"""


class Jobs:
    """A queue or a shared subscription, with its dead-letter queue."""

    def __init__(self, kind: str, source: Any, dead: plait.Queue) -> None:
        self.kind, self.source, self.dead = kind, source, dead
        self.view: Browsable = source.shared_subscription("work") if kind == "shared" else source

    @classmethod
    async def create(cls, client: plait.Client, kind: str, max_deliveries: int = 1, **settings: Any) -> Jobs:
        dead = await client.queue("dead")
        rules = {"max_deliveries": max_deliveries, "dead_letter": "dead"}
        if kind != "shared":
            return cls(kind, await client.queue("jobs", leases=kind, **rules, **settings), dead)
        topic = await client.topic("jobs", **settings)
        async with topic.subscribe("work", shared=True, **rules):
            return cls(kind, topic, dead)

    def consume(self, **options: Any) -> plait.Consumer:
        if self.kind == "shared":
            return self.source.subscribe("work", shared=True, **options)
        return self.source.consume(**options)

    async def until(self, state: Any, count: int, deliveries: int = 0) -> None:
        while sum(each.deliveries >= deliveries for each in await self.view.peek(state=state)) != count:  # noqa: ASYNC110
            await anyio.sleep(0.02)

    async def drain(self, count: int) -> list[tuple[bytes, int]]:
        taken = []
        async with self.consume() as consumer:
            for _ in range(count):
                message = await anext(consumer)
                await message.ack()
                taken.append((message.value, message.deliveries))
        return sorted(taken)

    async def dead_letters(self) -> list[bytes]:
        await self.until(None, 0)
        return [each.value for each in await self.dead.peek()]

    @asynccontextmanager
    async def worker(self, broker: PlaitBroker, lease_s: float = 60) -> AsyncIterator[subprocess.Popen[bytes]]:
        command = [sys.executable, "-c", WORKER, broker.address, broker.namespace, self.kind, str(lease_s)]
        with await anyio.to_thread.run_sync(lambda: subprocess.Popen(command, stdout=subprocess.PIPE)) as process:
            try:
                yield process
            finally:
                process.kill()


async def check_clean_exits(jobs: Jobs) -> None:
    await jobs.source.publish_many(JOBS)
    await jobs.drain(1)
    async for message in jobs.consume():
        await message.ack()
        break
    await jobs.until("leased", 0)
    with suppress(KeyError):
        async with jobs.consume() as consumer:
            failed = await anext(consumer)
            raise KeyError
    for _ in range(3):  # deliveries are in flight at each close
        async with jobs.consume():
            await jobs.source.publish(b"late")
    assert {deliveries for _, deliveries in await jobs.drain(len(JOBS))} == {1}
    assert await jobs.dead_letters() == [failed.value]


async def check_poison(jobs: Jobs, broker: PlaitBroker) -> None:
    await jobs.source.publish(b"poison", partition=0)
    for number, value in enumerate(JOBS):
        await jobs.source.publish(value, partition=number % jobs.source.partitions)
    while await jobs.view.peek():
        async with jobs.worker(broker) as worker:
            while worker.poll() is None and await jobs.view.peek():  # noqa: ASYNC110
                await anyio.sleep(0.05)
            assert worker.poll() in (None, 9)
    assert await jobs.dead_letters() == [b"poison"]


async def check_frozen(jobs: Jobs, broker: PlaitBroker) -> None:
    await jobs.source.publish(b"hello")
    async with jobs.worker(broker, lease_s=1) as worker:
        await jobs.until(None, 0)
        worker.send_signal(signal.SIGSTOP)
        await jobs.source.publish_many(JOBS)
        await jobs.until("ready", len(JOBS), deliveries=1)
        assert await jobs.drain(len(JOBS)) == [(value, 2) for value in JOBS]
        worker.send_signal(signal.SIGCONT)
        await jobs.source.publish(b"awake")
        assert await jobs.dead_letters() == []
        worker.kill()
        assert set(worker.communicate()[0].split()) == {b"hello", b"awake"}, "none whose lease had ended"


@pytest.mark.parametrize("kind", KINDS)
async def test_unseen_messages_are_requeued_uncounted(plait_broker: PlaitBroker, kind: str) -> None:
    async with plait_broker.connect() as client:
        await check_clean_exits(await Jobs.create(client, kind, partitions=2))


def test_the_blocking_client_requeues_unseen_messages_uncounted(plait_broker: PlaitBroker) -> None:
    with plait_broker.connect_blocking() as client:
        queue = client.queue("jobs", max_deliveries=1)
        queue.publish_many(JOBS)
        with queue.consume() as consumer:
            next(consumer).ack()
            next(consumer).ack_soon()
        with plait_broker.connect_blocking() as other:
            unclosed = other.queue("jobs").consume()
            next(unclosed).ack()
        assert [(each.value, each.deliveries) for each in queue.peek()] == [(value, 0) for value in JOBS[3:]]


@pytest.mark.verify
@pytest.mark.parametrize(
    ("kind", "most", "partitions"),
    [("durable", 1, 3), ("soft", 2, 1), pytest.param("shared", 1, 1, marks=pytest.mark.verify)],
)
async def test_a_poison_message_is_the_only_dead_letter(
    plait_broker: PlaitBroker, kind: str, most: int, partitions: int
) -> None:
    async with plait_broker.connect() as client:
        await check_poison(await Jobs.create(client, kind, most, partitions=partitions), plait_broker)


@pytest.mark.verify
@pytest.mark.parametrize("kind", sampled(KINDS, quick=["durable"]))
async def test_a_frozen_consumer_gets_nothing_until_it_wakes(plait_broker: PlaitBroker, kind: str) -> None:
    async with plait_broker.connect() as client:
        await check_frozen(await Jobs.create(client, kind, 5), plait_broker)


@pytest.mark.verify
async def test_a_consumer_that_waits_for_a_batch_gets_all_suspects(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        jobs = await Jobs.create(client, "durable")
        await jobs.source.publish_many(JOBS)
        with suppress(KeyError):
            async with jobs.consume() as consumer:
                raise KeyError([await anext(consumer) for _ in JOBS])
        async with jobs.consume() as consumer:
            assert [(await anext(consumer)).value for _ in JOBS] == JOBS


@pytest.mark.parametrize("killed", sampled([False, True], [True]))
async def test_broker_restart_does_not_count_as_a_failed_delivery(tmp_path: Path, killed: bool) -> None:
    broker = BrokerProcess(tmp_path)
    with broker:
        async with plait.connect(broker.address) as client:
            jobs = await Jobs.create(client, "durable")
            await jobs.source.publish(b"held")
            async with jobs.consume(lease_s=None if killed else 3) as consumer:  # a shutdown keeps the lease
                await anext(consumer)
                await anyio.to_thread.run_sync(broker.kill if killed else broker.stop)
    with broker:
        async with plait.connect(broker.address) as client:
            assert await (await Jobs.create(client, "durable")).drain(1) == [(b"held", 2)]


@pytest.mark.verify
async def test_consumers_on_another_node_and_through_a_leader_change(tmp_path: Path) -> None:
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)

        @asynccontextmanager
        async def remote(namespace: str, **settings: Any) -> AsyncIterator[tuple[Jobs, PlaitBroker, int]]:
            async with plait.connect(brokers.addresses, namespace=namespace) as client:
                await Jobs.create(client, "durable", **settings)
                leader = (await client.describe("jobs")).details["partitions_detail"][0]["leader"]
            other = PlaitBroker(brokers.native[next(node for node in NODES if node != leader)], namespace)
            async with other.connect() as client:
                yield await Jobs.create(client, "durable", **settings), other, leader

        async with remote("exits") as (jobs, _, _):
            await check_clean_exits(jobs)
        async with remote("poison", partitions=3) as (jobs, other, _):
            await check_poison(jobs, other)
        async with remote("frozen", max_deliveries=5) as (jobs, other, _):
            await check_frozen(jobs, other)
        async with remote("failover") as (jobs, _, leader):
            await jobs.source.publish_many(JOBS)
            async with jobs.consume(lease_s=120) as consumer:
                await (await anext(consumer)).ack()
                brokers.kill(leader)
                await jobs.until(None, len(JOBS) - 1)
            assert [value for value, _ in await jobs.drain(len(JOBS) - 1)] == JOBS[1:]
    finally:
        brokers.kill_all()


@pytest.mark.parametrize(
    ("partitions", "count"), [(1, 30), (4, 30), (8, 30), pytest.param(4, 150, marks=pytest.mark.verify)]
)
@in_virtual_time
async def test_messages_that_time_out_in_the_prefetch_buffer_are_not_dead_lettered(
    plait_broker, partitions, count
):
    async with plait_broker.connect() as client:
        jobs = await Jobs.create(client, "durable", 2, partitions=partitions, lease_ms=1_000)
        for number in range(count):
            await jobs.source.publish(b"%d" % number, partition=number % partitions)
        async with jobs.consume(auto_extend=False) as consumer:
            while (await jobs.source.backlog()).records:
                with anyio.move_on_after(5), suppress(plait.LeaseLost):
                    message = await anext(consumer)
                    await anyio.sleep(0.4)
                    await message.ack()
        assert await jobs.dead_letters() == []


@pytest.mark.parametrize("kind", KINDS)
@in_virtual_time
async def test_a_single_prefetched_message_survives_an_idle_program(plait_broker, kind):
    async with plait_broker.connect() as client:
        jobs = await Jobs.create(client, kind)
        async with jobs.consume(auto_extend=False, lease_s=1) as consumer:
            await jobs.source.publish(b"unseen")
            await anyio.sleep(5)
            assert [(each.value, each.deliveries) for each in await jobs.view.peek(state="ready")] == [
                (b"unseen", 0)
            ]
            assert (await anext(consumer)).deliveries == 1


def test_a_failed_cli_write_is_not_counted(plait_broker):
    with plait_broker.connect_blocking() as client, open("/dev/full", "wb") as full:
        queue = client.queue("jobs", max_deliveries=1)
        queue.publish_many(JOBS)
        where = ["--server", plait_broker.address, "--namespace", plait_broker.namespace]
        done = subprocess.run(
            [sys.executable, "-m", "plait", "consume", "jobs", *where], stdout=full, stderr=subprocess.PIPE
        )
        assert (done.returncode, done.stderr.count(b"\n")) == (1, 1), done.stderr
        assert [(each.value, each.deliveries) for each in queue.peek()] == [(value, 0) for value in JOBS]


@in_virtual_time
async def test_peek_shows_the_crashes_in_a_row(plait_broker):
    async with plait_broker.connect() as client:
        jobs = await Jobs.create(client, "durable", 9)
        await jobs.source.publish(b"poison")

        async def counts_when_ready() -> tuple[int, int]:
            await jobs.until("ready", 1)
            [message] = await jobs.view.peek()
            return message.crashes, message.attempts

        assert await counts_when_ready() == (0, 0)
        for crashes in (1, 2):
            async with jobs.consume(auto_extend=False, lease_s=1) as consumer:
                await anext(consumer)
                assert await counts_when_ready() == (crashes, crashes)
        async with jobs.consume() as consumer:
            message = await anext(consumer)
            assert [each.crashes for each in await jobs.view.peek(state="leased")] == [2]
            consumer.release_soon(message)
        assert await counts_when_ready() == (2, 2), "a release keeps the count"
        async with jobs.consume() as consumer:
            await (await anext(consumer)).nack()
        assert await counts_when_ready() == (0, 3), "a nack resets it"
