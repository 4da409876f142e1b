"""A queue with soft leases: a real partition, whose group commits, or loses its leader, when the test says so.

What its consumers see is held against rules that a slow reader can check; `wrong` has what breaks one.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from cluster.admission.limits import NodePressure
from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import Leases, QueueSettings
from node.delivery.record_state import LEASED
from node.delivery.subscription import Settled
from node.dispatch import soft_leases as soft_module
from node.dispatch.consumer import NOTHING_DELIVERED, Consumer, Delivered, LeasedRun
from node.groups.leader_hints import LeaderHints
from node.partition.actor import Partition
from node.partition.context import PartitionContext
from node.partition.mailbox import Alarm, Attach, ConsumersGone, Detach, Submit
from node.partition.publish import Publish
from node.records.entries import KIND_BATCH, KIND_COMMANDS, Command, batch_of, decode_commands
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.batch import BatchBuilder, iterate, read_header
from plait.wire.delivery import Delivery, read_delivery
from plait.wire.errors import NotLeader
from replication.group.driver import Group
from replication.machine.interface import Entry, Role, RoleChange
from replication.runtime.actor import Host, Promise, rejected
from replication.runtime.environment import Clock, Tasks
from replication.storage.log import GroupLog
from tests.unit.node.memory_log import MemoryLog
from tests.unit.node.partition.test_settings_barrier import SlowGroup

NS_PER_MS = 1_000_000
LEASES_MS = (40, 5_000)
PREFETCH = 5
TURNS = 30
"""After so many a partition has done what it can do without a commit."""
COMMITS = 200
"""After so many nothing follows any more from what was proposed."""


class Hands:
    """A clock that is set by hand."""

    def __init__(self) -> None:
        self.now_ms = 1_000

    def monotonic_ns(self) -> int:
        return self.now_ms * NS_PER_MS

    def wall_ms(self) -> int:
        return self.now_ms


class AskedGroup(SlowGroup):
    """A majority says at once who leads, or when it is heard again."""

    def __init__(self) -> None:
        super().__init__()
        self.silent = False
        self.asked: list[Promise[int]] = []

    def read_index(self) -> Promise[int]:
        promise: Promise[int] = Promise()
        self.asked.append(promise)
        if not self.silent:
            self.speak()
        return promise

    def speak(self, *, leads: bool = True) -> None:
        """Every question so far is answered, and those that come are at once."""
        self.silent = False
        asked, self.asked = self.asked, []
        for promise in asked:
            if leads:
                promise.resolve(self.last)
            else:
                promise.reject(NotLeader("another one leads"))


@dataclass
class Hold:
    """A record in somebody's hands."""

    consumer: str
    lease_id: int
    until_ms: int
    deliveries: int
    over: bool = False
    """It may have ended."""


@dataclass
class Client:
    """One consumer; as node/routing/consumer_proxy.py does it, it passes over what it has had."""

    consumer: Consumer
    delivered: Delivered = NOTHING_DELIVERED


