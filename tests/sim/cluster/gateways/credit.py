"""Consumers of a queue with several partitions, each of which has one prefetch for all of them."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import trio

from node.broker.consume.attachment import Attachment
from node.broker.consume.consumers import ConsumerOptions
from node.broker.facade import Broker
from node.delivery.record_state import LEASED, Blame
from node.dispatch.consumer import LeasedRun
from plait.wire.batch import encode_batch
from plait.wire.errors import PlaitError
from tests.partition_commands import Command
from tests.sim.cluster.gateways.partition_log import PartitionLog
from tests.sim.cluster.gateways.workload import POLL_S, Client, Workload, outcome, surely, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

NAME = "work"
PARTITIONS_MAX = 6
PREFETCHES = (1, 1, 2, 3, 7, 12, 20)
SOON_S = 8
"""How long free credit may take to reach a message in a healed cluster, in which leaders can still move."""
TURN_PREFETCHES = 6
"""A partition with a backlog is served before consumers have got this many times their prefetch from others."""


class Held(NamedTuple):
    partition: int
    lease_id: int
    offset: int


class Credit(Workload):
    """On each node, one client publishes and adds partitions. The other consumes, pauses, and sometimes crashes.

    The last consumers stay attached after the faults, so that `finish` finds any credit that those have stranded.
    """

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self._is_single = self.random.random() < 0.2
        self._has_priorities = self.random.random() < 0.3
        self.isolates = self.random.random() < 0.4
        self.own_failures: Counter[tuple[int, int]] = Counter()
        """By (partition, offset), the nacks and the marks as alone, which are all that may count if `isolates`."""
        self._consumers: list[_Consumer] = []
        self._settings = {
            "partitions": self.random.choice((1, 2, 4)),
            "leases": self.random.choice(("durable", "durable", "soft")),
            "single_active_consumer": self._is_single,
            "max_deliveries": self.random.choice((None, 1_000)),  # with a limit, a crash makes suspects
        }
        self.by_partition = [PartitionLog(f"{NAME}/{each}", True, self.broken) for each in range(PARTITIONS_MAX)]
        for log in self.by_partition:
            log.on_commands = self._note_commands
            self.partition_logs[log.name] = log

    @property
    def acknowledged(self) -> int:
        return sum(len(log.values) for log in self.by_partition)

    def _note_commands(self, commands: list[list], results: list) -> None:
        for command in commands:
            if command[0] == Command.RELEASE:
                self.reached("undelivered lease requeued")
            if command[0] == Command.CONSUMER_GONE_STEP and command[2][0] == Blame.SEVERAL:
                self.reached("crash with several messages")

    def check_attempts(self, held: Held) -> None:
        if not self.isolates or self._settings["max_deliveries"] is None:
            return
        failures = self.own_failures[held.partition, held.offset]
        for _, _, state in self.by_partition[held.partition].queue.window.runs(held.offset, held.offset):
            if state.suspicion:
                self.reached("suspect delivered to an isolating consumer")
            if state.attempts > failures + 1:
                self.broken(f"{NAME}: {held} has had {failures} nacks and marks, but is in the state {state}")

    async def prepare(self, broker: Broker) -> None:
        await broker.admin.create("queue", NAME, self._settings).wait()

    async def run(self, client: Client) -> None:
        await until(lambda: client.knows(NAME))
        if client.number:
            await self._consume(client)
        while not self.healed.is_set():
            with suppress(PlaitError):
                await self._publish_or_resize(client)
            await client.think()

    async def _publish_or_resize(self, client: Client) -> None:
        partitions = client.partitions_of(NAME)
        if partitions < PARTITIONS_MAX and client.random.random() < 0.01:
            await client.broker.admin.resize(NAME, partitions + 1, 0).wait()
            self.reached("partition added to a consumer")
        elif sum(len(log.ready()) for log in self.by_partition) < 40:
            await _publish(client, client.random.randrange(partitions), client.random.choice((1, 1, 1, 5, 15)))

    async def _consume(self, client: Client) -> None:
        while True:
            priority = client.random.randrange(2) if self._has_priorities else 0
            consumer = _Consumer(self, client, client.random.choice(PREFETCHES), priority)
            await surely(client, consumer.attach)
            while not (self.healed.is_set() or consumer.is_closed) and client.random.random() > 0.01:
                await consumer.step()
            if self.healed.is_set() and not consumer.is_closed:
                self._consumers.append(consumer)
                return
            await outcome(consumer.attachment.detach())

    async def finish(self, client: Client) -> None:
        # Only the consumers of a node's last run are left.
        self._consumers = [each for each in self._consumers if each.client.life.box.life is each.client.life]
        partitions = await surely(client, partial(_count_partitions, client))
        await self._drain()
        prefetches = [consumer.prefetch for consumer in self._consumers]
        for partition in self.random.sample(range(partitions), partitions):
            await self._fill(client, partition, self.random.choice((1, max(prefetches), sum(prefetches) + 1)))
            await self._check_credit_is_used()
            await self._drain()
        await self._check_turns(client, partitions, TURN_PREFETCHES * sum(prefetches))
        await self._drain()
        for consumer in self._consumers:
            await outcome(consumer.attachment.detach(cancelled=True))

    async def _fill(self, client: Client, partition: int, records: int) -> None:
        await surely(client, partial(_publish, client, partition, records))

    async def _drain(self) -> None:
        while any(log.unsettled() for log in self.by_partition):
            for consumer in self._consumers:
                while consumer.held:
                    consumer.settle(consumer.held[0], "ack")
            await trio.sleep(POLL_S)

    def _is_credit_unused(self) -> bool:
        held = {(each.partition, each.offset) for consumer in self._consumers for each in consumer.held}
        logs = enumerate(self.by_partition)
        waiting = {(partition, offset) for partition, log in logs for offset in log.unsettled()} - held
        is_full = [len(consumer.held) >= consumer.prefetch for consumer in self._consumers]
        return bool(waiting) and not (any(is_full) if self._is_single else all(is_full))

    async def _check_credit_is_used(self) -> None:
        with trio.move_on_after(SOON_S):
            await until(lambda: not self._is_credit_unused())
            return
        held = [f"{len(consumer.held)} of {consumer.prefetch}" for consumer in self._consumers]
        self.broken(f"{NAME}: messages wait for {SOON_S} s, while the consumers hold only {held}")

    async def _check_turns(self, client: Client, partitions: int, turn_records: int) -> None:
        """Keep a backlog in one partition, and check that a message in each of the others gets through."""
        busy = self.random.randrange(partitions)
        await self._fill(client, busy, 2 * turn_records + partitions)
        await self._check_credit_is_used()
        for partition in range(partitions):
            await self._fill(client, partition, 1)
        served: Counter[int] = Counter()
        while len(served) < partitions:
            consumer = self.random.choice([each for each in self._consumers if each.held] or [None])
            if consumer is not None:
                served[consumer.held[0].partition] += 1
                consumer.settle(consumer.held[0], "ack")
            await self._check_credit_is_used()
            if served[busy] > turn_records + partitions:
                self.broken(f"{NAME}: some of {partitions} partitions starve, while these are served: {served}")
                return


class _Consumer:
    attachment: Attachment

    def __init__(self, workload: Credit, client: Client, prefetch: int, priority: int) -> None:
        self.client = client
        self.prefetch = prefetch
        self.held: list[Held] = []
        self.is_closed = False
        self._workload = workload
        self._priority = priority

    async def attach(self) -> None:
        isolates = self._workload.isolates
        options = ConsumerOptions(self.prefetch, 0, self.client.name, self._priority, hold=True, isolates=isolates)
        self.attachment = await self.client.broker.consumers.attach(NAME, "", options, self).wait()

    def on_closed(self, error: Exception) -> None:
        self.is_closed = True

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        for leased in runs:
            offsets = range(leased.run.first_offset, leased.run.last_offset + 1)
            self.held += [Held(partition, leased.lease_id, offset) for offset in offsets]
        held = list(filter(self._is_leased, self.held))
        for each in held:
            self._workload.check_attempts(each)
        if len(held) > self.prefetch:
            self._workload.broken(f"{self.client.name} has a prefetch of {self.prefetch}, and holds {held}")

    def _is_leased(self, held: Held) -> bool:
        """Whether the log has the lease. A failover ends a soft lease, and the loss of a node ends others."""
        runs = self._workload.by_partition[held.partition].queue.window.runs(held.offset, held.offset)
        return any(state.kind == LEASED and state.lease_id == held.lease_id for _, _, state in runs)

    def settle(self, held: Held, action: str) -> None:
        self.held.remove(held)
        if action == "return":
            self._workload.own_failures[held.partition, held.offset] += 1
        self.attachment.settle_until_applied(held.partition, action, [(held.lease_id, held.offset, held.offset)])

    async def step(self) -> None:
        random = self.client.random
        choice = random.random()
        if choice < 0.03:
            self.attachment.pause()
            await self.client.think()
            self.attachment.resume()
        elif choice < 0.06:
            self.attachment.throttle(True)
            await self.client.think()
            self.attachment.throttle(False)
        elif choice < 0.07:
            self.prefetch += 1
            self.attachment.set_prefetch(self.prefetch)
        elif choice < 0.2 and self.held and self._workload.isolates:
            partition, lease_id, offset = random.choice(self.held)
            self._workload.own_failures[partition, offset] += 1
            action = random.choice(("alone", "alone", "not_alone"))
            await outcome(self.attachment.settle(partition, action, 0, [(lease_id, offset, offset)]))
        for held in random.sample(self.held, random.randint(0, len(self.held))):
            self.settle(held, random.choice(("ack", "ack", "ack", "return")))
        await self.client.think()


async def _publish(client: Client, partition: int, records: int) -> None:
    batch = encode_batch([client.next_value() for _ in range(records)], 1_000)
    await client.broker.publisher.publish(NAME, partition, batch, client.name).wait()


async def _count_partitions(client: Client) -> int:
    return len((await client.broker.admin.describe(NAME).wait()).partitions_detail)
