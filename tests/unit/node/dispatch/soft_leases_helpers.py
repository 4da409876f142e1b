"""What test_soft_leases.py shares with other tests."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from hypothesis import strategies as st

from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.headers.delivery import Delivery
from tests.partition_commands import Command
from tests.unit.node.soft_queue import LEASES_MS, Queue


def publish(queue: Queue, a: int, b: int) -> None:
    kinds = [Delivery()] * 4 + [
        Delivery(group="g"),
        Delivery(priority=3),
        Delivery(ttl_ms=30),
        Delivery(delay_ms=20),
    ]
    option = kinds[b % len(kinds)]
    queue.publish(*[option] * (1 + a % 4))


def commit_some(queue: Queue, a: int, b: int) -> None:
    queue.commit(1 + a % 3)


def commit_all(queue: Queue, a: int, b: int) -> None:
    queue.commit()


def time_passes(queue: Queue, a: int, b: int) -> None:
    queue.clock.now_ms += (0, 1, 5, 20, 45, 1_100)[a % 6]
    queue.turn()


def add_consumer(queue: Queue, a: int, b: int) -> None:
    if len(queue.clients) < 4:
        queue.add_consumer(LEASES_MS[a % 2])


def some(queue: Queue, a: int) -> list[int]:
    held = [offset for offset, hold in queue.holds.items() if offset not in queue.done and not hold.over]
    return sorted(held)[a % len(held) :] if held else []


def ack(queue: Queue, a: int, b: int) -> None:
    for offset in some(queue, a)[:1]:
        queue.ack(offset, offset + b % 3)


def give_back(queue: Queue, a: int, b: int) -> None:
    for offset in some(queue, a)[:1]:
        hold = queue.holds[offset]
        hold.over = True
        queue.ask([Command.RETURN, QUEUE_SUBSCRIPTION, [[hold.lease_id, offset, offset]], (0, 0, 30)[b % 3]])


def extend(queue: Queue, a: int, b: int) -> None:
    for offset in some(queue, a)[:1]:
        hold = queue.holds[offset]
        hold.until_ms = min(hold.until_ms, queue.clock.now_ms + 60)
        queue.ask([Command.EXTEND, QUEUE_SUBSCRIPTION, [[hold.lease_id, offset, offset]], 60])


def of_clients(queue: Queue, a: int) -> Iterable[str]:
    return list(queue.clients)[a % max(1, len(queue.clients)) :][:1]


def disconnect(queue: Queue, a: int, b: int) -> None:
    for name in of_clients(queue, a):
        queue.disconnect(name)


def come_back(queue: Queue, a: int, b: int) -> None:
    for name in of_clients(queue, a):
        client = queue.clients[name]
        if b % 2:
            queue.leave(name)
        queue.attach(name, client.consumer.lease_ms, client.delivered)


def purge(queue: Queue, a: int, b: int) -> None:
    free = [offset for offset in range(queue.partition.state.next_offset) if not queue._is_held(offset)]
    queue.doubtful |= dict.fromkeys(free)
    queue.ask([Command.PURGE, QUEUE_SUBSCRIPTION, 0, queue.partition.state.next_offset, False])


def claim(queue: Queue, a: int, b: int) -> None:
    for name in of_clients(queue, a):
        queue.claim(name, b % 30, 1 + b % 4)


def change_leader(queue: Queue, a: int, b: int) -> None:
    queue.change_leader(a % (len(queue.group.proposed) + 1))


def change_settings(queue: Queue, a: int, b: int) -> None:
    queue.leases = ("soft", "soft", "durable")[a % 3]
    queue.partition.apply_settings(queue._topic())
    queue.turn()


def no_majority(queue: Queue, a: int, b: int) -> None:
    queue.group.full = not queue.group.full and a % 2 == 0


def silence(queue: Queue, a: int, b: int) -> None:
    if queue.group.silent:
        queue.group.confirm_reads()
        queue.turn()
    else:
        queue.group.silent = True


STEPS = (
    *[publish] * 5,
    *[commit_some] * 4,
    *[commit_all] * 6,
    *[ack] * 7,
    *[give_back] * 2,
    *[time_passes] * 3,
    *[add_consumer] * 2,
    come_back,
    extend,
    disconnect,
    purge,
    claim,
    change_leader,
    change_settings,
    no_majority,
    *[silence] * 2,
)
"""Repeated entries act as weights."""
HISTORIES = st.lists(
    st.tuples(st.sampled_from(STEPS), st.integers(0, 999), st.integers(0, 999)), min_size=20, max_size=80
)


def run_history(history: list[tuple[Any, int, int]]) -> None:
    """Run the history, then check that no record was lost."""
    queue = Queue()
    queue.add_consumer()
    for step, a, b in history:
        step(queue, a, b)
    queue.group.full = False
    queue.group.confirm_reads()
    queue.turn()
    queue.drain()
