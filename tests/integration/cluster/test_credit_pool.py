"""A consumer's credit pool in a real cluster, through handovers, crashes and added partitions."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from random import Random

import pytest
import trio

from node.broker.consume.consumers import ConsumerOptions
from node.dispatch.consumer import LeasedRun
from node.node import Node
from plait.wire.errors import PlaitError
from tests.integration.clusters import Cluster, retrying, running_cluster, until
from tests.integration.nodes import batch_of, idempotent
from tests.sampling import sampled

PARTITIONS_MAX = 6


class Worker:
    """A consumer whose leases have no deadline, so that it knows exactly what it holds."""

    def __init__(self, prefetch: int) -> None:
        self.prefetch = prefetch
        self.held: list[tuple[int, int, int]] = []  # partition, lease id, offset
        self.delivered: list[tuple[int, int]] = []
        self.most_held = 0

    async def attach(self, node: Node) -> None:
        options = ConsumerOptions(self.prefetch, 0, "test", hold=True)
        self.attachment = await retrying(lambda: node.broker.consumers.attach("jobs", "", options, self))

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        for leased in runs:
            for offset in range(leased.run.first_offset, leased.run.last_offset + 1):
                self.held.append((partition, leased.lease_id, offset))
                self.delivered.append((partition, offset))
        self.most_held = max(self.most_held, len(self.held))

    def on_closed(self, error: PlaitError) -> None:
        raise AssertionError(error)

    def ack(self, index: int = 0) -> None:
        partition, lease_id, offset = self.held.pop(index)
        self.attachment.settle_until_applied(partition, "ack", [(lease_id, offset, offset)])


class History:
    """Random steps, after each of which the worker must come to hold all that it may."""

    def __init__(self, cluster: Cluster, random: Random) -> None:
        self.cluster = cluster
        self.random = random
        self.entry = cluster.node(1)
        self.partitions = random.choice((1, 3, 4))
        self.worker = Worker(random.choice((1, 2, 5, 9)))
        self.published = [0] * PARTITIONS_MAX

    async def run(self, steps: int) -> None:
        await retrying(lambda: self.entry.broker.admin.create("queue", "jobs", {"partitions": self.partitions}))
        self.producer = await retrying(lambda: self.entry.broker.publisher.new_producer(""))
        await self.worker.attach(self.entry)
        choices = [self.publish, self.ack, self.pause, self.hand_over, self.add_partition, self.kill]
        for step in self.random.choices(choices, weights=[10, 12, 2, 4, 1, 1], k=steps):
            await step()
            await until(self.is_credit_used)
        while self.worker.held:
            self.worker.ack()
            await until(self.is_credit_used)

    def is_credit_used(self) -> bool:
        worker = self.worker
        return len(worker.held) >= worker.prefetch or len(worker.delivered) >= sum(self.published)

    async def publish(self) -> None:
        partition = self.random.randrange(self.partitions)
        values = [b"job"] * self.random.choice((1, 1, 3, 12))
        batch = idempotent(self.producer, self.published[partition], *values)
        await retrying(lambda: self.entry.broker.publisher.publish("jobs", partition, batch, "test"))
        self.published[partition] += len(values)

    async def ack(self) -> None:
        for _ in range(self.random.randint(0, len(self.worker.held))):
            self.worker.ack(self.random.randrange(len(self.worker.held)))

    async def pause(self) -> None:
        self.worker.attachment.pause()
        await self.ack()
        await self.publish()
        self.worker.attachment.resume()

    async def hand_over(self) -> None:
        partition = self.random.randrange(self.partitions)
        leader = await self.cluster.leader("jobs", partition)
        successor = self.random.choice([node for node in self.cluster.nodes if node is not leader])
        await self.ack()
        await self.cluster.handed_over(self.cluster.replica(leader.node_id, "jobs", partition).group, successor)

    async def add_partition(self) -> None:
        self.partitions = min(self.partitions + 1, PARTITIONS_MAX)
        await retrying(lambda: self.entry.broker.admin.resize("jobs", self.partitions, 0))

    async def kill(self) -> None:
        node_id = self.random.choice((2, 3))
        await self.ack()
        await trio.sleep(self.random.uniform(0, 0.004))  # so that the crash meets leases at different stages
        await self.cluster.kill(node_id)
        await until(self.is_credit_used)
        await self.cluster.start(node_id)
        await until(partial(self.cluster.has, node_id, "jobs"))


@pytest.mark.verify
@pytest.mark.parametrize("seed", sampled(range(20), quick=[0]))
async def test_credit_is_neither_exceeded_nor_left_idle(tmp_path: Path, seed: int) -> None:
    async with running_cluster(tmp_path) as cluster:
        history = History(cluster, Random(seed))
        await history.run(steps=40)
    worker = history.worker
    assert worker.most_held <= worker.prefetch
    for partition, count in enumerate(history.published):
        offsets = [offset for number, offset in worker.delivered if number == partition]
        assert offsets == list(range(count)), "each message arrives once, and in order"


async def test_credit_leaves_a_partition_that_has_no_leader(tmp_path: Path) -> None:
    """Also apache/pulsar#15679, in which a consumer without a receiver queue is stuck after a broker restarts."""
    async with running_cluster(tmp_path) as cluster:
        entry = cluster.node(1)
        await retrying(lambda: entry.broker.admin.create("queue", "jobs", {"partitions": 3, "replicas": 1}))
        leaders = [await cluster.leader("jobs", partition) for partition in range(3)]
        lost = next(partition for partition, leader in enumerate(leaders) if leader is not entry)
        healthy = next(partition for partition, leader in enumerate(leaders) if leader is not leaders[lost])
        worker = Worker(prefetch=1)
        await worker.attach(entry)

        async def publish(partition: int) -> None:
            await retrying(lambda: entry.broker.publisher.publish("jobs", partition, batch_of(b"job"), "test"))

        await publish(lost)
        await publish(lost)
        await until(lambda: len(worker.held) == 1)
        await cluster.kill(leaders[lost].node_id)
        await publish(healthy)
        worker.ack()
        await until(lambda: len(worker.held) == 1)
        await cluster.start(leaders[lost].node_id)
        worker.ack()
        await until(lambda: len(worker.held) == 1)
        assert worker.delivered == [(lost, 0), (healthy, 0), (lost, 1)]
