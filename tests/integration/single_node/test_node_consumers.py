"""Consumer failures, detaches and races do not affect the queue or other consumers."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from node.broker import Broker, ConsumerOptions, PartitionInfo
from node.dispatch.consumer import LeasedRun
from node.partition.actor import Partition
from node.records.entries import KIND_COMMANDS, decode_commands
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.errors import InternalError, NotFound, Overloaded, PlaitError, SettingInvalid
from replication.group.driver import Group
from replication.machine.interface import Proposal
from replication.runtime.environment import Clock
from tests.integration.nodes import Inbox, batch_of, consume, crashing_node, running_node
from tests.partition_commands import Command


def partition_of(node: object, name: str, number: int = 0) -> Partition:
    topic = node.metadata.catalogue.topic(name)  # type: ignore[attr-defined]
    return node.replicas.partitions(topic.topic_id)[number]  # type: ignore[attr-defined, no-any-return]


async def detail(broker: Broker, name: str) -> PartitionInfo:
    return (await broker.admin.describe(name).wait()).partitions_detail[0]


def receiver(deliver=lambda *_: None, on_closed=None):
    return SimpleNamespace(deliver=deliver, on_closed=on_closed)


async def test_failing_consumer_callbacks_are_isolated(tmp_path: Path) -> None:
    def fails(*_: object) -> None:
        raise ValueError("a gateway's defect")

    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {}).wait()
        bad = await broker.consumers.attach(
            "jobs", "", ConsumerOptions(1, 0, "bad"), receiver(fails, fails)
        ).wait()
        await broker.publisher.publish("jobs", 0, batch_of(b"a"), "c").wait()
        with trio.fail_after(60):
            while (await detail(broker, "jobs")).leased == 0:
                await trio.lowlevel.checkpoint()
        good, _ = await consume(broker, "jobs")
        await broker.publisher.publish("jobs", 0, batch_of(b"b"), "c").wait()
        await good.wait_for(1)
        await bad.detach().wait()
        await good.wait_for(2)
        assert good.values == [b"b", b"a"]
        await broker.consumers.attach("jobs", "", ConsumerOptions(1, 0, "bad"), receiver(fails, fails)).wait()
        await broker.admin.delete("jobs").wait()
        assert isinstance(good.error, NotFound)


async def test_failing_publisher_callback_is_isolated(tmp_path: Path) -> None:
    def fails(*_: object) -> None:
        raise ValueError("a gateway's defect")

    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("topic", "events", {}).wait()
        waiting = [broker.reader.fetch("events", 0, 0, 1000, 10_000) for _ in range(3)]
        waiting[0].then(fails)
        bad = broker.publisher.publish("events", 0, batch_of(b"a"), "c")
        bad.then(fails)
        with trio.fail_after(60):
            for each in waiting:
                assert (await each.wait()).next_offset == 1
            assert (await broker.publisher.publish("events", 0, batch_of(b"b"), "c").wait()).base_offset == 1
        assert partition_of(node, "events").admission.permits_held == 0


async def test_multi_partition_consumer_is_notified_of_closure_once(tmp_path: Path) -> None:
    ends: list[PlaitError] = []
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {"partitions": 3}).wait()
        await broker.consumers.attach(
            "jobs", "", ConsumerOptions(9, 0, "c"), receiver(on_closed=ends.append)
        ).wait()
        partition_of(node, "jobs", 1).group.fence("for the test")
        assert len(ends) == 1
        with trio.fail_after(60):  # it is also detached from the healthy partitions
            while partition_of(node, "jobs", 0).dispatcher or partition_of(node, "jobs", 2).dispatcher:
                await trio.lowlevel.checkpoint()
        await broker.admin.delete("jobs").wait()
        assert len(ends) == 1


@pytest.mark.verify
async def test_an_exclusive_attach_is_all_or_nothing_across_partitions(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {"partitions": 3}).wait()
        partition_of(node, "jobs", 2).group.fence("for the test")
        options = ConsumerOptions(9, 0, "c", exclusive=True)
        with pytest.raises(PlaitError):
            await broker.consumers.attach("jobs", "", options, Inbox()).wait()
        with trio.fail_after(60):
            while partition_of(node, "jobs", 0).dispatcher:
                await trio.lowlevel.checkpoint()


async def test_detach_from_the_close_callback_completes(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {}).wait()
        answers = []
        attachment = await broker.consumers.attach(
            "jobs",
            "",
            ConsumerOptions(9, 0, "c"),
            receiver(on_closed=lambda _: answers.append(attachment.detach())),
        ).wait()
        await broker.admin.delete("jobs").wait()
        with trio.fail_after(60):
            await answers[0].wait()


async def test_lease_duration_is_bounded(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        await node.broker.admin.create("queue", "jobs", {}).wait()
        for lease_ms in (-1, 1, 1 << 40):
            with pytest.raises(SettingInvalid):
                await consume(node.broker, "jobs", lease_ms=lease_ms)


async def test_delayed_records_become_available_without_consumers(tmp_path: Path) -> None:
    async with crashing_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {}).wait()
        await broker.publisher.publish("jobs", 0, batch_of(b"a", b"b", b"c"), "c").wait()
        inbox, attachment = await consume(broker, "jobs")
        await inbox.wait_for(3)
        attachment.pause()
        lease = inbox.items[0][1]
        for offset in range(3):
            await attachment.settle(0, "return", 200 * (offset + 1), [(lease, offset, offset)]).wait()
    async with running_node(tmp_path) as node:
        shared = partition_of(node, "jobs").state.shared[QUEUE_SUBSCRIPTION]
        with trio.fail_after(60):
            while shared.summary().returned < 3:
                await trio.lowlevel.checkpoint()


async def test_failed_actor_turn_resolves_all_pending_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {}).wait()
        partition = partition_of(node, "jobs")

        def fails(*_: object) -> None:
            raise ValueError("a defect of ours")

        monkeypatch.setattr(type(partition.leader), "_attach", fails)
        promises = [
            broker.publisher.publish("jobs", 0, batch_of(b"a"), "c"),
            broker.reader.locate("jobs", 0, "end"),
        ]
        broken = broker.consumers.attach("jobs", "", ConsumerOptions(1, 0, "c"), Inbox())
        with pytest.raises(InternalError), trio.fail_after(60):
            await broken.wait()
        late = [broker.publisher.publish("jobs", 0, batch_of(b"a"), "c"), broker.reader.locate("jobs", 0, "end")]
        with trio.fail_after(60):
            for promise in (*promises, *late):
                try:
                    await promise.wait()
                except PlaitError:
                    continue


async def test_delivered_records_are_not_kept_in_memory(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {}).wait()
        inbox, attachment = await consume(broker, "jobs")
        await broker.publisher.publish("jobs", 0, batch_of(b"a" * 10_000), "c").wait()
        await inbox.wait_for(1)
        consumers = partition_of(node, "jobs").dispatcher
        assert consumers._source._decoded
        await attachment.settle(0, "ack", 0, [(inbox.items[0][1], 0, 0)]).wait()
        with trio.fail_after(60):
            while consumers._source._decoded:
                await trio.lowlevel.checkpoint()


async def test_paused_consumer_gets_nothing_and_does_not_starve_others(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {}).wait()
        paused, attachment = await consume(broker, "jobs")
        attachment.pause()
        active, _ = await consume(broker, "jobs")
        await broker.publisher.publish("jobs", 0, batch_of(*(b"%d" % number for number in range(10))), "c").wait()
        await active.wait_for(10)
        assert paused.items == []
        await broker.publisher.publish("jobs", 0, batch_of(*([b"x"] * 90)), "c").wait()
        await active.wait_for(100)
        await broker.publisher.publish("jobs", 0, batch_of(b"more"), "c").wait()
        attachment.resume()
        await paused.wait_for(1)
        assert paused.values == [b"more"]


async def test_no_consumer_ever_holds_more_than_its_prefetch(tmp_path: Path) -> None:
    class Counting(Inbox):
        held = most = 0

        def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
            self.held += sum(leased.run.count for leased in runs)
            self.most = max(self.most, self.held)
            super().deliver(partition, runs)

        def acked(self, _: object) -> None:
            self.held -= 1

    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {}).wait()
        members = []
        for _ in range(3):
            inbox = Counting()
            options = ConsumerOptions(7, 0, "test")
            members.append((inbox, await broker.consumers.attach("jobs", "", options, inbox).wait()))
        for _ in range(20):
            broker.publisher.publish("jobs", 0, batch_of(*([b"x"] * 10)), "c")
        done = 0
        with trio.fail_after(60):
            while done < 200:
                for inbox, attachment in members:
                    for _, lease, offset, *_ in inbox.items:
                        ack = attachment.settle(0, "ack", 0, [(lease, offset, offset)])
                        ack.then(inbox.acked)  # the next delivery can come before this task resumes
                        await ack.wait()
                        done += 1
                    inbox.items.clear()
                await trio.lowlevel.checkpoint()
        assert max(inbox.most for inbox, _ in members) <= 7
        assert (await detail(broker, "jobs")).backlog_records == 0


async def test_claim_uses_the_queue_lease_duration(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {"lease_ms": 600_000}).wait()
        await broker.publisher.publish("jobs", 0, batch_of(b"a"), "c").wait()
        slow, _ = await consume(broker, "jobs")
        await slow.wait_for(1)
        rescuer = await broker.consumers.attach("jobs", "", ConsumerOptions(0, 0, "r"), Inbox()).wait()
        _, runs = await rescuer.claim(0, [], 0, 10, True).wait()
        assert [list(run) for run in runs] == [[0, 0, 2]]
        (run,) = partition_of(node, "jobs").state.shared[QUEUE_SUBSCRIPTION].window.runs(0, 0)
        assert run[2].until_ms - run[2].leased_ms == 600_000


class Behind:
    """The clock of a node whose wall clock is an hour behind."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def wall_ms(self) -> int:
        return self._clock.wall_ms() - 3_600_000

    def __getattr__(self, name: str) -> Any:
        return getattr(self._clock, name)


