"""Dead letters while their target keeps changing, messages with a TTL of 0, and a queue that deletes itself."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from node.broker.consume.receive_types import ReceiveOptions
from node.state.commands import dead_letters, lease_expiry, leases
from plait.wire.batch.builder import Headers
from plait.wire.errors import PlaitError
from plait.wire.headers.delivery import EXPIRES_AT, TTL
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, Workload, surely, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

TARGETS = {"small": {"max_backlog_records": 3, "overflow": "refuse"}, "large": {}}
ZERO_TTL = b"0"
EXPIRING = {"dead_letter": "large", "expired": "dead-letter", "expires_ms": 300}


class DeadLetterTargets(Workload):
    """On each node, one client publishes and gets, one changes the target, and one uses the other queues."""

    clients_per_node = 3

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        for name, settings in TARGETS.items():
            self.declare(name, settings).on_record = self._ignore_order
        self.log = self.declare("work", {"dead_letter": "small", "expired": "dead-letter"})
        self.log.on_commands = self._on_commands
        self._acked: list[bytes] = []
        self._confirmed: set[bytes] = set()
        self._zero_ttl: set[bytes] = set()
        self._in_expiring: set[bytes] = set()

    def _ignore_order(self, offset: int) -> None:
        """Dead letters arrive in the order in which they died."""

    async def run(self, client: Client) -> None:
        step = (self._publish_and_get, self._change_target, self._use_other_queues)[client.number]
        while not self.healed.is_set():
            with suppress(PlaitError):
                await step(client)
            await client.think()

    async def _publish(self, client: Client, queue: str, headers: Headers) -> set[bytes]:
        """Return the message if it is confirmed."""
        value = client.next_value()
        return {value} if await client.route([queue], value, headers, ACKNOWLEDGED).wait() else set()

    async def _publish_and_get(self, client: Client) -> None:
        ttl = client.random.choice((ZERO_TTL, ZERO_TTL, b"20", b"200", None))
        confirmed = await self._publish(client, "work", [(TTL, ttl)] if ttl else [])
        self._confirmed |= confirmed
        if ttl == ZERO_TTL:
            self._zero_ttl |= confirmed
        if client.random.random() < 0.7:
            await self._get(client, "work", client.random.choice(("ack", "reject", "reject")))

    async def _get(self, client: Client, queue: str, action: str) -> None:
        """Receive as basic.get does."""
        missed = set(self._zero_ttl if queue == "work" else ())
        options = ReceiveOptions(f"{client.random.getrandbits(64):x}", 0, 1, 0, 0, client.name, hold=True)
        received = await client.broker.receiver.receive(queue, "", options).wait()
        for leased in received.runs.get(0, ()):
            offset = leased.run.first_offset
            if (value := self.logs[queue].values[offset]) in missed:
                self.broken(f"work: {value!r} has a TTL of 0, and reached a get that began after its confirm")
            await received.settle_until_applied(0, action, [(leased.lease_id, offset, offset)]).wait()

    async def _change_target(self, client: Client) -> None:
        await client.broker.admin.change("work", {"dead_letter": client.random.choice(list(TARGETS))}).wait()

    async def _use_other_queues(self, client: Client) -> None:
        if client.random.random() < 0.4:
            await self._get(client, "small", "ack")
        elif client.knows("expiring"):  # its messages have expired, so the deletion may discard none
            self._in_expiring |= await self._publish(client, "expiring", [(EXPIRES_AT, b"1")])
        else:
            await client.broker.admin.create("queue", "expiring", EXPIRING).wait()

    def _on_commands(self, commands: list[list[Any]], results: list[Any]) -> None:
        for command, result in zip(commands, results, strict=True):
            if command[0] == leases.ack.number:
                offsets = {each for _, first, last in command[2] for each in range(first, last + 1)}
                offsets -= {each for first, last in result.lost for each in range(first, last + 1)}
                self._acked += [self.log.values[offset] for offset in sorted(offsets)]
            elif command[0] == lease_expiry.expire_early.number:
                self.reached("get checked for a TTL of 0")
            elif command[0] == dead_letters.set_target.number and self.log.state.outbox.former:
                self.reached("dead-letter target replaced during a move")

    async def finish(self, client: Client) -> None:
        log = self.log
        await surely(client, lambda: client.broker.admin.change("work", {"dead_letter": "large"}).wait())
        while log.unsettled():
            await surely(client, lambda: self._get(client, "work", "ack"))
            await client.think()
        await until(lambda: not log.queue.backlog_records(log.state.next_offset))
        # A new leader keeps an unused queue for longer than a run lasts.
        await until(lambda: self._in_expiring <= set(self.logs["large"].values) or not client.knows("expiring"))
        ends = Counter([*self._acked, *(value for name in TARGETS for value in self.logs[name].values)])
        if twice := tuple(sorted(value for value, count in ends.items() if count > 1)):
            self.broken(f"work: {twice} were acked or dead-lettered more than once")
        if lost := tuple(sorted(self._confirmed.difference(log.values))):
            self.broken(f"work: {lost} were confirmed and are not stored")
        if len(missing := tuple(sorted(set(log.values).difference(ends)))) != log.discarded():
            self.broken(f"work: {missing} were neither acked nor dead-lettered, and {log.discarded()} are counted")
        if lost := tuple(sorted(self._in_expiring.difference(ends))):
            self.broken(f"expiring: {lost} had expired, and were deleted with the queue")
