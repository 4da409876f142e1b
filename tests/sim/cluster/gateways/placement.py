"""Message groups and deduplication ids in several partitions, while an operator tries to add more."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from cluster.model.topic_settings import DEDUP_WINDOW_MS_MAX
from node.broker.facade import Broker
from plait.wire.errors import InUse, PlaitError
from plait.wire.headers.delivery import Delivery
from tests.sim.cluster.gateways.partition_log import PartitionLog
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, Workload, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

NAMES = ["queue-0", "topic-1", "topic-2", "queue-3", "queue-4", "topic-5"]
PUBLISHES_PER_NAME = 25
PARTITIONS_MAX = 4


class Placement(Workload):
    """On each node, one client publishes to one name after another. The other resizes the name that is next.

    Nothing is consumed, so a message group must stay in one partition. A message's value is its id and group.
    """

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self._attempts = 0
        self._confirmed: set[tuple[str, str]] = set()
        self._delivered: Counter[tuple[str, str]] = Counter()
        self._homes: dict[tuple[str, str], str] = {}
        for name in NAMES:
            for number in range(PARTITIONS_MAX):
                log = PartitionLog(f"{name}/{number}", name.startswith("queue"), self.broken)
                log.on_record = partial(self._check_record, name, log)
                self.partition_logs[log.name] = log

    @property
    def acknowledged(self) -> int:
        return sum(len(log.values) for log in self.partition_logs.values())

    async def prepare(self, broker: Broker) -> None:
        for name in NAMES:
            settings = {"partitions": self.random.choice((1, 2)), "dedup_window_ms": DEDUP_WINDOW_MS_MAX}
            await broker.admin.create(name.partition("-")[0], name, settings).wait()

    def _check_record(self, name: str, log: PartitionLog, offset: int) -> None:
        dedup_id, _, group = log.values[offset].decode().partition(" ")
        if log.state.is_queue:
            is_delivered = offset in log.unsettled()
        else:
            is_delivered = log.state.compaction.next_kept(offset) == offset
        if is_delivered:
            self._delivered[name, dedup_id] += 1
        if self._delivered[name, dedup_id] > 1:
            self.broken(f"{log.name}: {dedup_id} is delivered a second time")
        if group and self._homes.setdefault((name, group), log.name) != log.name:
            self.broken(f"{log.name}: group {group} is also in {self._homes[name, group]}")

    async def run(self, client: Client) -> None:
        await until(lambda: all(map(client.knows, NAMES)))
        step = (self._publish, self._resize)[client.number]
        while not self.healed.is_set():
            with suppress(PlaitError):
                await step(client)
            await client.think()

    def _name(self, attempts_ahead: int = 0) -> str:
        return NAMES[(self._attempts + attempts_ahead) // PUBLISHES_PER_NAME % len(NAMES)]

    async def _publish(self, client: Client) -> None:
        self._attempts += 1
        name = self._name()
        dedup_id = f"id-{client.random.randrange(12)}"
        group = client.random.choice(("", "a", "b", "c")) if name.startswith("queue") else ""
        key = client.random.choice((None, b"k", b"l", b"m"))
        headers = Delivery(group=group, dedup=dedup_id).headers()
        await client.route([name], f"{dedup_id} {group}".encode(), headers, ACKNOWLEDGED, key).wait()
        self._confirmed.add((name, dedup_id))

    async def _resize(self, client: Client) -> None:
        name = self._name(attempts_ahead=2)
        partitions = client.random.randint(2, PARTITIONS_MAX)
        with suppress(InUse):
            await client.broker.admin.resize(name, partitions, 0).wait()

    async def finish(self, client: Client) -> None:
        for name, dedup_id in sorted(self._confirmed):
            if not self._delivered[name, dedup_id]:
                self.broken(f"{name}: {dedup_id} was confirmed, and is never delivered")