async def test_clock_skew_does_not_displace_the_single_active_consumer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {"single_active_consumer": True, "partitions": 3}).wait()
        first, _ = await consume(broker, "jobs")
        monkeypatch.setattr(broker.consumers.router, "clock", Behind(broker.consumers.router.clock))
        newcomer, _ = await consume(broker, "jobs")
        for number in range(3):
            await broker.publisher.publish("jobs", number, batch_of(b"%d" % number), "c").wait()
        await first.wait_for(3)
        assert newcomer.values == []


async def test_release_of_previous_incarnation_leases_is_retried_after_overload(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with crashing_node(tmp_path) as node:
        await node.broker.admin.create("queue", "jobs", {}).wait()
        await node.broker.publisher.publish("jobs", 0, batch_of(b"a"), "c").wait()
        held, _ = await consume(node.broker, "jobs", lease_ms=3_600_000)
        await held.wait_for(1)
    refused: list[str] = []
    restarted = {Command.NODE_RESTARTED, Command.NODE_RESTARTED_STEP}  # the second once all know it
    propose = Group.propose

    def crowded(group: Group, proposals: Sequence[Proposal], term: int) -> int:
        commands = [each for one in proposals if one.kind == KIND_COMMANDS for each in _commands_in(one)]
        if not refused and restarted.intersection(commands):
            refused.append(group.name)
            raise Overloaded("too much waits for a majority; nothing was done")
        return propose(group, proposals, term)

    monkeypatch.setattr(Group, "propose", crowded)
    async with running_node(tmp_path) as node:
        again, _ = await consume(node.broker, "jobs")
        await again.wait_for(1)
        assert (again.values, len(refused)) == ([b"a"], 1)


async def test_late_update_for_a_deleted_subscription_is_ignored(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        await node.broker.admin.create("topic", "events", {}).wait()
        await node.broker.subscriptions.subscribe("events", "billing", {}).wait()
        topic = node.metadata.catalogue.topic("events")
        assert topic is not None
        found = node.broker.subscriptions.find(topic, "billing")
        await node.broker.subscriptions.unsubscribe("events", "billing", True).wait()
        partition = partition_of(node, "events")
        with trio.fail_after(60):
            while partition.state.topic_subscriptions:  # noqa: ASYNC110 - nothing would set an event
                await trio.sleep(0.01)
            with pytest.raises(NotFound):
                await partition.subscription_sync.subscribe(found).wait()
        assert not partition.state.topic_subscriptions


async def test_client_recreates_its_queue_before_its_disconnect_is_detected(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        lost, again = (broker.exclusives.begin(client) for client in ("1", "2"))
        first = await broker.admin.create("queue", "answers", {"exclusive": lost}).wait()
        asked = broker.admin.create("queue", "answers", {"exclusive": again})
        await trio.testing.wait_all_tasks_blocked()
        broker.exclusives.end("1")
        assert (await asked.wait()).id != first.id


def _commands_in(proposal: Proposal) -> list[int]:
    try:
        return [command[0] for command in decode_commands(proposal.payload)[1]]
    except (TypeError, ValueError):  # the catalogue's commands have another form
        return []
