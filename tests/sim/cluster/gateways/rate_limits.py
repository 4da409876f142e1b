"""A queue or subscription with delivery rate limits, whose keys are spread over several partitions."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

import trio

from node.broker.consume.attachment import Attachment
from node.broker.consume.consumers import ConsumerOptions
from node.broker.consume.receive_types import ReceiveOptions
from node.broker.facade import Broker
from node.dispatch.consumer import LeasedRun
from node.state.commands import leases
from plait.wire.batch import BatchBuilder
from plait.wire.errors import PlaitError
from tests.rate_oracle import excess
from tests.sim.cluster.gateways.partition_log import PartitionLog
from tests.sim.cluster.gateways.workload import POLL_S, Client, Workload, outcome, surely, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

NAME = "work"
KEYS = (b"a", b"b", b"c")
ALL = b"all"
BACKLOG_MAX = 12
LEASE_MS = 2_000
FINAL_S = 6
"""The limits allow the last backlog in this time."""
SPARE_S = 6
"""How much longer it may take in a healed cluster, in which leaders can still move."""
COMMIT_S = 0.5
"""How long a lease may take to commit in a healed cluster."""


class RateLimits(Workload):
    """The limits are checked against the times at which leases commit.

    Faults can delay commits, so until they end only the total is checked. Afterwards, every period is.
    """

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self._subscription = self.random.choice(("", "workers"))
        self._rate, self._key_rate = self.random.choice(((0.8, None), (3, None), (None, 0.7), (2.5, 1)))
        self._logs = [
            PartitionLog(f"{NAME}/{partition}", not self._subscription, self.broken)
            for partition in range(self.random.choice((1, 2, 4)))
        ]
        for log in self._logs:
            log.on_commands = partial(self._on_commands, log)
            self.partition_logs[log.name] = log
        self._clock = _FastestClock(world)
        self._began_s = 0.0
        self._leased_s: dict[bytes, list[float]] = defaultdict(list)
        self._terms: dict[int, float] = {}  # when each term of partition 0 was first seen

    @property
    def acknowledged(self) -> int:
        return sum(len(log.values) for log in self._logs)

    async def prepare(self, broker: Broker) -> None:
        trio.lowlevel.spawn_system_task(self._clock.follow)
        self._began_s = self._clock.now_s()
        limits = {"max_deliver_records_per_s": self._rate, "max_deliver_records_per_key_per_s": self._key_rate}
        settings = {"partitions": len(self._logs)}
        if self._subscription:
            await broker.admin.create("topic", NAME, settings | {"retention_ms": None}).wait()
            await broker.subscriptions.subscribe(NAME, self._subscription, limits).wait()
        else:
            await broker.admin.create("queue", NAME, settings | limits).wait()
        self.is_prepared = True

    def _on_commands(self, log: PartitionLog, commands: list[list[Any]], results: list[Any]) -> None:
        self._terms.setdefault(self._logs[0].term, self._clock.now_s())
        for (number, *_), result in zip(commands, results, strict=True):
            if number == leases.lease.number:
                for first, last, _ in result[1]:
                    for offset in range(first, last + 1):
                        self._on_lease(log, offset)

    def _on_lease(self, log: PartitionLog, offset: int) -> None:
        key = log.values[offset].split()[-1]
        self._leased_s[ALL].append(self._clock.now_s())
        self._leased_s[key].append(self._clock.now_s())
        if log is not self._logs[0]:
            self.reached("permit lent by another leader")
        oldest, _ = next(iter(log.state.shared[self._subscription].window.ready), (inf, inf))
        if self._key_rate and oldest < offset:
            self.reached("key held back while another is served")

    def _backlog(self) -> int:
        logs = [log for log in self._logs if self._subscription in log.state.shared]
        return sum(log.state.shared[self._subscription].backlog_records(log.state.next_offset) for log in logs)

    async def run(self, client: Client) -> None:
        await until(lambda: self.is_prepared and client.knows(NAME))
        while not self.healed.is_set():
            with suppress(PlaitError):
                if not client.number:
                    if self._backlog() < BACKLOG_MAX:
                        partition = client.random.randrange(len(self._logs))
                        await _publish(client, partition, client.random.choices(KEYS, (4, 1, 1), k=3))
                elif client.random.random() < 0.7:
                    await self._receive(client)
                else:
                    consumer = await self._attach(client)
                    await client.think()
                    await outcome(consumer.attachment.detach())
            await client.think()

    async def _receive(self, client: Client) -> None:
        request_id = f"{client.random.getrandbits(64):x}"
        options = ReceiveOptions(request_id, client.random.choice((0, 500)), 3, LEASE_MS, 0, client.name)
        received = await client.broker.receiver.receive(NAME, self._subscription, options).wait()
        for partition, runs in received.runs.items():
            action = client.random.choice(("ack", "ack", "return"))
            await received.settle_until_applied(partition, action, _items(runs)).wait()

    async def _attach(self, client: Client) -> _Consumer:
        consumer = _Consumer()
        options = ConsumerOptions(client.random.choice((1, 2, 20)), LEASE_MS, client.name)
        attached = client.broker.consumers.attach(NAME, self._subscription, options, consumer)
        consumer.start(await attached.wait())
        return consumer

    async def finish(self, client: Client) -> None:
        consumer = await surely(client, partial(self._attach, client))
        await until(lambda: not self._backlog())
        self._check_limits(self._began_s)
        # Either one partition has all the work, or each key is in all of them.
        partitions = self.random.choice(([len(self._logs) - 1], range(len(self._logs))))
        rate = min(self._rate or inf, (self._key_rate or inf) * len(KEYS))
        began_s = self._clock.now_s()
        for number in range(max(1, int(rate * FINAL_S / len(KEYS)))):
            await surely(client, partial(_publish, client, partitions[number % len(partitions)], KEYS))
        with trio.move_on_after(FINAL_S + SPARE_S):
            await until(lambda: not self._backlog())
        if self._backlog():
            self.broken(f"{NAME}: the limit is not used, although {self._backlog()} messages wait")
        self._check_periods(began_s)
        await outcome(consumer.attachment.detach(cancelled=True))

    def _limits(self) -> dict[bytes, float]:
        limits = {ALL: self._rate, **dict.fromkeys(KEYS, self._key_rate)}
        return {key: rate for key, rate in limits.items() if rate}

    def _check_limits(self, since_s: float) -> None:
        for key, rate in self._limits().items():
            allowed = rate * (self._clock.now_s() - since_s) + self._logs[0].term  # each leader has one more
            if len(self._leased_s[key]) > allowed:
                self.broken(f"{NAME}: {len(self._leased_s[key])} leases of {key!r}, but {allowed:.1f} are allowed")

    def _check_periods(self, since_s: float) -> None:
        new_leaders = len([seen_s for seen_s in self._terms.values() if seen_s >= since_s])
        for key, rate in self._limits().items():
            times_s = [time_s for time_s in self._leased_s[key] if time_s >= since_s]
            if excess(times_s, rate, delay_s=COMMIT_S) > new_leaders:
                self.broken(f"{NAME}: the leases of {key!r} exceed {rate} a second: {times_s}")


class _FastestClock:
    """Runs as fast as the fastest node's clock, which may be the one that measures the rate."""

    def __init__(self, world: GatewayWorld) -> None:
        self._world = world
        self._read_s = trio.current_time()
        self._elapsed_s = 0.0
        self._speed = 1.0

    def now_s(self) -> float:
        speed = max(box.clock.rate for box in self._world.boxes)
        self._elapsed_s += (trio.current_time() - self._read_s) * max(speed, self._speed)
        self._read_s = trio.current_time()
        self._speed = speed
        return self._elapsed_s

    async def follow(self) -> None:
        while True:
            self.now_s()
            await trio.sleep(POLL_S)


class _Consumer:
    """Acknowledges each message at once."""

    attachment: Attachment

    def __init__(self) -> None:
        self._early: list[tuple[int, list[LeasedRun]]] | None = []

    def start(self, attachment: Attachment) -> None:
        self.attachment = attachment
        early, self._early = self._early, None
        for partition, runs in early or ():
            self.deliver(partition, runs)

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        if self._early is not None:
            self._early.append((partition, runs))
        elif runs:
            self.attachment.settle_until_applied(partition, "ack", _items(runs))

    def on_closed(self, error: Exception) -> None:
        pass


def _items(runs: list[LeasedRun]) -> list[tuple[int, int, int]]:
    return [(leased.lease_id, leased.run.first_offset, leased.run.last_offset) for leased in runs]


async def _publish(client: Client, partition: int, keys: Sequence[bytes]) -> None:
    builder = BatchBuilder()
    for key in keys:
        builder.append(client.next_value(key.decode()), key=key, timestamp_ms=1_000)
    await client.broker.publisher.publish(NAME, partition, builder.build(), client.name).wait()
