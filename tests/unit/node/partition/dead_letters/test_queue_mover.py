"""Logging when the dead-letter queue rejects messages."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import trio
import trio.testing
from structlog.testing import capture_logs

from node.delivery.record_state import OVERFLOW, UNDELIVERED
from node.partition.dead_letters.queue_mover import WARNING_INTERVAL_MS, DeadLetterMover
from node.partition.mailbox import Published
from node.state.dead_letter_outbox import DeadLetterSource, Outbox
from plait.wire.errors import NotFound, Overloaded
from replication.runtime.promise import Promise, rejected
from tests.unit.node.state.dead_letter_outbox_helpers import source_of
from tests.unit.replication.runtime.actor_helpers import TrioClock


class _Queue:
    """A source queue with one pending dead letter."""

    def __init__(self) -> None:
        self.outbox = Outbox()
        self.outbox.add([(0, 0, OVERFLOW)], 5)

    def delivery_state(self, offset: int) -> Any:
        return UNDELIVERED


class _Tasks:
    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery

    def spawn(self, name: str, run: Any) -> None:
        self._nursery.start_soon(run)


async def test_failure_is_logged_once_a_minute_or_when_its_reason_changes(
    autojump_clock: trio.testing.MockClock,
) -> None:
    tried: list[str] = []

    def send(queue: str, group: int, batch: bytes) -> Promise[Published]:
        tried.append(queue)
        return rejected(NotFound("it is not there") if len(tried) <= 90 else Overloaded("it is full"))

    async with trio.open_nursery() as nursery:
        queue = _Queue()
        queue.outbox.pinned = "dead"
        letters = DeadLetterMover(
            DeadLetterSource("jobs", 7),
            "dead",
            queue,
            source_of(b"x")[1],
            cast(Any, SimpleNamespace(tasks=_Tasks(nursery), clock=TrioClock())),
            send,
            lambda moved: Promise(),
            lambda queue: Promise(),
        )
        with capture_logs() as lines:
            letters.set_term(1)
            await trio.sleep(2 * WARNING_INTERVAL_MS / 1_000 - 5)
        nursery.cancel_scope.cancel()
    assert len(tried) > 100
    reasons = [line["error"].partition(" [")[0] for line in lines]
    assert reasons == ["it is not there", "it is not there", "it is full"]
