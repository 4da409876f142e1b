"""An ordered subscription, with retries, crashes, dead letters, redrives and changes of the setting."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from node.broker.consume.attachment import Attachment
from node.broker.consume.consumers import ConsumerOptions
from node.broker.facade import Broker
from node.delivery.record_state import DEAD_LETTER_PENDING, LEASED
from node.dispatch.consumer import LeasedRun
from node.state.commands import leases
from node.state.redrive import RedriveSpec
from plait.wire.batch import BatchBuilder
from plait.wire.errors import PlaitError
from plait.wire.filters import Filter
from tests.sim.cluster.gateways.partition_log import PartitionLog
from tests.sim.cluster.gateways.workload import POLL_S, Client, Workload, outcome, surely, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

NAME = "events"
SUBSCRIPTION = "billing"
DEAD_LETTERS = "failed"
KEYS = (b"a", b"b", b"c", b"d", None)
HELD_KEY = b"a"
BACKLOG_MAX = 30
LEASE_MS = 1_500
SOON_S = 8


class Held(NamedTuple):
    partition: int
    lease_id: int
    offset: int


class KeyOrder(Workload):
    """Each committed lease is checked against the keys in the log, without the broker's message groups."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        partitions = self.random.choice((1, 2))
        self._logs = [PartitionLog(f"{NAME}/{each}", False, self.broken) for each in range(partitions)]
        checks_snapshots = self.random.random() < 0.4  # to save time
        for log in self._logs:
            log.on_commands = partial(self._on_commands, log)
            log.checks_snapshots = checks_snapshots
            self.partition_logs[log.name] = log
        self._changes_setting = self.random.random() < 0.3
        self._settings = {
            "ordered": not self._changes_setting,
            "max_deliveries": 2,
            "dead_letter": DEAD_LETTERS,
            **self.random.choice(({}, {}, {"fair_by": "key"}, {"filter": Filter(headers={"kind": "x"}).plain()})),
        }

    @property
    def acknowledged(self) -> int:
        return sum(len(log.values) for log in self._logs)

    async def prepare(self, broker: Broker) -> None:
        await broker.admin.create("queue", DEAD_LETTERS, {}).wait()
        await broker.admin.create("topic", NAME, {"partitions": len(self._logs), "retention_ms": None}).wait()
        await broker.subscriptions.subscribe(NAME, SUBSCRIPTION, self._settings).wait()
        self.is_prepared = True

    def _on_commands(self, log: PartitionLog, commands: list[list[Any]], results: list[Any]) -> None:
        shared = log.state.shared.get(SUBSCRIPTION)
        if shared is None or not shared.rules.ordered:
            return
        for (number, *_), result in zip(commands, results, strict=True):
            if number == leases.lease.number:
                for first, last, _ in result[1]:
                    for offset in range(first, last + 1):
                        self._check_lease(log, offset)

    def _check_lease(self, log: PartitionLog, offset: int) -> None:
        window = log.state.shared[SUBSCRIPTION].window
        key = _key_of(log.values[offset])
        # From `filtered_until` on, the leader chose it before a redrive or the setting began a new scan.
        if key == b"-" or offset >= window.filtered_until:
            return
        for first, last, state in window.runs(0, window.filtered_until - 1):
            for other in range(first, last + 1):
                if other == offset or state.kind == DEAD_LETTER_PENDING:
                    continue
                is_same_key = _key_of(log.values[other]) == key
                if is_same_key and (other < offset or state.kind == LEASED):
                    self.broken(f"{log.name}: {offset} is leased although {other} of its key is {state}")
                if not is_same_key and other < offset and state.kind != LEASED:
                    self.reached("key passed another that waits")

    def _backlog(self) -> int:
        logs = [log for log in self._logs if SUBSCRIPTION in log.state.shared]
        return sum(log.state.shared[SUBSCRIPTION].backlog_records(log.state.next_offset) for log in logs)

    async def run(self, client: Client) -> None:
        await until(lambda: self.is_prepared and client.knows(NAME))
        while not self.healed.is_set():
            with suppress(PlaitError):
                await (self._consume(client) if client.number else self._publish_or_operate(client))
            await client.think()

    async def _publish_or_operate(self, client: Client) -> None:
        random = client.random
        choice = random.random()
        if choice < 0.05:
            await client.broker.queues.redrive(DEAD_LETTERS, RedriveSpec(client.next_value().decode())).wait()
            self.reached("redrive to an ordered subscription")
        elif choice < 0.1 and self._changes_setting:
            await self._set_ordered(client, random.random() < 0.7)
        elif self._backlog() < BACKLOG_MAX:
            await _publish(client, random.randrange(len(self._logs)), random.choices(KEYS, k=random.randint(1, 6)))

    async def _set_ordered(self, client: Client, ordered: bool) -> None:
        await client.broker.subscriptions.change(NAME, SUBSCRIPTION, {"ordered": ordered}).wait()

    async def _consume(self, client: Client) -> None:
        random = client.random
        consumer = await _attach(client, random.choice((1, 3, 10)))
        while not self.healed.is_set() and random.random() > 0.05:
            for held in random.sample(consumer.held, random.randint(0, len(consumer.held))):
                consumer.settle(held, random.choice(("ack", "ack", "ack", "return", "reject")))
            await client.think()
        await outcome(consumer.attachment.detach())

    async def finish(self, client: Client) -> None:
        await surely(client, partial(self._set_ordered, client, True))
        consumer = await surely(client, partial(_attach, client, 4))
        await self._ack_until(consumer, lambda: not self._backlog(), spared=None)
        # One key's first record is not acknowledged. The others must still get through.
        await surely(client, partial(_publish, client, 0, [HELD_KEY, HELD_KEY, b"b", None, b"b", b"c"]))
        log = self._logs[0]

        def only_held_key_is_left() -> bool:
            window = log.state.shared[SUBSCRIPTION].window
            left = [offset for first, last, _ in window.runs() for offset in range(first, last + 1)]
            return window.end == len(log.values) and all(_key_of(log.values[each]) == HELD_KEY for each in left)

        with trio.move_on_after(SOON_S) as waiting:
            await self._ack_until(consumer, only_held_key_is_left, spared=HELD_KEY)
        if waiting.cancelled_caught:
            self.broken(f"{NAME}: one key holds up the others")
        await outcome(consumer.attachment.detach(cancelled=True))

    async def _ack_until(self, consumer: _Consumer, condition, spared: bytes | None) -> None:
        while not condition():
            for held in list(consumer.held):
                values = self._logs[held.partition].values
                if held.offset < len(values) and _key_of(values[held.offset]) != spared:
                    consumer.settle(held, "ack")
            await trio.sleep(POLL_S)


