"""Queues with RabbitMQ's and SQS's rules. Every message must be acked, dead-lettered or counted as discarded."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import trio
from msgspec.structs import replace

from cluster.model.time_shift import TimeShift
from cluster.model.topic_settings import DEDUP_WINDOW_MS_DEFAULT
from node.broker.consume.attachment import Attachment
from node.broker.consume.consumers import ConsumerOptions
from node.broker.consume.receive_types import ReceiveOptions
from node.delivery.lease_owners import COUNTED_REQUEST
from node.dispatch.consumer import NOTHING_DELIVERED, LeasedRun
from plait.wire.batch.builder import Headers
from plait.wire.batch.records import iterate_run
from plait.wire.errors import PlaitError
from plait.wire.headers.delivery import DEDUP, GROUP, PRIORITY, PRIORITY_MAX
from plait.wire.queue_arguments import AMQP_PRIORITY, parse_declaration
from tests.partition_commands import Command
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, Workload, outcome, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

Item = tuple[int, int, int]
"""(lease id, offset, offset) of one message."""
PADDING_BYTES_MAX = 60


class _Consuming(Workload):
    """Each node has a publisher and a consumer."""

    def __init__(self, world: GatewayWorld, settings: dict[str, Any]) -> None:
        super().__init__(world)
        self.dead = self.declare("dead", {})
        self.dead.on_record = lambda offset: None
        self.log = self.declare("work", settings)
        self.log.on_commands = self._on_commands
        self.acked = 0
        self.acks_sent: set[int] = set()
        self.acks_confirmed: set[int] = set()
        self.confirmed: set[bytes] = set()
        self.duplicates: set[int] = set()

    def message(self, client: Client) -> tuple[bytes, Headers]:
        raise NotImplementedError

    async def consume(self, client: Client) -> None:
        raise NotImplementedError

    def check_command(self, command: list[Any], result: Any, is_last: bool) -> None:
        raise NotImplementedError

    async def run(self, client: Client) -> None:
        while not self.healed.is_set():
            if client.number:
                with suppress(PlaitError):
                    await self.consume(client)
            else:
                messages = [self.message(client) for _ in range(client.random.choice((1, 1, 2, 6)))]
                for value, promise in [
                    (each[0], client.route(["work"], *each, ACKNOWLEDGED)) for each in messages
                ]:
                    await outcome(promise)
                    if promise.value:
                        self.confirmed.add(value)
            await client.think()

    def items(self, runs: list[LeasedRun]) -> list[Item]:
        """Check a delivery's bodies, and return its messages."""
        items = []
        for leased in runs:
            for record in iterate_run(leased.run):
                if bytes(record.value or b"") != self.log.values[record.offset]:
                    self.broken(f"work: offset {record.offset} is delivered with another body")
                items.append((leased.lease_id, record.offset, record.offset))
        return items

    def _on_commands(self, commands: list[list[Any]], results: list[Any]) -> None:
        for command, result in zip(commands, results, strict=True):
            if command[0] in (Command.ACK, Command.ACK_DELIVERED):
                self.acked += result.records
            elif command[0] == Command.LEASE and (
                gone := leased(result) & (self.acks_confirmed | self.duplicates)
            ):
                self.broken(f"work: {sorted(gone)} are leased, but were acked or are duplicates")
            self.check_command(command, result, command is commands[-1])

    async def check_accounts(self) -> None:
        log = self.log
        await until(lambda: not log.queue.backlog_records(log.state.next_offset))
        dead, stored = self.dead.values, len(log.values) - len(self.duplicates)
        if lost := self.confirmed.difference(log.values):
            self.broken(f"work: {sorted(lost)} were confirmed and are not stored")
        if len(set(dead)) != len(dead):
            self.broken("dead: a message was dead-lettered twice")
        if self.acked > len(self.acks_sent) or self.acked + len(dead) + log.discarded() != stored:
            counts = f"{self.acked} are acked, {len(dead)} dead-lettered and {log.discarded()} counted"
            self.broken(f"work: of {stored} messages, {counts}; clients acked {len(self.acks_sent)}")


