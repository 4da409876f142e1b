"""A fair queue or subscription with one busy tenant, and with priorities, delays, retries and dead letters."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import trio

from node.broker.consume.receive_types import ReceiveOptions
from node.broker.facade import Broker
from node.delivery.fairness import backlogs, tenant_index
from node.delivery.record_state import DELAYED, READY
from node.delivery.subscription import SharedSubscription
from node.partition.consuming import tenant_scan
from node.state.commands import leases
from plait.wire.errors import PlaitError
from plait.wire.headers.delivery import Delivery
from plait.wire.queue_arguments import parse_declaration
from plait.wire.tenants import BY_SQS_GROUP, SQS_GROUP
from replication.runtime.promise import Promise
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, Workload, surely, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

TENANTS = "abc"
BUSY_RECORDS = 15
ACTIONS = ("ack", "ack", "ack", "return", "nack", "release", "postpone", "reject", "")
POSTPONE_MS = 200
BACKLOG_MAX = 40
LEASE_MS = 1_000
THINK_FACTOR = 3
"""The clients are slow, so that a backlog lasts through the faults."""
QUORUM = {
    "x-queue-type": "quorum",
    "x-strict-priorities": True,
    "x-delayed-retry-type": "all",
    "x-delayed-retry-min": 50,
    "x-delayed-retry-max": 200,
}


class FairQueues(Workload):
    """Each node has a publisher and a consumer. After the faults, one consumer checks the turns exactly."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self._world = world
        self._kind = self.random.choice(("native", "sqs", "quorum", "topic"))
        self._subscription = "workers" if self._kind == "topic" else ""
        self._rules: dict[str, Any] = {"max_deliveries": 4, "dead_letter": "dead"}
        if self._kind != "sqs":  # which becomes fair with its first message
            self._rules["fair_by"] = BY_SQS_GROUP
        self._dead = self.declare("dead", {})
        self._dead.on_record = lambda offset: self.reached("tenant's message dead-lettered")
        self.log = self.declare("work", self._settings(), is_queue=self._kind != "topic")
        self.log.on_commands = self._on_commands
        self._confirmed: set[bytes] = set()
        self._acks_sent: set[int] = set()
        trio.lowlevel.spawn_system_task(self._scale_down)

    def _settings(self) -> dict[str, Any]:
        if self._kind == "quorum":
            return parse_declaration("work", "/", QUORUM, durable=True, auto_delete=False).settings() | self._rules
        if self._kind == "topic":
            return {"retention_ms": None}  # clocks jump by more than the default
        return self._rules

    async def _scale_down(self) -> None:
        """Make a scan take many steps, and forget settled records early."""
        with (
            patch.multiple(tenant_scan, STEP_RECORDS=4, BACKGROUND_STEP_RECORDS=2, READ_BYTES=500, RETRY_MS=100),
            patch.multiple(backlogs, STEP_RUNS=4, SPARE_RECORDS=20),
            patch.multiple(tenant_index, SPARE_RUNS=0),
        ):
            await trio.sleep_forever()

    @property
    def _shared(self) -> SharedSubscription:
        return self.log.state.shared[self._subscription]

    async def prepare(self, broker: Broker) -> None:
        if self._subscription:
            await broker.subscriptions.subscribe("work", self._subscription, self._rules).wait()
        await self._publish(Client(self._world.lives()[0], self.clients_per_node + 1), "a" * BUSY_RECORDS)
        self.is_prepared = True

    async def run(self, client: Client) -> None:
        await until(lambda: self.is_prepared)
        random = client.random
        while not self.healed.is_set():
            with suppress(PlaitError):
                if client.number:
                    action = random.choice(ACTIONS)
                    await self._receive(client, random.randint(1, 3), action)
                elif self._backlog() < BACKLOG_MAX:
                    delivery = random.choice(
                        (Delivery(), Delivery(), Delivery(priority=7), Delivery(delay_ms=300))
                    )
                    await self._publish(client, random.choice(("aaaaaa", "aba", "bb", "c")), delivery)
            for _ in range(THINK_FACTOR):
                await client.think()

    async def _publish(self, client: Client, tenants: str, delivery: Delivery | None = None) -> None:
        options = delivery.headers() if delivery else []
        sent: dict[bytes, Promise[int]] = {}
        for tenant in tenants:
            value = client.next_value(f"{tenant} {delivery.priority if delivery else 0}")
            sent[value] = client.route(["work"], value, [(SQS_GROUP, tenant.encode()), *options], ACKNOWLEDGED)
        for value, promise in sent.items():
            with suppress(PlaitError):
                if await promise.wait():
                    self._confirmed.add(value)

    async def _receive(self, client: Client, records: int, action: str) -> list[int]:
        """Without an action, the lease runs out."""
        options = ReceiveOptions(f"{client.random.getrandbits(64):x}", 0, records, LEASE_MS, 0, client.name)
        received = await client.broker.receiver.receive("work", self._subscription, options).wait()
        items = [(each.lease_id, each.run.first_offset, each.run.last_offset) for each in received.runs.get(0, ())]
        offsets = [offset for _, first, last in items for offset in range(first, last + 1)]
        if action == "ack":
            self._acks_sent.update(offsets)
        if items and action == "postpone":
            source = client.broker.cluster_id, received.topic_id
            target = "work", self._subscription, source, 0
            await client.broker.receiver.settle(*target, "release", POSTPONE_MS, items).wait()
        elif items and action:
            await received.settle_until_applied(0, action, items).wait()
        return offsets

    def _backlog(self) -> int:
        return self._shared.backlog_records(self.log.state.next_offset)

    def _ready(self) -> list[int]:
        window = self._shared.window
        returned = [offset for first, last in window.ready_within() for offset in range(first, last + 1)]
        return [*returned, *range(window.end, self.log.state.next_offset)]

    def _tenant(self, offset: int) -> bytes:
        return self.log.values[offset].split()[2]

    def _priority(self, offset: int) -> int:
        return 0 if self._kind == "topic" else int(self.log.values[offset].split()[3])

    def _on_commands(self, commands: list[list[Any]], results: list[Any]) -> None:
        for (number, *arguments), result in zip(commands, results, strict=True):
            if (
                number == leases.lease.number
                and result[1]
                and result[1][-1][0] > min(self._ready(), default=2**62)
            ):
                self.reached("backlog overtaken")
            if self._kind == "quorum" and number == leases.nack.number and not result.lost:
                kinds = {state.kind for item in arguments[1] for *_, state in self._shared.window.runs(*item[1:])}
                if READY in kinds:
                    self.broken(f"work: {arguments[1]} are ready again without a delay")
                if DELAYED in kinds:
                    self.reached("retry delayed")

    async def finish(self, client: Client) -> None:
        await self._publish(client, "a" * BUSY_RECORDS + "bc")
        waited: Counter[bytes] = Counter()
        term = 0
        while self._backlog():
            await until(lambda: len(self._ready()) == self._backlog())
            ready = self._ready()
            for offset in await surely(client, partial(self._receive, client, 1, "ack")):
                if self.log.term != term:  # a new leader begins a new round
                    term = self.log.term
                    waited.clear()
                elif offset in ready:
                    self._check_turn(offset, ready, waited)
        acked = {self.log.values[offset] for offset in self._acks_sent}
        if lost := self._confirmed - acked - set(self._dead.values):
            self.broken(f"work: {sorted(lost)} were confirmed, and are neither acked nor dead letters")

    def _check_turn(self, offset: int, ready: list[int], waited: Counter[bytes]) -> None:
        highest = max(map(self._priority, ready))
        heads = {self._tenant(each): each for each in reversed(ready) if self._priority(each) == highest}
        if offset not in heads.values():
            self.broken(f"work: offset {offset} is delivered, but the tenants' next messages are {heads}")
        waited.update(heads.keys())
        del waited[self._tenant(offset)]
        if max(waited.values(), default=0) >= 2 * len(TENANTS):
            self.broken(f"work: a tenant has missed two rounds: {waited}")
