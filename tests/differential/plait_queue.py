"""Adapts a Plait queue to the differential histories."""

from __future__ import annotations

from collections.abc import Sequence
from queue import SimpleQueue
from threading import Thread
from typing import Any

import plait.blocking
from tests.differential.histories import Holder, Rules, Seen, is_quiet

LATER_S = 60
"""Messages delayed this long never arrive during a test."""


class _Consumer:
    """A consumer, and a thread that takes what it is given."""

    def __init__(self, queue: plait.blocking.Queue, prefetch: int, priority: int) -> None:
        self.prefetch = prefetch
        self.priority = priority
        self.held: dict[str, plait.blocking.Leased] = {}
        self._arrived: SimpleQueue[plait.blocking.Leased] = SimpleQueue()
        self._consumer = queue.consume(prefetch=prefetch, priority=priority)
        self._thread = Thread(target=self._take, daemon=True)
        self._thread.start()

    def _take(self) -> None:
        for message in self._consumer:
            self._arrived.put(message)

    def look(self) -> None:
        while not self._arrived.empty():
            message = self._arrived.get()
            value = message.value.decode()
            assert value not in self.held, f"{value} is delivered to who holds it"
            self.held[value] = message

    @property
    def room(self) -> int:
        return max(0, self.prefetch - len(self.held))

    def claim(self, message: plait.blocking.Leased) -> Sequence[tuple[int, int]]:
        return self._consumer.claim(offsets=[(message.partition, message.offset)])

    def close(self) -> None:
        self._consumer.close()
        self._thread.join()


class PlaitQueue:
    """A queue with a dead-letter queue."""

    name = "Plait"
    deliveries_max = 1_000_000
    in_order = True

    def __init__(self, client: plait.blocking.Client, name: str, rules: Rules) -> None:
        settings: dict[str, Any] = {"dead_letter": f"{name}.dead", "expired": "dead-letter"}
        if rules.max_length:
            settings |= {"max_backlog_records": rules.max_length, "overflow": "dead-letter"}
        if rules.max_deliveries:
            settings["max_deliveries"] = rules.max_deliveries
        if rules.one_at_a_time:
            settings["single_active_consumer"] = True
        self._rules = rules
        self._dead = client.queue(f"{name}.dead")
        self._queue = client.queue(name, **settings)
        self._consumers: list[_Consumer] = []
        self._later = 0  # messages that do not come in the time of a test

    def publish(self, value: str, *, priority: int = 0, delay_s: float = 0, expired: bool = False) -> None:
        options: plait.DeliveryOptions = {"priority": priority}
        if delay_s:
            options["delay_s"] = delay_s
            self._later += delay_s >= LATER_S
        if expired:
            options["ttl_s"] = 0
        self._queue.publish(value.encode(), **options)

    def attach(self, prefetch: int, priority: int) -> None:
        self._consumers.append(_Consumer(self._queue, prefetch, priority))

    def leave(self, holder: Holder) -> None:
        consumer = self._find(holder)
        self._consumers.remove(consumer)
        consumer.close()

    def settle(self, value: str, how: str, up_to: bool) -> None:
        held = next(each for each in self._consumers if value in each.held).held
        message = held[value]
        {"ack": message.ack, "nack": message.nack, "reject": message.reject}[how](up_to=up_to)
        for each in list(held) if up_to else [value]:
            del held[each]
            if each == value:
                break

    def purge(self) -> None:
        self._queue.purge()

    def claim(self, value: str, claimer: Holder) -> None:
        new = self._find(claimer)
        message = next(each for each in self._consumers if value in each.held).held.pop(value)
        assert new.claim(message) == [(message.partition, message.offset)]

    def look(self) -> Seen | None:
        backlog = self._queue.backlog()
        for consumer in self._consumers:
            consumer.look()
        held = sum(len(consumer.held) for consumer in self._consumers)
        waiting = backlog.records - backlog.leased - self._later
        rooms = [consumer.room for consumer in self._consumers]
        if backlog.leased != held or not is_quiet(self._rules, waiting, rooms):
            return None
        self._check_pending()
        holders = [
            Holder(each.priority, tuple((value, message.deliveries) for value, message in each.held.items()))
            for each in self._consumers
        ]
        return Seen(tuple(holders), waiting, self._dead.backlog().records)

    def dead_letters(self) -> list[tuple[str, str]]:
        letters: list[tuple[str, str]] = []
        count = self._dead.backlog().records
        with self._dead.consume() as consumer:
            while len(letters) < count:
                message = next(consumer)
                letters.append((message.value.decode(), message.headers["plait.dead-letter.reason"].decode()))
                message.ack_soon()
        return letters

    def close(self) -> None:
        for consumer in self._consumers:
            consumer.close()
        self._queue.delete()
        self._dead.delete()

    def _check_pending(self) -> None:
        """Compare the broker's pending list with the received deliveries."""
        listed: dict[str, list[tuple[int, int]]] = {}
        for each in self._queue.pending():
            messages = [(offset, each.deliveries) for offset in range(each.first, each.last + 1)]
            listed.setdefault(each.consumer, []).extend(messages)
        had = [sorted((each.offset, each.deliveries) for each in one.held.values()) for one in self._consumers]
        assert sorted(listed.values()) == sorted(each for each in had if each)

    def _find(self, holder: Holder) -> _Consumer:
        alike = (each for each in self._consumers if each.priority == holder.priority)
        return next(each for each in alike if each.held.keys() == holder.values)
