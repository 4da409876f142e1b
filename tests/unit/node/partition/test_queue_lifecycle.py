"""When a queue goes since nobody uses it: what its leader waits for, and for how long."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

import trio

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.delivery.record_state import EXPIRED
from node.partition.context import PartitionContext
from node.partition.queue_lifecycle import RECONNECT_GRACE_MS, QueueLifecycle
from node.records.entries import Command
from node.state.machine import PartitionState
from replication.runtime.actor import Promise
from tests.unit.node.memory_log import command_entry
from tests.unit.node.partition.test_delivery_policy import Hands


class Patient(Hands):
    """Whoever sleeps wakes up at once."""

    async def sleep_until(self, _: int) -> None:
        await trio.lowlevel.checkpoint()


class Queue:
    """The first partition of a queue, and its leader, whose commands are applied at once."""

    def __init__(self, **settings: Any) -> None:
        self.state = PartitionState(is_queue=True)
        self.topic = Topic(1, "queue", "orders", QueueSettings(**settings), (1,), 0)
        self.now_ms = 1_000
        self.here: list[str] = []
        """Who is attached at the leader."""
        self.asked = 0
        """How often somebody wanted to know of its dead letters, which are out at the third time."""
        self.tasks: list[Callable[[], Awaitable[None]]] = []
        self._index = 0
        self.lead()

    async def has_pending_dead_letters(self, _: Topic) -> bool:
        self.asked += 1
        return self.asked < 3

    async def let_letters_out(self) -> None:
        """What the tenure has begun: nobody needs to wait, the clock is set by hand."""
        tasks, self.tasks = self.tasks, []
        for run in tasks:
            await run()

    def lead(self) -> None:
        """Somebody else leads from now on."""
        context = SimpleNamespace(
            clock=Patient(),
            tasks=SimpleNamespace(spawn=lambda name, run, *args: self.tasks.append(partial(run, *args))),
            has_pending_dead_letters=self.has_pending_dead_letters,
        )
        self.tenure = QueueLifecycle(self.topic, 0, self.state, cast(PartitionContext, context), lambda: None)
        self.tenure.set_term(1, self.now_ms, alone=True)

    def apply(self, *command: Any) -> Any:
        self._index += 1
        return self.state.apply(command_entry(self._index, self.now_ms, list(command)))[0]

    def go(self, name: str, *, cancelled: bool = False) -> None:
        """A consumer is gone."""
        gone: Promise[None] = Promise()
        if cancelled:
            self.tenure.on_cancelled([name], gone)
        self.apply(Command.CONSUMER_GONE, name)
        gone.resolve(None)

    def is_over_after(self, wait_ms: int) -> bool:
        """Whether it goes when that much time has passed."""
        self.now_ms += wait_ms
        command = self.tenure.idle_command(self.now_ms, lambda: self.here)
        if command is not None:
            self.apply(*command)
            self.tenure.on_idle_result(None)
        return self.state.usage.expired


def test_a_queue_goes_at_once_with_a_last_consumer_that_cancels() -> None:
    queue = Queue(auto_delete=True)
    queue.apply(Command.ATTACH, "1.1.1", False)
    assert not queue.is_over_after(RECONNECT_GRACE_MS)
    queue.go("1.1.1", cancelled=True)
    assert queue.is_over_after(0)


def test_a_queue_waits_for_a_last_consumer_that_was_cut_off() -> None:
    queue = Queue(auto_delete=True)
    queue.apply(Command.ATTACH, "1.1.1", False)
    queue.apply(Command.ATTACH, "1.1.2", False)
    queue.now_ms += 1
    queue.go("1.1.1", cancelled=True)
    queue.now_ms += 1
    queue.go("1.1.2")
    assert not queue.is_over_after(RECONNECT_GRACE_MS - 1)
    queue.go("1.1.3", cancelled=True)  # it was none of the queue's
    assert not queue.is_over_after(0)
    assert queue.is_over_after(1)


def test_a_queue_waits_for_who_was_cut_off_before_it_was_told_that_another_one_has_cancelled() -> None:
    queue = Queue(auto_delete=True)
    queue.apply(Command.ATTACH, "1.1.1", False)
    queue.apply(Command.ATTACH, "1.1.2", False)
    gone: Promise[None] = Promise()
    queue.tenure.on_cancelled(["1.1.1"], gone)
    queue.apply(Command.CONSUMER_GONE, "1.1.1")
    queue.apply(Command.CONSUMER_GONE, "1.1.2")
    gone.resolve(None)
    assert not queue.is_over_after(RECONNECT_GRACE_MS - 1)
    assert queue.is_over_after(1)


def test_a_queue_waits_for_the_consumers_of_before_a_restart_of_all_nodes() -> None:
    queue = Queue(auto_delete=True)
    queue.apply(Command.ATTACH, "1.1.1", False)
    for life in (2, 3):
        queue.now_ms += 3_600_000
        queue.lead()
        queue.apply(Command.NODE_RESTARTED, 1, life)
        assert not queue.is_over_after(RECONNECT_GRACE_MS - 1)
    assert queue.is_over_after(1)


def test_a_queue_stays_while_somebody_is_there_whom_nobody_had_to_note() -> None:
    queue = Queue()
    queue.apply(Command.ATTACH, "1.1.1", True)  # the only one, as it said
    queue.go("1.1.1")
    queue.here = ["1.1.2"]
    queue.tenure.apply_settings(QueueSettings(auto_delete=True))
    assert not any(queue.is_over_after(RECONNECT_GRACE_MS) for _ in range(3))


def test_a_queue_stays_with_a_consumer_whose_node_was_taken_for_dead() -> None:
    for settings in ({"auto_delete": True}, {"expires_ms": 500}):
        queue = Queue(**settings)
        queue.apply(Command.ATTACH, "2.1.1", False)
        queue.here = ["2.1.1"]
        for _ in range(3):
            queue.apply(Command.NODE_RESTARTED, 2, 2)
            assert not any(queue.is_over_after(RECONNECT_GRACE_MS) for _ in range(3))
        queue.here = []
        queue.go("2.1.1")
        assert any(queue.is_over_after(RECONNECT_GRACE_MS) for _ in range(4))


def test_a_queue_that_expires_waits_for_its_users_when_its_leader_is_new() -> None:
    queue = Queue(expires_ms=500)
    queue.apply(Command.TOUCH)
    assert not any(queue.is_over_after(125) for _ in range(3))
    queue.lead()
    assert not queue.is_over_after(RECONNECT_GRACE_MS - 1)
    assert queue.is_over_after(1)


async def test_a_queue_is_not_over_before_its_dead_letters_are_out() -> None:
    for settings in ({"auto_delete": True}, {"expires_ms": 500}):
        queue = Queue(dead_letter="failed", **settings)
        queue.apply(Command.ATTACH, "1.1.1", False)
        queue.go("1.1.1", cancelled=True)
        while not queue.state.usage.expired:
            assert not queue.is_over_after(RECONNECT_GRACE_MS)
            assert queue.tenure.next_ms() is None, "it is being asked"
            await queue.let_letters_out()
            assert queue.asked >= 3
            queue.is_over_after(0)


async def test_who_comes_while_dead_has_pending_dead_letters_keeps_the_queue() -> None:
    queue = Queue(auto_delete=True, dead_letter="failed")
    queue.apply(Command.ATTACH, "1.1.1", False)
    queue.go("1.1.1", cancelled=True)
    assert not queue.is_over_after(1)
    queue.apply(Command.ATTACH, "1.1.2", False)
    await queue.let_letters_out()
    assert queue.asked == 0
    assert not queue.is_over_after(RECONNECT_GRACE_MS)
    queue.go("1.1.2")
    assert not queue.is_over_after(RECONNECT_GRACE_MS)
    assert queue.tasks, "its dead letters are asked for anew"


async def test_who_leads_again_asks_anew_whether_dead_letters_are_out() -> None:
    queue = Queue(auto_delete=True, dead_letter="failed")
    queue.apply(Command.ATTACH, "1.1.1", False)
    queue.go("1.1.1", cancelled=True)
    assert not queue.is_over_after(1)
    await queue.let_letters_out()
    queue.tenure.set_term(0, 0, alone=True)  # messages may expire while another one leads
    queue.tenure.set_term(3, queue.now_ms, alone=True)
    assert not queue.is_over_after(RECONNECT_GRACE_MS)
    await queue.let_letters_out()
    assert queue.is_over_after(0)


async def test_a_dead_letter_that_comes_while_the_partitions_are_asked_keeps_the_queue() -> None:
    queue = Queue(auto_delete=True, dead_letter="failed")
    queue.apply(Command.ATTACH, "1.1.1", False)
    queue.go("1.1.1", cancelled=True)
    assert not queue.is_over_after(1)
    await queue.let_letters_out()
    queue.state.outbox.add([(0, 0, EXPIRED)], queue.now_ms)
    assert not queue.is_over_after(0)
    queue.state.outbox.complete(0, 0)
    await queue.let_letters_out()
    assert queue.is_over_after(0)
