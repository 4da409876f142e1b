"""A classic Kafka group and one with the consumer protocol (KIP-848). Members come and go, and commit offsets."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING

from node.broker.facade import Broker
from node.broker.kafka.classic_groups import Assignment, Caller, MemberProfile
from node.broker.kafka.consumer_groups import GroupOffset, Heartbeat
from plait.wire.errors import PlaitError, StaleGeneration
from tests.sim.cluster.gateways.workload import Client, Workload, surely, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

TOPICS = ["a", "b", "c"]
CLASSIC, CONSUMER = "classic", "consumer"
PROFILE = MemberProfile(None, "client", "host", 2_000, 1_000, "consumer", [("range", b"")], TOPICS)
NEVER_MS = 1 << 50


class KafkaGroups(Workload):
    """Each node has a member of both groups."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        for name in TOPICS:
            self.declare(name, {}, is_queue=False)
        self._topic_ids: list[int] = []
        self._offsets = count(1)
        self._confirmed: dict[tuple[str, int], int] = defaultdict(int)  # by group and topic id
        self._unsure: set[int] = set()
        """The offsets of commits without a known outcome, which may take effect at any later time."""
        self._commits = 0
        self._generation = 0
        self._leaders: dict[int, str] = {}
        self._assignments: dict[int, dict[str, Assignment]] = {}
        self._members: set[str] = set()
        self._owners: dict[int, str] = {}

    @property
    def acknowledged(self) -> int:
        return self._commits

    async def prepare(self, broker: Broker) -> None:
        self._topic_ids = [broker.keys.peek(name).topic.topic_id for name in TOPICS]
        self.is_prepared = True

    async def run(self, client: Client) -> None:
        await until(lambda: self.is_prepared)
        while not self.healed.is_set():
            member = client.next_value().decode().strip()
            with suppress(PlaitError):
                await (self._consumer_member if client.number else self._classic_member)(client, member)
            await client.think()

    async def _classic_member(self, client: Client, member: str) -> None:
        groups, is_new = client.broker.classic_groups, True
        for _ in range(client.random.randint(1, 4)):
            caller, topic_ids = await self._join(client, member, is_new)
            is_new = False
            with suppress(StaleGeneration):
                for _ in range(client.random.randint(5, 40)):
                    if self.healed.is_set():
                        break
                    is_replaced = self._generation > caller.generation
                    if await self._commit(client, CLASSIC, member, caller.generation, topic_ids) and is_replaced:
                        self.broken(
                            f"{member} committed in generation {caller.generation}, after a later one began"
                        )
                    await groups.heartbeat(CLASSIC, caller).wait()
                    await client.think()
            if self.healed.is_set():
                break
        await groups.leave(CLASSIC, [(member, None)]).wait()

    async def _join(self, client: Client, member: str, is_new: bool) -> tuple[Caller, list[int]]:
        groups = client.broker.classic_groups
        joined = await groups.join(CLASSIC, member, is_new, PROFILE).wait()
        generation, given = joined.generation, {}
        self._generation = max(self._generation, generation)
        if self._leaders.setdefault(generation, joined.leader) != joined.leader:
            self.broken(f"generation {generation} has the leaders {self._leaders[generation]} and {joined.leader}")
        if joined.leader == member:
            names = sorted(each[0] for each in joined.members)
            given = {name: Assignment(bytes(self._topic_ids[at :: len(names)])) for at, name in enumerate(names)}
            given = self._assignments.setdefault(generation, given)
        caller = Caller(member, None, generation)
        assignment = (await groups.sync(CLASSIC, caller, given).wait()).assignment
        if assignment != self._assignments[generation][member].opaque:
            self.broken(f"{member} got {assignment!r} in generation {generation}, which its leader did not assign")
        self.reached("classic group rebalanced")
        return caller, list(assignment)

    async def _consumer_member(self, client: Client, member: str, until_all: bool = False) -> None:
        self._members.add(member)
        epoch, owned = 0, []
        for _ in count() if until_all else range(client.random.randint(5, 60)):
            with suppress(PlaitError):
                status = await self._heartbeat(client, member, epoch, owned)
                epoch, owned = status.epoch, status.partitions
                self._own(member, [topic_id for topic_id, _ in owned])
                await self._commit(client, CONSUMER, member, epoch, [topic_id for topic_id, _ in owned])
            if len(owned) == len(TOPICS) if until_all else self.healed.is_set():
                break
            await client.think()
        await self._leave(client, member)

    def _own(self, member: str, topic_ids: list[int]) -> None:
        self._owners = {topic_id: owner for topic_id, owner in self._owners.items() if owner != member}
        for topic_id in topic_ids:
            if self._owners.setdefault(topic_id, member) != member:
                self.broken(f"topic {topic_id} is given to {member} while {self._owners[topic_id]} has it")
            self.reached("partition given to a member")

    async def _heartbeat(self, client: Client, member: str, epoch: int, owned: list[tuple[int, int]]):
        heartbeat = Heartbeat(CONSUMER, member, epoch, rebalance_ms=NEVER_MS, topic_names=TOPICS, owned=owned)
        topics = [(topic_id, 1) for topic_id in self._topic_ids]

        async def match(names, regex):
            return topics

        return await client.broker.kafka_groups.heartbeat(heartbeat, match).wait()

    async def _leave(self, client: Client, member: str) -> None:
        async def leave() -> None:
            with suppress(StaleGeneration):
                await self._heartbeat(client, member, -1, [])

        self._own(member, [])
        await surely(client, leave)

    async def _commit(self, client: Client, group: str, member: str, epoch: int, topic_ids: list[int]) -> bool:
        """Check the stored offsets, and commit new ones. Return whether there was a commit."""
        if not topic_ids:
            return False
        await self._check_offsets(client, group)
        topic_id, offset = client.random.choice(topic_ids), next(self._offsets)
        self._unsure.add(offset)
        await client.broker.kafka_groups.commit(
            group, member, epoch, None, [GroupOffset(topic_id, 0, offset)]
        ).wait()
        self._unsure.discard(offset)
        self._confirmed[group, topic_id] = max(offset, self._confirmed[group, topic_id])
        self._commits += 1
        return True

    async def _check_offsets(self, client: Client, group: str) -> None:
        expected, unsure = {each: self._confirmed[group, each] for each in self._topic_ids}, set(self._unsure)
        fetched = await client.broker.kafka_groups.fetch(group, None).wait()
        stored = {each.topic_id: each.offset for each in fetched.offsets}
        for topic_id, least in expected.items():
            if (offset := stored.get(topic_id, 0)) < least and offset not in unsure:
                self.broken(f"{group} has offset {offset} in topic {topic_id}, after {least} was committed")

    async def finish(self, client: Client) -> None:
        """A new member of each group gets every partition, and finds the offsets."""
        for member in sorted(self._members):  # those on killed nodes would keep their partitions for 45 s
            await self._leave(client, member)
        await self._consumer_member(client, "last", until_all=True)
        while len((await surely(client, lambda: self._join(client, "last", True)))[1]) < len(TOPICS):
            await client.think()
        for group in CLASSIC, CONSUMER:
            await surely(client, lambda group=group: self._check_offsets(client, group))