class LengthLimits(_Consuming):
    """An AMQP queue with length limits and 256 priorities. Its consumers hold messages after a cancel."""

    def __init__(self, world: GatewayWorld) -> None:
        choice = world.random.choice
        limits = {"x-max-length": 8}, {"x-max-length-bytes": 400}, {"x-max-length": 8, "x-max-length-bytes": 400}
        self.arguments: dict[str, Any] = {
            **choice(limits),
            **choice(({"x-max-priority": 255}, {"x-max-priority": 255}, {"x-queue-type": "quorum"}, {})),
            "x-overflow": choice(("drop-head", "drop-head", "reject-publish")),
            "x-single-active-consumer": choice((True, False)),
        }
        settings = parse_declaration("work", "/", self.arguments, durable=True, auto_delete=False).settings()
        if choice((True, False)):
            settings["dead_letter"] = "dead"
            settings["overflow"] = settings["overflow"].replace("drop-oldest", "dead-letter")
        super().__init__(world, settings)
        self._cancelled: list[_Consumer] = []
        self._drained = trio.Event()

    def message(self, client: Client) -> tuple[bytes, Headers]:
        priority = client.random.choice((0, 3, 10, 11, 200, 255))
        value = client.next_value(f"{priority} {'x' * client.random.randrange(PADDING_BYTES_MAX)}")
        return value, [(PRIORITY, b"%d" % min(priority, PRIORITY_MAX)), (AMQP_PRIORITY, b"%d" % priority)]

    async def consume(self, client: Client) -> None:
        consumer = await _Consumer(self, client).attach(client.random.randint(1, 4))
        for _ in range(client.random.randrange(12)):
            await client.think()
            if consumer.waiting and not self.healed.is_set():
                await consumer.settle(consumer.take(), client.random.choice(("ack", "ack", "return", "reject")))
        held = [consumer.take() for _ in range(min(2, len(consumer.waiting)))]
        await outcome(consumer.attachment.detach(cancelled=True, seen={0: consumer.seen}, keep=True))
        client.broker.tasks.spawn("cancelled consumer", self._close_later, consumer, held)

    async def _close_later(self, consumer: _Consumer, held: list[Item]) -> None:
        with trio.move_on_after(consumer.client.random.choice((0.3, 1, 1_000))):
            await self._drained.wait()
        if held:
            self.reached("cancelled consumer settled")
            await consumer.settle(held[0], "ack")
        await outcome(consumer.attachment.detach(cancelled=True, seen={0: consumer.seen}))

    def _excess(self, more_records: int = 0, more_bytes: int = 0) -> bool:
        """Return whether the ready messages, with some more, exceed a limit."""
        sizes = [len(self.log.values[offset]) for offset in self.log.ready()]
        records_max, bytes_max = (
            self.arguments.get(name, 1 << 30) for name in ("x-max-length", "x-max-length-bytes")
        )
        return bool(len(sizes) + more_records > records_max or sum(sizes) + more_bytes > bytes_max)

    def check_command(self, command: list[Any], result: Any, is_last: bool) -> None:
        if command[0] == Command.EVICT and is_last:
            self.reached("ready messages evicted")
            largest = max(len(value) for first, last in command[2] for value in self.log.values[first : last + 1])
            if not self._excess(1, largest):
                self.broken(f"work: evicting {command[2]} left room, with {self.log.ready()} ready")

    async def finish(self, client: Client) -> None:
        if self.arguments["x-overflow"] == "drop-head":
            await until(lambda: not self._excess())
        consumer = await _Consumer(self, client).attach(1)
        ready = self.log.ready()
        while self.log.ready():  # cancelled consumers still hold messages, and must not block this one
            await until(lambda: consumer.waiting or not self.log.ready())
            await consumer.ack_all()
        priorities = [int(self.log.values[offset].split()[2]) for offset in consumer.taken if offset in ready]
        if "x-max-priority" in self.arguments and priorities != sorted(priorities, reverse=True):
            self.broken(f"work: messages are delivered with the priorities {priorities}")
        self._drained.set()
        while self.log.unsettled():
            await until(lambda: consumer.waiting or not self.log.unsettled())
            await consumer.ack_all()
        await outcome(consumer.attachment.detach())
        await self.check_accounts()


class _Consumer:
    attachment: Attachment

    def __init__(self, workload: LengthLimits, client: Client) -> None:
        self.client = client
        self.waiting: deque[Item] = deque()
        self.seen = NOTHING_DELIVERED
        self.taken: list[int] = []
        self._workload = workload

    async def attach(self, prefetch: int) -> _Consumer:
        options = ConsumerOptions(prefetch, 0, self.client.name, hold=True)
        attaching = self.client.broker.consumers.attach("work", "", options, self)
        self.attachment = await attaching.wait()
        return self

    def on_closed(self, error: Exception) -> None:
        """The workload notices through its next request."""

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        self.waiting += self._workload.items(runs)

    def take(self) -> Item:
        item = self.waiting.popleft()
        self.seen = item[:2]
        self.taken.append(item[1])
        return item

    async def settle(self, item: Item, action: str) -> None:
        if action == "ack":
            self._workload.acks_sent.add(item[1])
        await self.attachment.settle_until_applied(0, action, [item]).wait()

    async def ack_all(self) -> None:
        while self.waiting:
            await self.settle(self.take(), "ack")


