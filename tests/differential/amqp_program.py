"""A seeded random AMQP program that keeps small queues at their limits.

Each step is a method of `Client` with its arguments. The program looks at what RabbitMQ has delivered, to avoid
steps whose outcome depends on timing there, and the known differences that docs/reference/amqp.md lists.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from random import Random
from typing import Any

from tests.differential.amqp_client import Client

STEPS = 30
SHORT_TTLS_MS = (0, 2)
DEAD_LETTER_QUEUES = (
    {},
    {},
    {"x-max-length": 4},
    {"x-max-length-bytes": 30, "x-overflow": "reject-publish"},
    {"x-max-length": 2, "x-overflow": "reject-publish", "x-queue-type": "quorum"},
)
Step = tuple[Any, ...]


class Program:
    def __init__(self, seed: int, oracle: Client) -> None:
        self._random = Random(seed)
        self._oracle = oracle
        self._numbers, self._reader_ids = count(1), count()
        self._queues: dict[str, dict[str, Any]] = {}
        self._work = ["a", "b", "c"][: self._random.randint(1, 3)]
        self._bound = [queue for queue in self._work if self._random.random() < 0.8]
        self._takes_turns = {queue for queue in self._work if self._random.random() < 0.3}
        """If these are quorum queues, they get high priorities, and no expiry, requeue or evicting burst.

        Known difference: after those, the two priority levels take their turns at other messages. Plait
        removes messages in ranges, and a requeued one keeps its position.
        """
        self._queue_of: dict[int, str] = {}
        self._priority: dict[int, int | None] = {}
        self._expiring: set[int] = set()
        self._requeued: dict[str, int] = {}
        """By queue, the last message that was requeued since the queue was empty."""
        self.ready: dict[str, int] = {}
        """The queues' lengths, which the caller sets after each step."""
        self.emptying: list[str] = []
        """The queues that will be empty once the last step's messages have expired."""

    def __iter__(self) -> Iterator[Step]:
        for queue in self._work:
            arguments = self._arguments(queue)
            if dead := arguments.get("x-dead-letter-routing-key"):
                self._queues[dead] = self._random.choice(DEAD_LETTER_QUEUES)
            self._queues[queue] = arguments
        yield from (("declare", *each) for each in self._queues.items())
        yield "bind", "fanout", self._bound
        weights = {
            self._publish: 8,
            self._settle: 7,
            self._get: 3,
            self._consume: 3,
            self._leave: 2,
            self._admin: 1,
        }
        for _ in range(STEPS):
            self.emptying = [queue for queue in self._work if self._has_short_ttl(queue)]
            self._requeued = {queue: last for queue, last in self._requeued.items() if self.ready[queue]}
            yield from self._random.choices(list(weights), list(weights.values()))[0]()
        for queue in self._queues:
            yield from self._drain(queue)

    def _arguments(self, queue: str) -> dict[str, Any]:
        random, arguments = self._random, dict[str, Any]()

        def sometimes(share: float, name: str, *values: Any) -> None:
            if random.random() < share:
                arguments[name] = random.choice(values)

        sometimes(0.35, "x-queue-type", "quorum")
        sometimes(0.6, "x-max-length", 0, 1, 2, 3, 5)
        sometimes(0.35, "x-max-length-bytes", 0, 12, 25, 60, 2_000)
        sometimes(0.2, "x-single-active-consumer", True)
        sometimes(0.6, "x-dead-letter-exchange", "")
        if "x-dead-letter-exchange" in arguments:
            arguments["x-dead-letter-routing-key"] = f"{queue}-dead"
        if "x-queue-type" in arguments:
            # How far a quorum queue with reject-publish overshoots its limit varies between runs of RabbitMQ.
            sometimes(0.3, "x-overflow", "drop-head", "reject-publish-dlx")  # it ignores the second
            # With -1, the order varies between versions: RabbitMQ 4.2 requeues a nacked message at the tail, and
            # the source of 4.3 puts it ahead of undelivered messages, as Plait does.
            sometimes(0.4, "x-delivery-limit", 0, 1, 2)
        else:
            sometimes(0.6, "x-overflow", "drop-head", "reject-publish", "reject-publish-dlx")
            sometimes(0.4, "x-max-priority", 1, 5, 10, 40, 255)
        if "x-max-length" not in arguments and "x-max-length-bytes" not in arguments:
            if "x-queue-type" not in arguments or queue not in self._takes_turns:
                sometimes(0.6, "x-message-ttl", *SHORT_TTLS_MS)
        else:
            # With 2 ms, whether a message expires or overflows varies between runs of RabbitMQ. In a quorum
            # queue it also does with 0, which lasts until the clock's next millisecond.
            ttls_ms = [600_000] if "x-queue-type" in arguments else [600_000, 0]
            sometimes(0.3, "x-message-ttl", *ttls_ms)
        return arguments

    def _is_quorum(self, queue: str) -> bool:
        return "x-queue-type" in self._queues[queue]

    def _has_turns(self, queue: str) -> bool:
        return self._is_quorum(queue) and queue in self._takes_turns

    def _has_limit(self, queue: str) -> bool:
        return any(name.startswith("x-max-length") for name in self._queues[queue])

    def _has_short_ttl(self, queue: str) -> bool:
        return self._queues[queue].get("x-message-ttl") in SHORT_TTLS_MS

    def _removes_bursts(self, queue: str) -> bool:
        rejects = not self._is_quorum(queue) and self._queues[queue].get("x-overflow", "").startswith("reject")
        evicts = self._has_limit(queue) and not rejects
        return evicts or self._has_short_ttl(queue)

    def _have_one_priority(self, queue: str, numbers: list[int]) -> bool:
        """Known difference: RabbitMQ sorts by priority the dead letters that leave together.

        Plait settles ranges of offsets, and its dead letters follow in that order.
        """
        return "x-max-priority" not in self._queues[queue] or len({self._priority[n] for n in numbers}) == 1

    def _publish(self) -> Iterator[Step]:
        random = self._random
        target = random.choice([*self._work, "fanout"])
        queues = self._bound if target == "fanout" else [target]
        priorities = [None, 0, 1, 3, 4]
        if all(self._has_turns(queue) for queue in queues if self._is_quorum(queue)):
            priorities += [5, 9, 10, 20, 200, 255]
        burst = random.choice([1, 1, 2, 4, 9])
        # The order in which a classic queue expires mixed priorities varies between runs of RabbitMQ.
        # Known difference: RabbitMQ evicts after each message of a burst, and Plait after the burst, because it
        # stores a burst as one batch.
        if any(map(self._removes_bursts, queues)):
            priorities = [random.choice(priorities)]
            burst = 1 if any(map(self._has_turns, queues)) else burst
        sizes = random.choice([[3], [3, 4, 7, 12], [3, 12, 30, 900]])
        messages = [(next(self._numbers), random.choice(sizes), random.choice(priorities)) for _ in range(burst)]
        self._priority.update((number, priority) for number, _, priority in messages)
        expiration = random.choice([None, None, None, "600000", "0"])
        if expiration == "0":
            # Known difference: RabbitMQ expires messages only at the head. Plait expires each on time, which
            # programs that mix TTLs in one queue rely on.
            if any(self.ready[queue] or self._has_turns(queue) for queue in queues):
                return
            # How much of such a burst overflows a quorum queue varies between runs of RabbitMQ.
            if any(self._is_quorum(queue) and self._has_limit(queue) for queue in queues):
                messages = messages[:1]
            self._expiring.update(number for number, _, _ in messages)
            self.emptying += queues
        yield "publish", target, messages, expiration, random.random() < 0.6

    def _open(self, queue: str) -> Iterator[Step]:
        self._reader = next(self._reader_ids)
        self._queue_of[self._reader] = queue
        yield "open", self._reader

    def _consume(self) -> Iterator[Step]:
        queue = self._random.choice(self._work)
        yield from self._open(queue)
        # Known difference: consumers of equal priority can take their turns in another order, because Plait leases
        # ranges of messages.
        priority = self._reader * 7 % 61
        if "x-single-active-consumer" in self._queues[queue] and not self._is_quorum(queue):
            # Known difference: RabbitMQ ignores the priority here. Plait's releases honour it, and programs may
            # choose their active consumer that way.
            priority = 0
        yield "consume", self._reader, queue, self._random.choice([0, 1, 1, 1, 2, 2, 3, 5]), priority

    def _can_get(self, queue: str) -> bool:
        """Otherwise both brokers close the channel with 405."""
        return not (self._is_quorum(queue) and "x-single-active-consumer" in self._queues[queue])

    def _get(self) -> Iterator[Step]:
        queue = self._random.choice(self._work)
        if self._can_get(queue):
            yield from self._open(queue)
            for _ in range(self._random.randint(1, 2)):
                yield "get", self._reader, queue, self._random.random() < 0.3

    def _may_requeue(self, reader: int, numbers: list[int]) -> bool:
        queue = self._queue_of[reader]
        if not numbers:
            return True
        # Known difference: RabbitMQ keeps an expired message that is requeued behind another. Plait expires each
        # on time (see `_publish`).
        if self._expiring.intersection(numbers) or (
            self._has_short_ttl(queue) and not self._have_one_priority(queue, numbers)
        ):
            return False
        if self._is_quorum(queue):
            # Known difference: RabbitMQ requeues in the order of the requests, ahead of any priority. Plait's
            # manual promises that a requeued message keeps its position.
            if self._has_turns(queue) or numbers != sorted(numbers) or numbers[0] <= self._requeued.get(queue, 0):
                return False
            self._requeued[queue] = numbers[-1]
        return True

    def _may_disconnect(self, reader: int) -> bool:
        queue, held = self._queue_of[reader], list(self._oracle.readers[reader].unacked)
        dead = self._queues[queue].get("x-dead-letter-routing-key")
        # Known difference: from one quorum queue to another, RabbitMQ's count of a dead letter includes these
        # disconnects. Plait stores no cause with a delivery count, and knows only the rejections.
        if held and dead and self._is_quorum(queue) and self._is_quorum(dead):
            return False
        return self._may_requeue(reader, held)

    def _settle(self) -> Iterator[Step]:
        if holders := [number for number, reader in self._oracle.readers.items() if reader.unacked]:
            reader = self._random.choice(holders)
            held = list(self._oracle.readers[reader].unacked)
            numbers = self._random.choice([held, held[:2], [self._random.choice(held)]])
            action = self._random.choice(["ack", "reject", "requeue", "requeue"])
            if action == "reject" and not self._have_one_priority(self._queue_of[reader], numbers):
                numbers = numbers[:1]
            if action != "requeue" or self._may_requeue(reader, numbers):
                yield "settle", reader, numbers, action

    def _leave(self) -> Iterator[Step]:
        if readers := [number for number, reader in self._oracle.readers.items() if reader.tag or reader.unacked]:
            reader = self._random.choice(readers)
            if self._oracle.readers[reader].tag and self._random.random() < 0.6:
                yield "cancel", reader
            elif self._may_disconnect(reader):
                yield "disconnect", reader

    def _admin(self) -> Iterator[Step]:
        queue = self._random.choice(self._work)
        if self._random.random() < 0.3:
            yield "purge", queue
            return
        declared, other = self._queues[queue], self._arguments(queue)
        name = self._random.choice(sorted({*declared, *other, "x-unknown"}))
        arguments = {key: value for key, value in declared.items() if key != name}
        yield "declare", queue, arguments | ({name: other[name]} if name in other else {})

    def _drain(self, queue: str) -> Iterator[Step]:
        if self.ready[queue]:
            yield from self._open(queue)
            if self._can_get(queue) and "x-single-active-consumer" in self._queues[queue]:
                yield from (("get", self._reader, queue, True) for _ in range(min(5, self.ready[queue])))
            else:
                yield "consume", self._reader, queue, 0, 0