@dataclass
class Queue:
    """Its one partition, a replica that follows, and what its consumers were given."""

    leases: Leases = "soft"
    clock: Hands = field(default_factory=Hands)
    log: MemoryLog = field(default_factory=lambda: MemoryLog([]))
    group: AskedGroup = field(default_factory=AskedGroup)
    follower: PartitionState = field(default_factory=lambda: PartitionState(is_queue=True))
    clients: dict[str, Client] = field(default_factory=dict)
    holds: dict[int, Hold] = field(default_factory=dict)
    done: dict[int, None] = field(default_factory=dict)
    """Acknowledged, as somebody was told."""
    doubtful: dict[int, None] = field(default_factory=dict)
    """Perhaps acknowledged, expired or purged."""
    wishes: list[Delivery] = field(default_factory=list)
    """By offset."""
    wrong: list[str] = field(default_factory=list)
    """What a partition survives if those whom it tells raise it."""
    claims: int = 0
    """That are under way: they take from anybody."""
    term: int = 0
    applied: int = 0
    came: int = 0

    def __post_init__(self) -> None:
        clock = cast(Clock, self.clock)
        self.host = Host(clock, lambda actor, error: None)
        context = PartitionContext(
            self.host,
            clock,
            cast(Tasks, SimpleNamespace(spawn=lambda *_: None)),
            NodePressure(),
            lambda: True,
            LeaderHints(Catalogue()),
            lambda queue, group, batch: rejected(NotImplementedError()),
        )
        self.partition = Partition(context, self._topic(), 0, cast(GroupLog, self.log))
        self.partition.driven_by(cast(Group, self.group))
        self.lead()

    def _topic(self) -> Topic:
        return Topic(1, "queue", "orders", QueueSettings(leases=self.leases, lease_ms=LEASES_MS[1]), (1,), 0)

    @property
    def soft(self) -> soft_module.SoftLeases:
        return self.partition.dispatcher.soft

    @property
    def shared(self) -> Any:
        return self.partition.state.shared[QUEUE_SUBSCRIPTION]

    # the partition's life

    def lead(self) -> None:
        self.term += 1
        self.partition.role_changed(RoleChange(self.term, Role.LEADER, ready=True))
        self.turn()

    def turn(self) -> None:
        """Everything that waits is handled, and every alarm rings that is due."""
        for _ in range(TURNS):
            assert not self.wrong, self.wrong
            if not self.partition.mailbox_size:
                if self.partition.alarm_ns is None or self.partition.alarm_ns > self.clock.monotonic_ns():
                    return
                self.host.cancel_alarm(self.partition)
                self.partition.post(Alarm())
            self.partition.drain()
        assert self.group.full, "it comes to rest"

    def commit(self, entries: int | None = None) -> None:
        """So many of the entries that are proposed are applied; None: all, and those that follow from them."""
        for _ in range(COMMITS):
            if not self.group.proposed:
                return
            self.clock.now_ms += 1
            count = len(self.group.proposed) if entries is None else entries
            now, self.group.proposed = self.group.proposed[:count], self.group.proposed[count:]
            for entry in now:
                self.applied = entry.index
                if entry.kind == KIND_BATCH:
                    self.log.entries.append(entry)
                    self._stored(entry)
            self.partition.apply(now)
            for entry in now:
                self.follower.apply(entry)
            assert self.follower.snapshot() == self.partition.state.snapshot(), "replicas are equal"
            leases = list(self.shared.window.leases.by_id)
            assert leases == sorted(leases), "as on a replica that was restored"
            self.turn()
            if entries is not None:
                return
        raise AssertionError("it comes to rest")

    def change_leader(self, survive: int = 0) -> None:
        """The leader is gone, and of what it had proposed so many entries survive."""
        self.partition.role_changed(RoleChange(self.term, Role.FOLLOWER, ready=False))
        self.group.speak(leads=False)
        del self.group.proposed[survive:]
        self.commit(survive)
        self.group.last = self.applied  # the next one gives other entries the numbers of those that are lost
        held = {
            (offset, state.lease_id)
            for first, last, state in self.shared.window.runs()
            if state.kind == LEASED
            for offset in range(first, last + 1)
        }
        self.holds = {offset: hold for offset, hold in self.holds.items() if (offset, hold.lease_id) in held}
        self.lead()
        for name, client in self.clients.items():
            self.attach(name, client.consumer.lease_ms, client.delivered)

    # clients

    def ask(self, command: list[Any]) -> Promise[Any]:
        message = Submit(command)
        self.partition.post(message)
        self.turn()
        return message.promise

    def publish(self, *wishes: Delivery) -> None:
        builder = BatchBuilder()
        for wish in wishes:
            builder.append(b"x", headers=wish.headers(), timestamp_ms=1_000)
        batch = builder.build()
        self.partition.post(Publish(batch, read_header(batch), "client"))
        self.turn()

    def _stored(self, entry: Entry) -> None:
        for record in iterate(batch_of(entry.payload)):
            wish = read_delivery(record.headers) or Delivery()
            if wish.ttl_ms:
                self.doubtful[len(self.wishes)] = None
            self.wishes.append(wish)

    def come(self, lease_ms: int = LEASES_MS[1]) -> str:
        self.came += 1
        name = f"1.1.{self.came}"
        self.attach(name, lease_ms, NOTHING_DELIVERED)
        return name

    def attach(self, name: str, lease_ms: int, delivered: Delivered) -> None:
        consumer = Consumer(
            name, QUEUE_SUBSCRIPTION, PREFETCH, lease_ms, partial(self._given, name), lambda error: None
        )
        self.clients[name] = Client(consumer, delivered)
        self.partition.post(Attach(consumer, delivered))
        self.turn()

    def leave(self, name: str) -> None:
        """Its link is broken."""
        self.partition.post(Detach([name]))
        self.turn()

    def go(self, name: str) -> None:
        """It is gone, and its node says so."""
        del self.clients[name]
        for hold in self.held_by(name).values():
            hold.over = True
        self.partition.post(ConsumersGone([name]))
        self.turn()

    def claim(self, name: str, idle_ms: int, limit: int) -> None:
        for hold in self.holds.values():
            hold.over |= hold.consumer != name
        self.claims += 1

        def answered(_: Promise[Any]) -> None:
            self.claims -= 1

        self.ask([Command.CLAIM, QUEUE_SUBSCRIPTION, name, 0, [], idle_ms, limit, True]).then(answered)

    def held_by(self, name: str) -> dict[int, Hold]:
        return {offset: hold for offset, hold in self.holds.items() if hold.consumer == name}

    def ack(self, offset: int, last: int | None = None) -> Promise[Settled]:
        """Whoever has it acknowledges it, and what the same lease has behind it up to `last`."""
        hold = self.holds[offset]
        last = offset if last is None else last
        names = [
            at for at in range(offset, last + 1) if at in self.holds and self.holds[at].lease_id == hold.lease_id
        ]
        in_time = [at for at in names if self._is_held(at) and not self.claims]
        for at in names:
            self.holds[at].over = True
        asked = cast(
            "Promise[Settled]", self.ask([Command.ACK, QUEUE_SUBSCRIPTION, [[hold.lease_id, offset, last]]])
        )

        def answered(done: Promise[Settled]) -> None:
            if done.error is not None:
                self.doubtful |= dict.fromkeys(range(offset, last + 1))
                return
            lost = {at for low, high in done.result().lost for at in range(low, high + 1)}
            self._must(done.result().records == last - offset + 1 - len(lost), "all are settled or lost")
            self._must(not lost.intersection(in_time), f"whoever has {offset} in time can acknowledge it")
            for at in range(offset, last + 1):
                if at not in lost:
                    self._must(at not in self.done, f"{at} was done before")
                    self._must(
                        at not in self.holds or self.holds[at].lease_id == hold.lease_id, f"another has {at}"
                    )
                    self.done[at] = None

        asked.then(answered)
        return asked

    def _must(self, holds: bool, what: str) -> None:
        if not holds:
            self.wrong.append(what)

    def _is_held(self, offset: int) -> bool:
        hold = self.holds.get(offset)
        return hold is not None and not hold.over and self.clock.now_ms < hold.until_ms and offset not in self.done

    def _given(self, name: str, runs: list[LeasedRun]) -> None:
        client = self.clients.get(name)
        if client is None:
            return
        for leased in runs:
            if (leased.lease_id, leased.run.last_offset) <= client.delivered:
                continue
            client.delivered = leased.lease_id, leased.run.last_offset
            for offset in range(leased.run.first_offset, leased.run.last_offset + 1):
                self._take(offset, Hold(name, leased.lease_id, 0, leased.deliveries))

    def _take(self, offset: int, hold: Hold) -> None:
        self._must(offset not in self.done, f"{offset} was acknowledged")
        former = self.holds.get(offset)
        if former is None or former.lease_id != hold.lease_id:
            self._must(bool(self.claims) or not self._is_held(offset), f"somebody has {offset}")
            self._must(former is None or former.deliveries < hold.deliveries, f"{offset} is counted")
        group = self.wishes[offset].group
        others = [at for at in self.holds if at != offset and group and self.wishes[at].group == group]
        self._must(not any(self._is_held(at) for at in others), "one of a group is out at a time")
        known = [
            state for _, _, state in self.shared.window.runs(offset, offset) if state.lease_id == hold.lease_id
        ]
        softly = self.soft._held.get(hold.lease_id)
        if softly is not None:
            self._must(not self.group.silent, f"nobody has said that whoever hands out {offset} leads")
            hold.until_ms = softly.leased_ms + softly.lease_ms
        else:
            hold.until_ms, hold.over = (known[0].until_ms, False) if known else (0, True)
        self.holds[offset] = hold

    # the end

    def drain(self) -> None:
        """Everybody goes, and another one takes and acknowledges all that there is: nothing is lost."""
        for name in list(self.clients):
            self.go(name)
        self.commit()
        self.come()
        for _ in range(2 * len(self.wishes) + 20):
            if not self.partition.state.backlog_records():
                break
            for offset in [at for at, hold in self.held_by(f"1.1.{self.came}").items() if not hold.over]:
                self.ack(offset)
            self.commit()
            self.clock.now_ms += LEASES_MS[1] // 10
            self.turn()
        assert self.partition.state.backlog_records() == 0
        gone = {**self.done, **self.doubtful}
        assert [at for at in range(len(self.wishes)) if at not in gone] == [], "lost"
        assert (self.shared.window.reserved.count, self.soft.records(QUEUE_SUBSCRIPTION)) == (0, 0)
        assert [client.consumer.reserved for client in self.clients.values()] == [0]


def commands_of(queue: Queue) -> list[int]:
    """What is proposed and not committed."""
    entries = [entry for entry in queue.group.proposed if entry.kind == KIND_COMMANDS]
    return [command[0] for entry in entries for command in decode_commands(entry.payload)[1]]


def soft_queue(records: int = 3) -> tuple[Queue, str]:
    """One with a consumer that has all of its records softly."""
    queue = Queue()
    name = queue.come()
    queue.publish(Delivery())
    queue.commit()
    queue.ack(0)  # the first one is leased by the log: from then on the leader has ids to give
    queue.commit()
    if records > 1:
        queue.publish(*[Delivery()] * (records - 1))
        queue.commit()
    assert queue.soft.records(QUEUE_SUBSCRIPTION) == len(queue.holds) - 1 == min(records - 1, PREFETCH)
    return queue, name
