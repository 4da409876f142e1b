"""Liveness phase of a broker simulation.

After the faults are healed, every message must arrive, and the replicas must converge, quiesce and release their
resources. A missed deadline is reported with the cluster's state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

import trio

from plait.client.client import Client
from plait.wire.errors import PlaitError
from replication.machine.interface import Role, gather_steps, run_steps
from replication.raft.core import RaftCore
from tests.history.compaction_clients import see_prices
from tests.history.dispatch_clients import see_served, see_sought
from tests.history.programs import DEAD_LETTERS, the_topic
from tests.history.subscription_clients import AUDIT, see_subscription
from tests.history.transaction_clients import see_deals
from tests.sim.cluster.brokers.comparison import compare, objections
from tests.sim.cluster.brokers.machines import ClientMachine
from tests.sim.cluster.plan import SLOW_HOST_KINDS

if TYPE_CHECKING:
    from tests.sim.cluster.brokers.process import BrokerProcess
    from tests.sim.cluster.brokers.world import BrokerWorld

LOOK_S = 0.05
"""Interval between checks of a condition."""
AGAIN_S = 0.2
"""Interval between repeated requests to the brokers."""
LIVE_ELECTIONS = 40
"""Number of election timeouts within which the cluster must recover."""
LIVE_S = 45.0
"""Extra recovery time for client and lease deadlines, restarts, and work delayed by a full disk."""
REST_S = 10.0
"""Time within which idle groups must quiesce and nodes must release their resources."""
SLOW_HOST_RETURN_S = 90.0
"""Extra time for placement, because a slow host must be healthy for a while before it leads again."""
COMPARE_S = 60.0
"""Seconds within which the last comparison of replicas must end, after one that was still running."""


class Ending:
    """The liveness phase of one run."""

    def __init__(self, world: BrokerWorld) -> None:
        self._world = world
        self._stage = "before"
        self._told = ""
        self._live_limit = trio.CancelScope()
        self._auditor = ClientMachine(world, 0)
        self._dead: dict[tuple[int, int], bytes] = {}
        """Dead letters read so far, by (partition, offset). A failed attempt may have acknowledged some."""

    async def run(self) -> None:
        """Heal the faults, wait for recovery and check the result."""
        world = self._world
        world.heal()
        live_s = LIVE_S + LIVE_ELECTIONS * world.plan.shape.election_ms / 1_000
        healed_s = trio.current_time()
        self._live_limit.deadline = healed_s + live_s
        with self._live_limit:
            await self._come_right()
        if self._live_limit.cancelled_caught:
            waited_s = trio.current_time() - healed_s
            world.events.violation(f"not alive {waited_s:.0f} s after everything was healed: {self._why()}")
            return
        world.events.note("alive")
        await self._compare_replicas()
        with trio.move_on_after(REST_S) as limit:
            await self._until(lambda: not any(self._restless()))
        if limit.cancelled_caught:
            world.events.violation(f"cluster does not become idle: {'; '.join(self._restless())}")
            return
        for group, checker in world.checkers.items():
            for life in world.lives():
                core = life.core(group)
                if core is not None and core.role is not Role.FENCED:
                    log = life.logs[group]
                    first = log.snapshot_index + 1
                    entries = log.cached(first, 1 << 30) if first <= log.last_index else []
                    checker.stands(entries or [], log.term_at(first - 1))

    async def _compare_replicas(self) -> None:
        world = self._world
        with trio.move_on_after(COMPARE_S):
            status = await compare(world)
            for objection in objections(world, status):
                world.events.violation(f"comparison of replicas: {objection}")
            return
        world.events.violation(f"the comparison of replicas does not end: {self._why()}")

    async def _come_right(self) -> None:
        world = self._world
        self._stage = "nobody serves all of it"
        while True:
            try:
                async with self._auditor.connect() as client:
                    await (self._audit(client) if world.workload.plain else self._see_depth(client))
                break
            except PlaitError as error:
                self._told = f"{error.code}: {error.message}"
                await trio.sleep(AGAIN_S)
        world.emptied.set()
        self._stage = "clients do not leave"
        for machine in world.clients:
            await machine.over.wait()
        self._stage = "replicas differ"
        await self._until(lambda: not any(self._unequal()))

    async def _audit(self, client: Client) -> None:
        """Check that every acknowledged message can be read and was delivered."""
        world = self._world
        topic = await the_topic(world, client)
        queue = await client.queue(world.queue.name, create=False)
        self._stage = "not everything arrives"
        await self._until(lambda: not world.publishing)
        while True:
            backlog = await queue.backlog()
            if not backlog.records and not backlog.leased and not world.queue.left():
                break
            self._told = f"{backlog}, {len(world.queue.left())} left"
            await trio.sleep(AGAIN_S)
        content: dict[int, list[tuple[int, bytes]]] = {partition: [] for partition in range(topic.partitions)}
        async for message in topic.read(to_end=True):
            # A resize that was in flight when the faults were healed may have added the partition.
            content.setdefault(message.partition, []).append((message.offset, message.value))
        world.topic.finish(content)
        world.queue.finish_queue()
        if world.queue.given_up:
            self._stage = "dead letters do not arrive"
            await self._read_dead(client)
        await self._see_depth(client)
        self._stage = "the subscription is not given everything"
        values = [value for records in content.values() for _, value in records]
        if world.sought is not None:
            await see_sought(topic, world.sought, content, self._auditor.random, self._tell)
        elif world.audit is not None:
            await see_subscription(topic, AUDIT, world.audit, values, self._tell)
        for subscription in world.workload.subscriptions:
            given = world.topic.delivered.setdefault(subscription, {})
            await self._until(lambda given=given: all(value in given for value in values))  # type: ignore[misc]  # bound now

    async def _see_depth(self, client: Client) -> None:
        """Check the run's workloads other than the plain topic and queue."""
        world = self._world
        await self._until(lambda: not world.publishing)
        if world.delivery_options is not None:
            self._stage = "delivery options are not honoured"
            await world.delivery_options.see(client, self._tell)
        if world.deals is not None:
            self._stage = "transactions do not end"
            await see_deals(client, world.deals, self._tell)
        if world.prices is not None:
            self._stage = "the compacted topic is not read"
            await see_prices(client, world.prices)
        if world.served is not None:
            self._stage = "the queue that was paused is not emptied"
            await see_served(self._auditor, client, world.served, self._tell)

    async def _read_dead(self, client: Client) -> None:
        """Check that the dead-letter queue has every dead-lettered message exactly once."""
        world = self._world
        dead = await client.queue(DEAD_LETTERS)
        async with dead.consume() as consumer:
            while len(self._dead) < len(world.queue.given_up) or (await dead.backlog()).records:
                with trio.move_on_after(AGAIN_S):
                    message = await anext(consumer)
                    self._dead[message.partition, message.offset] = message.value
                    await message.ack()
        world.queue.finish_dead(list(self._dead.values()))

    async def _until_placed(self, is_placed: Callable[[], bool]) -> None:
        """Allow more time once a host is set aside, which brief disk faults can cause even after they end."""
        if not any(fault.kind in SLOW_HOST_KINDS for fault in self._world.plan.faults):
            await self._until(lambda: is_placed() or any(life.node.slow_hosts.own() for life in self._whole()))
            if is_placed():
                return
        self._live_limit.deadline += SLOW_HOST_RETURN_S
        await self._until(is_placed)

    def _tell(self, what: str) -> None:
        self._told = what

    async def _until(self, true: Callable[[], bool]) -> None:
        while not true():  # noqa: ASYNC110 - several conditions must hold at once, and none has an event
            await trio.sleep(LOOK_S)

    def _whole(self) -> list[BrokerProcess]:
        """The processes that must be up and have equal state."""
        return [life for life in self._world.lives() if not life.dead]

    def _unequal(self) -> Iterator[str]:
        world = self._world
        for box in world.boxes:
            if box.is_on and (box.life is None or not box.life.started) and not box.doubtful:
                yield f"{box.name} is not up"
        for group in sorted({group for life in self._whole() for group in life.replicas}):
            states = {}
            for life in self._whole():
                replica = life.replicas.get(group)
                found = replica.group if replica is not None else None
                if replica is None or found is None or found.core is None:
                    if not life.box.doubtful and life.is_to_have(group):
                        yield f"{life.box.name} has no group {group}"
                elif found.role is Role.FENCED:
                    if not life.box.doubtful:
                        yield f"{life.box.name} has fenced group {group}: {found.failure}"
                else:
                    (state,) = run_steps(gather_steps([replica.snapshot()]))
                    states[life.box.name] = found.applied_index, state
            if len(set(states.values())) != 1:
                at = {name: index for name, (index, _) in states.items()}
                yield f"group {group} differs: {at}"

    def _restless(self) -> Iterator[str]:
        """Yield the resources that nodes still hold and the groups that have not quiesced.

        A group with a fenced replica is exempt: that replica never agrees to quiesce, so the leader stays active.
        All groups are exempt while a node with a damaged catalogue keeps restarting, because each start wakes
        them.
        """
        whole = self._whole()
        restarting = any(
            box.is_on and box.doubtful and not (box.life and box.life.started) for box in self._world.boxes
        )
        fenced = {group for life in whole for group in life.replicas if _is_fenced(life.core(group))}
        for life in whole:
            held = life.holds()
            if held:
                yield f"{life.box.name} holds {held}"
            for group in life.replicas:
                core = life.core(group)
                if core is None or group in fenced:
                    continue
                sleeps = core.asleep or core.next_deadline_ns() is None
                if not sleeps and not restarting and self._world.plan.shape.sleeps:
                    yield f"{life.box.name} has not quiesced in group {group}"

    def _why(self) -> str:
        """Describe the cluster's state for a failure message."""
        world = self._world
        told = f" ({self._told})" if self._told else ""
        busy = ", ".join(machine.name for machine in world.clients if not machine.over.is_set())
        standings = [
            f"{life.box.name} group {group} {core.role.value} term={core.term} commit={core.commit}"
            for life in self._whole()
            for group in life.replicas
            if (core := life.core(group)) is not None
        ]
        return "; ".join([f"{self._stage}{told}", f"clients still running: {busy}", *self._unequal(), *standings])


def _is_fenced(core: RaftCore | None) -> bool:
    """Whether the replica is fenced, or was never opened because of its disk's contents."""
    return core is None or core.role is Role.FENCED
