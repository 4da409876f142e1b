"""A share group whose configs change while nodes fail. Every record must be accepted or counted as discarded.

A record's last attempt is a fetch of its own.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from node.broker.consume.receive_types import ReceiveOptions
from node.broker.facade import Broker
from node.broker.kafka.share_groups import BATCHES_REQUEST, SHARE_REQUEST, ShareMember
from node.delivery.record_state import LEASED
from plait.wire.errors import PlaitError
from tests.partition_commands import Command
from tests.sim.cluster.gateways.consuming import leased
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, Workload, outcome

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

GROUP, TOPIC = "workers", "jobs"
DELIVERIES_MAX, LEASED_MAX = 3, 6
LOCKS = "share.partition.max.record.locks"
CONFIGS = {
    "share.auto.offset.reset": "earliest",
    "share.delivery.count.limit": str(DELIVERIES_MAX),
    LOCKS: str(LEASED_MAX),
}


class ShareGroups(Workload):
    """Each node has a publisher and a share consumer."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self.log = self.declare(TOPIC, {}, is_queue=False)
        self.log.on_commands = self._on_commands
        self.accepted: set[int] = set()
        self.acked = 0

    async def prepare(self, broker: Broker) -> None:
        await broker.share_groups.configure(GROUP, CONFIGS).wait()
        topic = broker.access.catalogue.topic(TOPIC)
        assert topic is not None, "the world has created it"
        await broker.share_groups.subscribe(GROUP, topic)

    async def run(self, client: Client) -> None:
        random = client.random
        while not self.healed.is_set():
            if client.number:
                with suppress(PlaitError):
                    await self._consume(client)
            elif random.random() < 0.1:
                isolation = random.choice(("read_committed", "read_uncommitted", None))
                values = {LOCKS: str(random.randint(1, LEASED_MAX)), "share.isolation.level": isolation}
                await outcome(client.broker.share_groups.configure(GROUP, values))
            else:
                await outcome(client.route([TOPIC], client.next_value(), (), ACKNOWLEDGED))
            await client.think()

    async def _consume(self, client: Client) -> None:
        random, broker = client.random, client.broker
        await broker.share_groups.heartbeat(GROUP, ShareMember(client.name, 1, "", "", None, [TOPIC])).wait()
        request_id = f"{random.choice((BATCHES_REQUEST, SHARE_REQUEST))}{random.getrandbits(64):x}"
        options = ReceiveOptions(request_id, 0, random.randint(1, 9), random.choice((30, 2_000)), 200, client.name)
        options.partition, accepted = 0, set(self.accepted)
        received = await broker.receiver.receive(TOPIC, GROUP, options).wait()
        source = broker.cluster_id, received.topic_id
        runs = received.runs.get(0, [])
        fails = not self.healed.is_set() and random.random() < 0.3  # the whole batch, as for one bad record
        for lease_id, _, run, _ in runs:
            for offset in range(run.first_offset, run.last_offset + 1):
                if offset in accepted:
                    self.broken(f"{TOPIC}: {offset} is delivered after it was accepted")
                action = "ack" if self.healed.is_set() else random.choice(("ack", "return", "reject", "extend"))
                action = "return" if fails else action
                span_ms, items = 100 if action == "extend" else 0, [(lease_id, offset, offset)]
                settled = await broker.receiver.settle(TOPIC, GROUP, source, 0, action, span_ms, items).wait()
                if action == "ack" and not settled.lost:
                    self.accepted.add(offset)

    def _on_commands(self, commands: list[list[Any]], results: list[Any]) -> None:
        for command, result in zip(commands, results, strict=True):
            if command[0] in (Command.ACK, Command.ACK_SOFT):
                self.acked += result.records
            elif command[0] == Command.MAKE_DURABLE:
                self._check_last_attempts()
            elif command[0] == Command.LEASE:
                window = self.log.state.shared[GROUP].window
                if again := leased(result) & self.accepted:
                    self.broken(f"{TOPIC}: {sorted(again)} are leased after they were accepted")
                if window.leased_count > LEASED_MAX:
                    self.broken(f"{TOPIC}: {window.leased_count} records are leased")
                self._check_last_attempts()
                if any(state.deliveries - state.excused > DELIVERIES_MAX for _, _, state in window.states):
                    self.broken(f"{TOPIC}: a record is delivered too often: {list(window.states)}")

    def _check_last_attempts(self) -> None:
        shared = self.log.state.shared[GROUP]
        for first, _, state in shared.window.states:
            is_last = state.kind == LEASED and state.deliveries - state.excused == DELIVERIES_MAX
            if is_last and shared.leased_by(state.consumer) > 1:
                self.broken(f"{TOPIC}: {first} shares its last attempt: {list(shared.window.states)}")

    async def finish(self, client: Client) -> None:
        state = self.log.state
        while state.shared[GROUP].backlog_records(state.next_offset):
            with suppress(PlaitError):
                await self._consume(client)
            await client.think()
        discarded = sum(state.discards.snapshot().get(GROUP, {}).values())
        if self.acked + discarded != len(self.log.values):
            self.broken(f"{TOPIC}: of {len(self.log.values)} records, {self.acked} are acked, {discarded} counted")
