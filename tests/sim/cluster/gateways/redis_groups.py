"""A Redis stream with a consumer group, whose consumers read, claim and acknowledge entries."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from node.broker.facade import Broker
from node.broker.redis.batch import Batch
from node.broker.redis.stream_calls import StreamCalls
from node.broker.redis.stream_groups import Claim, Delivery, GroupRead, StreamGroupHandle
from node.broker.redis.streams import Append
from plait.wire.errors import PlaitError
from replication.runtime.promise import start_now
from tests.sim.cluster.gateways.workload import Client, Workload, surely, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

STREAM = "stream"
NO_HEADERS = b"\0"
IDLE_MS = 300


class RedisGroups(Workload):
    """Each node has a client that adds entries, and a consumer."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self.log = self.declare(STREAM, {}, is_queue=False)
        self.log.on_record = lambda offset: None  # an append with an unknown outcome may be stored late
        self._added: dict[int, bytes] = {}  # by ID
        self._received: dict[int, Delivery] = {}
        self._read: set[int] = set()
        self._acked: set[int] = set()
        self._ack_count = 0

    async def prepare(self, broker: Broker) -> None:
        await _group(broker).create(0, None)
        self.is_prepared = True

    async def run(self, client: Client) -> None:
        await until(lambda: self.is_prepared)
        while not self.healed.is_set():
            with suppress(PlaitError):
                await (self._consume(client, client.random.random() < 0.7) if client.number else self._add(client))
            await client.think()

    async def _add(self, client: Client) -> None:
        value, before = client.next_value(), max(self._added, default=0)
        entry_id = await client.broker.streams.append(STREAM, Append(None, value, NO_HEADERS)).wait()
        if entry_id <= before or self._added.setdefault(entry_id, value) != value:
            self.broken(f"{value!r} got the ID {entry_id:#x}, which is taken or not after {before:#x}")

    async def _consume(self, client: Client, acks: bool) -> None:
        group, name, acked = _group(client.broker), client.name.encode(), set(self._acked)
        if client.random.random() < 0.6:
            if client.random.random() < 0.5:
                deliveries = await self._read_in_a_pipeline(client)
            else:
                deliveries, _ = await group.read(GroupRead(name, client.random.randint(1, 8)))
            if twice := self._read & {each.id for each in deliveries}:
                self.broken(f"the entries {sorted(twice)} are read as new for a second time")
            self._read.update(each.id for each in deliveries)
        elif deliveries := (await group.auto_claim(0, 8, Claim(name, IDLE_MS)))[0]:
            self.reached("stream entry claimed")
        for each in deliveries:
            if each.id in acked or each.entry.value != self.log.values[each.entry.offset]:
                self.broken(f"entry {each.id:#x} is delivered after its ack, or with another value")
            self._received[each.id] = each
        if deliveries and acks:
            count = await group.ack([each.id for each in deliveries])
            self._ack_count += count
            self._acked.update(each.id for each in deliveries)

    async def _read_in_a_pipeline(self, client: Client) -> list[Delivery]:
        """Send reads as one run, sometimes after an XADD. Their entries must be in order, also after a retry."""
        streams = client.broker.streams
        calls = StreamCalls(streams)
        batch = calls.batch = Batch(streams, client.broker.strings, client.broker.strings.run, is_transaction=True)
        group = client.broker.stream_groups.open(lambda _: STREAM, b"group", calls=calls)
        value = client.next_value()
        adds = client.random.random() < 0.3 and not self.healed.is_set()
        added = batch.add_append(STREAM, Append(None, value, NO_HEADERS)) if adds else None
        reads = [group.read(GroupRead(client.name.encode(), limit=2)) for _ in range(client.random.randint(2, 5))]
        results = [start_now(client.broker.tasks, "read", read, cancellable=False) for read in reads]
        calls.batch = None
        try:
            await batch.send_transaction()
        finally:
            batch.discard()
        if added is not None:
            self.reached("stream run added and read")
            self._added[added.result()] = value
        deliveries = [each for result in results for each in (await result.wait())[0]]
        ids = [each.id for each in deliveries]
        if ids != sorted(set(ids)):
            self.broken(f"a pipeline's reads returned the entries {ids}, which are not in order")
        return deliveries

    async def finish(self, client: Client) -> None:
        values, group = self.log.values, _group(client.broker)
        while len(self._received) < len(values) or (await surely(client, group.summary)).total:
            await surely(client, lambda: self._consume(client, acks=True))
            await client.think()
        if [self._received[entry_id].entry.value for entry_id in sorted(self._received)] != values:
            self.broken("the IDs do not rise with the offsets")
        if len(set(values)) < len(values) or self._ack_count > len(values):
            self.broken(f"of {len(values)} entries, {len(set(values))} differ and {self._ack_count} are acked")
        for entry_id, value in self._added.items():
            if entry_id not in self._received or self._received[entry_id].entry.value != value:
                self.broken(f"{value!r} is not in the stream under its ID")


def _group(broker: Broker) -> StreamGroupHandle:
    return broker.stream_groups.open(lambda _: STREAM, b"group")
