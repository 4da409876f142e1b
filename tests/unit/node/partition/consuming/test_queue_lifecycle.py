"""Deletion of unused queues: auto-delete, expiry and the reconnect grace period."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.delivery.lease_owners import NO_DEADLINE_MS
from node.delivery.record_state import EXPIRED
from node.dispatch.consumer import Consumer, DispatchOptions
from node.partition.consuming.queue_lifecycle import RECONNECT_GRACE_MS, QueueLifecycle
from node.partition.context import PartitionContext
from node.state.machine import PartitionState
from plait.wire.errors import InUse, Unavailable
from replication.runtime.promise import Promise
from tests.partition_commands import Command
from tests.unit.node.memory_log import command_entry
from tests.unit.node.partition.consuming.delivery_policy_helpers import ManualClock


class InstantClock(ManualClock):
    """A manual clock whose sleeps return immediately."""

    async def sleep_ms(self, _: int) -> None:
        await trio.lowlevel.checkpoint()


class Queue:
    """The first partition of a queue, and its leader, whose commands are applied at once."""

    def __init__(self, **settings: Any) -> None:
        self.state = PartitionState(is_queue=True)
        self.topic = Topic(1, "queue", "orders", QueueSettings(**settings), (1,), 0)
        self.now_ms = 1_000
        self.here: list[str] = []
        """Consumers attached at the leader."""
        self.asked = 0
        """Number of dead-letter checks. The third finds none pending."""
        self.tasks: list[Callable[[], Awaitable[None]]] = []
        self._index = 0
        self.lead()

    async def has_pending_dead_letters(self, _: Topic) -> bool:
        self.asked += 1
        return self.asked < 3

    async def run_tasks(self) -> None:
        """Run the tasks that the lifecycle spawned."""
        tasks, self.tasks = self.tasks, []
        for run in tasks:
            await run()

    def lead(self) -> None:
        """Simulate a leader change."""
        self.context = SimpleNamespace(
            clock=InstantClock(),
            tasks=SimpleNamespace(spawn=lambda name, run, *args: self.tasks.append(partial(run, *args))),
            has_pending_dead_letters=self.has_pending_dead_letters,
        )
        self.lifecycle = QueueLifecycle(
            self.topic,
            0,
            self.state,
            cast(PartitionContext, self.context),
            lambda: None,
            SimpleNamespace(has_exclusive=lambda: False, find=lambda name: name if name in self.here else None),
        )
        self.lifecycle.set_term(1, self.now_ms, alone=True)

    def apply(self, *command: Any) -> Any:
        self._index += 1
        return self.state.apply(command_entry(self._index, self.now_ms, list(command)))[0]

    def disconnect(self, name: str, *, cancelled: bool = False) -> None:
        gone: Promise[None] = Promise()
        if cancelled:
            self.lifecycle.on_cancelled([name], gone)
        self.apply(Command.CONSUMER_GONE, name)
        gone.resolve(None)

    def expires_after(self, wait_ms: int) -> bool:
        """Advance the clock and return whether the queue has expired."""
        self.now_ms += wait_ms
        command = self.lifecycle.idle_command(self.now_ms, lambda: self.here)
        if command is not None:
            self.apply(*command)
            self.lifecycle.on_idle_result(None)
        return self.state.usage.expired


def test_auto_delete_is_immediate_when_the_last_consumer_cancels() -> None:
    queue = Queue(auto_delete=True)
    queue.apply(Command.ATTACH, "1.1.1", False)
    assert not queue.expires_after(RECONNECT_GRACE_MS)
    queue.disconnect("1.1.1", cancelled=True)
    assert queue.expires_after(0)


def test_auto_delete_waits_when_the_last_consumer_disconnects() -> None:
    queue = Queue(auto_delete=True)
    queue.apply(Command.ATTACH, "1.1.1", False)
    queue.apply(Command.ATTACH, "1.1.2", False)
    queue.now_ms += 1
    queue.disconnect("1.1.1", cancelled=True)
    queue.now_ms += 1
    queue.disconnect("1.1.2")
    assert not queue.expires_after(RECONNECT_GRACE_MS - 1)
    queue.disconnect("1.1.3", cancelled=True)  # not a consumer of this queue
    assert not queue.expires_after(0)
    assert queue.expires_after(1)


def test_disconnect_during_another_cancel_gets_the_grace_period() -> None:
    queue = Queue(auto_delete=True)
    queue.apply(Command.ATTACH, "1.1.1", False)
    queue.apply(Command.ATTACH, "1.1.2", False)
    gone: Promise[None] = Promise()
    queue.lifecycle.on_cancelled(["1.1.1"], gone)
    queue.apply(Command.CONSUMER_GONE, "1.1.1")
    queue.apply(Command.CONSUMER_GONE, "1.1.2")
    gone.resolve(None)
    assert not queue.expires_after(RECONNECT_GRACE_MS - 1)
    assert queue.expires_after(1)


def test_grace_period_restarts_after_a_cluster_restart() -> None:
    queue = Queue(auto_delete=True)
    queue.apply(Command.ATTACH, "1.1.1", False)
    for life in (2, 3):
        queue.now_ms += 3_600_000
        queue.lead()
        queue.apply(Command.NODE_RESTARTED, 1, life)
        assert not queue.expires_after(RECONNECT_GRACE_MS - 1)
    assert queue.expires_after(1)


def test_consumer_attached_before_auto_delete_was_enabled_keeps_the_queue() -> None:
    queue = Queue()
    queue.apply(Command.ATTACH, "1.1.1", True)  # exclusive
    queue.disconnect("1.1.1")
    queue.here = ["1.1.2"]
    queue.lifecycle.apply_settings(Queue(auto_delete=True).topic)
    assert not any(queue.expires_after(RECONNECT_GRACE_MS) for _ in range(3))


def test_consumer_on_a_node_wrongly_declared_dead_keeps_the_queue() -> None:
    for settings in ({"auto_delete": True}, {"expires_ms": 500}):
        queue = Queue(**settings)
        queue.apply(Command.ATTACH, "2.1.1", False)
        queue.here = ["2.1.1"]
        for _ in range(3):
            queue.apply(Command.NODE_RESTARTED, 2, 2)
            assert not any(queue.expires_after(RECONNECT_GRACE_MS) for _ in range(3))
        queue.here = []
        queue.disconnect("2.1.1")
        assert any(queue.expires_after(RECONNECT_GRACE_MS) for _ in range(4))


def test_expiry_waits_for_the_grace_period_after_a_leader_change() -> None:
    queue = Queue(expires_ms=500)
    queue.apply(Command.TOUCH)
    assert not any(queue.expires_after(125) for _ in range(3))
    queue.lead()
    assert not queue.expires_after(RECONNECT_GRACE_MS - 1)
    assert queue.expires_after(1)


async def test_deletion_waits_for_pending_dead_letters() -> None:
    for settings in ({"auto_delete": True}, {"expires_ms": 500}):
        queue = Queue(dead_letter="failed", **settings)
        queue.apply(Command.ATTACH, "1.1.1", False)
        queue.disconnect("1.1.1", cancelled=True)
        while not queue.state.usage.expired:
            assert not queue.expires_after(RECONNECT_GRACE_MS)
            assert queue.lifecycle.next_ms() is None, "the dead-letter check is in flight"
            await queue.run_tasks()
            assert queue.asked >= 3
            queue.expires_after(0)


async def test_who_comes_while_dead_has_pending_dead_letters_keeps_the_queue() -> None:
    queue = Queue(auto_delete=True, dead_letter="failed")
    queue.apply(Command.ATTACH, "1.1.1", False)
    queue.disconnect("1.1.1", cancelled=True)
    assert not queue.expires_after(1)
    queue.apply(Command.ATTACH, "1.1.2", False)
    await queue.run_tasks()
    assert queue.asked == 0
    assert not queue.expires_after(RECONNECT_GRACE_MS)
    queue.disconnect("1.1.2")
    assert not queue.expires_after(RECONNECT_GRACE_MS)
    assert queue.tasks, "dead letters are checked again"


async def test_reelected_leader_checks_dead_letters_again() -> None:
    queue = Queue(auto_delete=True, dead_letter="failed")
    queue.apply(Command.ATTACH, "1.1.1", False)
    queue.disconnect("1.1.1", cancelled=True)
    assert not queue.expires_after(1)
    await queue.run_tasks()
    queue.lifecycle.set_term(0, 0, alone=True)  # messages may expire under another leader
    queue.lifecycle.set_term(3, queue.now_ms, alone=True)
    assert not queue.expires_after(RECONNECT_GRACE_MS)
    await queue.run_tasks()
    assert queue.expires_after(0)


async def test_new_dead_letter_during_the_check_delays_deletion() -> None:
    queue = Queue(auto_delete=True, dead_letter="failed")
    queue.apply(Command.ATTACH, "1.1.1", False)
    queue.disconnect("1.1.1", cancelled=True)
    assert not queue.expires_after(1)
    await queue.run_tasks()
    queue.state.outbox.add([(0, 0, EXPIRED)], queue.now_ms)
    assert not queue.expires_after(0)
    queue.state.outbox.complete(0, 0)
    await queue.run_tasks()
    assert queue.expires_after(0)


def test_expiry_waits_for_the_clients_of_a_lost_node() -> None:
    queue = Queue(expires_ms=1_000)
    queue.apply(Command.ATTACH, "2.1.1", False)
    queue.lifecycle.postpone_expiry(queue.now_ms)
    queue.disconnect("2.1.1")
    assert not queue.expires_after(RECONNECT_GRACE_MS - 1)
    assert queue.expires_after(1)


@pytest.mark.parametrize("was_exclusive", [True, False])
@pytest.mark.parametrize(
    ("facts", "error"),
    [
        pytest.param({"up", "connected", "attached"}, InUse, id="healthy"),
        pytest.param(set(), InUse, id="silent"),
        pytest.param({"up", "attached"}, Unavailable, id="just crashed"),
        pytest.param({"exited"}, Unavailable, id="exited"),
        pytest.param({"up", "connected"}, Unavailable, id="restarted"),
    ],
)
def test_amqp_consumer_waits_for_one_that_may_have_ended(
    was_exclusive: bool, facts: set[str], error: type[Exception]
) -> None:
    queue = Queue(auto_delete=True)
    queue.apply(Command.ATTACH, "2.1.1", was_exclusive)
    queue.here = ["2.1.1"] if "attached" in facts else []
    queue.context.is_up = lambda node: "up" in facts
    queue.context.is_connected = lambda node: "connected" in facts
    queue.context.has_exited = lambda node: "exited" in facts
    consumer = Consumer("1.1.1", "", 1, NO_DEADLINE_MS, print, print, DispatchOptions(exclusive=True))
    with pytest.raises(error):
        queue.lifecycle.attach(consumer, queue.here)