class _Consumer:
    attachment: Attachment

    def __init__(self) -> None:
        self.held: list[Held] = []

    def on_closed(self, error: Exception) -> None:
        pass

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        for leased in runs:
            offsets = range(leased.run.first_offset, leased.run.last_offset + 1)
            self.held += [Held(partition, leased.lease_id, offset) for offset in offsets]

    def settle(self, held: Held, action: str) -> None:
        self.held.remove(held)
        self.attachment.settle_until_applied(held.partition, action, [(held.lease_id, held.offset, held.offset)])


async def _attach(client: Client, prefetch: int) -> _Consumer:
    consumer = _Consumer()
    options = ConsumerOptions(prefetch, LEASE_MS, client.name)
    consumer.attachment = await client.broker.consumers.attach(NAME, SUBSCRIPTION, options, consumer).wait()
    return consumer


async def _publish(client: Client, partition: int, keys: list[bytes | None]) -> None:
    builder = BatchBuilder()
    for key in keys:
        headers = [("kind", client.random.choice((b"x", b"x", b"y")))]
        builder.append(client.next_value() + b" " + (key or b"-"), key, headers, 1_000)
    await client.broker.publisher.publish(NAME, partition, builder.build(), client.name).wait()


def _key_of(value: bytes) -> bytes:
    return value.split()[-1]
