"""Messages that follow each other so closely that a node has several batches in flight."""

from __future__ import annotations

from contextlib import suppress
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import trio

from node.broker.redis.streams import Append
from node.routing.fanout import is_queue_full
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise
from tests.sim.cluster.gateways.publishing import PIPELINE_MAX, Publishing, Sent, amqp_settings
from tests.sim.cluster.gateways.redis_groups import NO_HEADERS, STREAM
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, outcome

if TYPE_CHECKING:
    from tests.sim.cluster.zones.world import ZoneWorld

QUEUE = "work"
GAP_S = (0.001, 0.005)
"""Between the parts of a burst. A commit takes longer."""
PAUSE_S = (0.1, 0.5)


class _Pipelined(Publishing):
    clients_per_node = 2

    def __init__(self, world: ZoneWorld) -> None:
        super().__init__(world)
        self.cluster_settings = {"partition_in_flight_publishes": self.random.choice((1, 2, 64, 64))}
        self._world = world

    async def run(self, client: Client) -> None:
        pending: list[Promise[Any]] = []
        while not self.healed.is_set():
            pending = [promise for promise in pending if not promise.done]
            if len(pending) < PIPELINE_MAX and self._world.moves.is_active(client):
                for _ in range(client.random.choice((2, 3, 4))):
                    pending += [self._track(self.send(client)) for _ in range(client.random.choice((1, 1, 3)))]
                    await trio.sleep(client.random.uniform(*GAP_S))
                self.between_bursts(client, pending)
            await trio.sleep(client.random.uniform(*PAUSE_S))
        for promise in pending:
            await outcome(promise)


class PipelinedPublishes(_Pipelined):
    """Each node has a publisher with flow control and one without, and asks for the length of their queue."""

    def __init__(self, world: ZoneWorld) -> None:
        super().__init__(world)
        self._log = self.declare(QUEUE, {})

    def send(self, client: Client) -> Sent:
        if client.life.node.forwarder.in_flight > 1:
            self.reached("publishes pipelined")
        return _publish(client, has_room=True)

    async def run(self, client: Client) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super().run, client)
            while not (client.number or self.healed.is_set()):
                with suppress(PlaitError):
                    await self._count(client)
                await client.think()

    async def _count(self, client: Client) -> None:
        """Nothing consumes, so the queue holds every message that any replica has applied."""
        before = len(self._log.values)
        status = await client.broker.declared.status(QUEUE, client.name, False, True).wait()
        after = len(self._log.values)
        if status is None or not before <= status.ready <= after:
            self.broken(f"{QUEUE}: it had {before} to {after} messages, but {client.name} was told {status}")
        if client.follows(QUEUE):
            self.reached("queue counted through a follower")

    async def finish(self, client: Client) -> None:
        self.check_outcomes(QUEUE)


class BoundedPublishes(_Pipelined):
    """The same publishers fill a short queue, which is purged at times."""

    def __init__(self, world: ZoneWorld) -> None:
        super().__init__(world)
        self._limit = self.random.choice((4, 15))
        overflow = self.random.choice(("reject-publish", "reject-publish-dlx"))
        amqp = amqp_settings({"x-max-length": self._limit, "x-overflow": overflow})
        native = {"max_backlog_records": self._limit, "overflow": "refuse"}
        self._log = self.declare(QUEUE, self.random.choice((amqp, native)))
        self._check_order = self._log.on_record
        self._log.on_record = self._check_record

    def _check_record(self, offset: int) -> None:
        self._check_order(offset)
        if len(self._log.ready()) > self._limit:
            self.broken(f"{QUEUE}: it holds {len(self._log.ready())} messages, and its limit is {self._limit}")

    def send(self, client: Client) -> Sent:
        if client.life.node.forwarder.in_flight > 1 and len(self._log.ready()) == self._limit:
            self.reached("publishes pipelined to a full queue")
        return _publish(client, has_room=False)

    def between_bursts(self, client: Client, pending: list[Promise[Any]]) -> None:
        if client.random.random() < 0.4:
            client.broker.queues.purge(QUEUE)

    async def finish(self, client: Client) -> None:
        self.check_outcomes(QUEUE)
        for sent in self.sent:
            should_wait = not (sent.client.number or sent.client.life.dead)
            if should_wait and sent.error and not is_queue_full(sent.error):
                self.broken(f"{sent.values[0]!r} failed with {sent.error!r} instead of waiting")


class PipelinedAppends(_Pipelined):
    """Each node has two Redis clients that add to one stream."""

    def __init__(self, world: ZoneWorld) -> None:
        super().__init__(world)
        self._log = self.declare(STREAM, {}, is_queue=False)

    def send(self, client: Client) -> Sent:
        if any(len(stamps) > 1 for stamps in self._log.state.stream_marks.requests.values()):
            self.reached("appends pipelined")
        value = client.next_value()
        added = client.broker.streams.append(STREAM, Append(None, value, NO_HEADERS))
        return Sent(client, [value], added, must_be_stored=False)

    async def finish(self, client: Client) -> None:
        self.check_outcomes(STREAM)
        ids = {sent.values[0]: sent.promise.value for sent in self.sent}
        for earlier, later in pairwise(value for value in self._log.values if ids[value]):
            if ids[earlier] >= ids[later]:
                self.broken(f"{STREAM}: {later!r} is stored after {earlier!r}, but its ID is not higher")


def _publish(client: Client, *, has_room: bool) -> Sent:
    value = client.next_value()
    flow = None if client.number else ACKNOWLEDGED
    return Sent(client, [value], client.route([QUEUE], value, (), flow), has_room and flow is not None)