class Visibility(_Consuming):
    """An SQS queue, standard or FIFO, whose clients use their receipt handles before and after the timeout."""

    RECEIVES_MAX = 3

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world, {"max_deliveries": self.RECEIVES_MAX, "dead_letter": "dead"})
        self.is_fifo = self.random.random() < 0.7
        self._remembered_until_ms: dict[bytes, int] = {}
        self._shift = TimeShift(0, 0)  # the last one
        self._hidden_until_ms: dict[int, int] = {}
        self._check_order, self.log.on_record = self.log.on_record, self._on_record

    def message(self, client: Client) -> tuple[bytes, Headers]:
        group, dedup_id = client.random.choice("abc"), str(client.random.randrange(100))
        headers = [(GROUP, group.encode()), (DEDUP, dedup_id.encode())]
        return client.next_value(f"{group} {dedup_id}"), headers if self.is_fifo else []

    def _on_record(self, offset: int) -> None:
        self._check_order(offset)
        dedup_id, now_ms = self.log.values[offset].split()[3], self.log.state.log_time_ms
        if self.is_fifo and now_ms < self._remembered_until_ms.get(dedup_id, 0):
            self.duplicates.add(offset)
        else:
            self._remembered_until_ms[dedup_id] = now_ms + DEDUP_WINDOW_MS_DEFAULT

    async def consume(self, client: Client) -> None:
        random, broker = client.random, client.broker
        if random.random() < 0.05:
            await broker.queues.forget_dedup_ids("work")
        lease_ms = random.choice((30, 300))
        request_id = f"{COUNTED_REQUEST}{random.getrandbits(64):x}"
        limits = random.randint(1, 5), lease_ms, 200
        options = ReceiveOptions(request_id, 0, *limits, client.name, False, self.is_fifo, not self.is_fifo)
        if options.mergeable and random.random() < 0.5:  # shares the lease with a caller that leaves
            broker.receiver.receive("work", "", replace(options, request_id=f"{request_id}.left")).abandon()
        received = await broker.receiver.receive("work", "", options).wait()
        settle = partial(broker.receiver.settle, "work", "", (broker.cluster_id, received.topic_id), 0)
        for item in self.items(received.runs.get(0, [])):
            for hidden_ms in () if self.healed.is_set() else random.choice(((), (0,), (400,), (100, 0))):
                await client.think()
                await settle("hide", hidden_ms, [item]).wait()
            if self.healed.is_set() or random.random() < 0.5:
                self.acks_sent.add(item[1])
                await settle("delete", 0, [item]).wait()
                self.acks_confirmed.add(item[1])

    def check_command(self, command: list[Any], result: Any, is_last: bool) -> None:
        now_ms = self.log.state.log_time_ms
        if command[0] == Command.FORGET_DEDUP_IDS:
            self.reached("deduplication ids forgotten")
            self._remembered_until_ms.clear()
        elif command[0] in (Command.REWIND_TIME, Command.UNDO_REWIND):
            rewound = self.log.state.rewound
            self._shift = rewound or TimeShift(self._shift.since_ms, -self._shift.by_ms)
            for times in self._hidden_until_ms, self._remembered_until_ms:
                times.update({key: self._shift.of(time_ms) for key, time_ms in times.items()})
        elif command[0] == Command.SET_VISIBILITY and result.records:
            self.reached("visibility changed")
            self._hidden_until_ms[command[2][0][1]] = now_ms + command[3]
        elif command[0] == Command.RELEASE or command[0] == Command.CONSUMER_GONE_STEP:
            self._hidden_until_ms.clear()
        elif command[0] == Command.LEASE:
            offsets, values = leased(result), self.log.values
            for offset in sorted(offsets):
                if now_ms < self._hidden_until_ms.get(offset, 0):
                    self.broken(f"work: offset {offset} is leased while it is hidden")
                for earlier in self.log.unsettled() if self.is_fifo else ():
                    same_group = values[earlier].split()[2] == values[offset].split()[2]
                    if earlier < offset and same_group and earlier not in offsets:
                        self.broken(f"work: offset {offset} is leased before {earlier} of its message group")
            if any(deliveries > self.RECEIVES_MAX for _, _, deliveries in result[1]):
                self.broken(f"work: {result[1]} exceed the maximum receive count")

    async def finish(self, client: Client) -> None:
        while self.log.unsettled():
            with suppress(PlaitError):
                await self.consume(client)
        await self.check_accounts()


def leased(result: Any) -> set[int]:
    """Return the offsets in the result of a LEASE command."""
    return {offset for first, last, _ in result[1] for offset in range(first, last + 1)}
