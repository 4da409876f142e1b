"""Applies one random history to Plait and to RabbitMQ or Redis, and compares their state after each step.

To make outcomes independent of server speed, a queue has either one consumer with any prefetch, or several with a
prefetch of one. Which of several consumers gets a message is not compared, because the SDK promises no choice.

A program that uses the SDK was not written for the other server, so it cannot depend on what is left out here as
a rule of the SDK. docs/reference/rabbitmq-and-redis.md lists these rules.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st

AGREE_S = 10.0
"""Timeout for the two servers to agree after a step."""
AGREE_AGAIN_S = 1.0
"""The same for the shorter histories that Hypothesis tries once one has failed."""
POLL_S = 0.001
CONSUMERS_MAX = 4
"""Consumers of a queue at a time, and messages that one alone may hold."""
STEPS = 25
"""Steps of a history; many of them do nothing, as there is nothing to do them with."""
HISTORIES = int(os.environ.get("PLAIT_HISTORIES", "0"))
"""Histories that each test plays, new ones each time; 0: a few, the same each time."""


class Holder(NamedTuple):
    """A consumer's visible state. Consumers with equal state are interchangeable."""

    priority: int
    held: tuple[tuple[str, int], ...]
    """(value, deliveries) of each message."""

    @property
    def values(self) -> set[str]:
        """What it holds."""
        return {value for value, _ in self.held}


class Seen(NamedTuple):
    """What is visible of a queue."""

    holders: tuple[Holder, ...]
    """All consumers, sorted."""
    waiting: int
    """Messages ready for delivery."""
    dead: int
    """Messages in the dead-letter queue."""


class Rules(NamedTuple):
    """How the queue of a history is set."""

    priorities: bool = False
    max_length: int = 0
    """Length above which the oldest messages are dead-lettered; 0: no limit."""
    max_deliveries: int = 0
    """Deliveries after which a message is dead-lettered; 0: no limit."""
    one_at_a_time: bool = False
    """Single active consumer."""
    consumer_priorities: bool = False


def is_quiet(rules: Rules, waiting: int, rooms: Sequence[int]) -> bool:
    """Whether no delivery is due, given the waiting messages and the consumers' credit."""
    return not waiting or not (all(rooms) and rooms if rules.one_at_a_time else any(rooms))


class Side(Protocol):
    """A queue at one of the servers, with a dead-letter queue."""

    name: str
    deliveries_max: int
    """Up to what it counts deliveries: 2 if it only tells the first from the others."""
    in_order: bool
    """It shows what a consumer holds in the order in which it came, else by age."""

    def publish(self, value: str, *, priority: int = 0, delay_s: float = 0, expired: bool = False) -> None:
        """Publish a message. `expired`: it may not wait at all."""

    def attach(self, prefetch: int, priority: int) -> None:
        """One more consumer, which is given messages as long as it holds fewer than `prefetch`."""

    def leave(self, holder: Holder) -> None:
        """Disconnect a consumer abruptly."""

    def settle(self, value: str, how: str, up_to: bool) -> None:
        """Have the consumer of this message `ack`, `nack` or `reject` it.

        With `up_to`, also settle all earlier deliveries to that consumer.
        """

    def purge(self) -> None:
        """Remove what waits."""

    def claim(self, value: str, claimer: Holder) -> None:
        """Another consumer takes this message over."""

    def look(self) -> Seen | None:
        """Return the visible state, or None while a delivery is in flight."""

    def dead_letters(self) -> list[tuple[str, str]]:
        """Drain the dead letters as (value, reason), using Plait's reason names."""


def histories(*acts: str) -> st.SearchStrategy[list[tuple[str, int]]]:
    """Steps to choose from `acts`, each with a number that says more; the simplest step is to do nothing."""
    step = st.tuples(st.sampled_from(("nothing", *acts)), st.integers(0, 59))
    return st.lists(step, min_size=STEPS, max_size=STEPS)


def played(examples: int) -> settings:
    """How many histories a test plays: `examples`, always the same ones, or PLAIT_HISTORIES new ones."""
    return settings(
        max_examples=HISTORIES or examples,
        derandomize=not HISTORIES,
        phases=(Phase.generate, Phase.shrink),
        database=None,
        # the servers are those of the whole test; each history has a queue of its own
        suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
    )


class History:
    """Plays one history to two queues, and fails where they differ."""

    agree_s = AGREE_S
    """Less once a history of a test has failed."""

    def __init__(self, other: Side, plait: Side, rules: Rules, *, late_expiry: bool = False) -> None:
        self._sides = (other, plait)
        self._rules = rules
        self._late_expiry = late_expiry
        """The other server sees that a message has expired when it is the next to be delivered, and not before:
        what waits and what is dead is compared only when the queue is empty, and in any order. Expiry at any
        position is a rule of the SDK."""
        self._consumers: list[int] = []  # the prefetch of each
        self._published = 0
        self._story: list[str] = []
        self._seen = self._agree()

    def play(self, steps: Sequence[tuple[str, int]]) -> None:
        """All steps; then everything is consumed, and the dead letters are compared, too."""
        acts: dict[str, Callable[[int], None]] = {
            "publish": self._publish,
            "publish later": self._publish_later,
            "publish expired": self._publish_expired,
            "attach": self._attach,
            "leave": self._leave,
            "purge": self._purge,
            "claim": self._claim,
        }
        for how in ("ack", "nack", "reject"):
            acts[how] = partial(self._settle, how=how)
            acts[f"{how} up to"] = partial(self._settle, how=how, up_to=True)
        for act, number in steps:
            if act != "nothing":
                acts[act](number)
        self._consume_all()
        letters = [side.dead_letters() for side in self._sides]
        if self._late_expiry:
            letters = [sorted(each) for each in letters]
        assert letters[0] == letters[1], self._difference("dead letters", letters)

    def _do(self, words: str, act: Callable[[Side], None]) -> None:
        self._story.append(words)
        for side in self._sides:
            act(side)
        self._seen = self._agree()

    def _agree(self, whole: bool = False) -> Seen:
        """Return the state of both queues once nothing is in flight."""
        deadline_s = time.monotonic() + self.agree_s
        most = min(side.deliveries_max for side in self._sides)
        while True:
            seen = [side.look() for side in self._sides]
            one, other = (self._comparable(each, most, whole) if each is not None else None for each in seen)
            if one is not None and one == other:
                return one
            if time.monotonic() > deadline_s:
                History.agree_s = AGREE_AGAIN_S
                raise AssertionError(self._difference("is visible", seen))
            time.sleep(POLL_S)

    def _comparable(self, seen: Seen, most: int, whole: bool) -> Seen:
        # Redis lists pending entries only by ID, and a classic queue shows no count beyond `redelivered`.
        order = tuple if all(side.in_order for side in self._sides) else sorted
        holders = []
        for priority, held in seen.holders:
            holders.append(Holder(priority, tuple(order((value, min(count, most)) for value, count in held))))
        holders.sort()
        return Seen(tuple(holders), *(seen[1:] if whole or not self._late_expiry else (0, 0)))

    def _difference(self, what: str, shown: Sequence[object]) -> str:
        lines = [f"{side.name}: {each}" for side, each in zip(self._sides, shown, strict=True)]
        return "\n".join([f"{what} differs after", *(f"  {line}" for line in self._story), *lines])

    # The steps

    def _new(self) -> str:
        self._published += 1
        return f"m{self._published}"

    def _publish(self, number: int) -> None:
        if self._rules.max_length and self._held:
            return  # a rule of the SDK: held messages count toward the limit
        value, priority = self._new(), number % 3 if self._rules.priorities else 0
        words = f"publish {value}" + (f", priority {priority}" if priority else "")
        self._do(words, lambda side: side.publish(value, priority=priority))

    def _publish_later(self, number: int) -> None:
        value = self._new()
        delay_s = 3_600 if number % 3 == 0 else 0.02
        self._do(f"publish {value} for in {delay_s} s", lambda side: side.publish(value, delay_s=delay_s))

    def _publish_expired(self, _: int) -> None:
        if len(self._held) < sum(self._consumers):
            return  # a rule of the SDK: not even a waiting consumer gets it
        value = self._new()
        self._do(f"publish {value}, expired", lambda side: side.publish(value, expired=True))

    def _attach(self, number: int) -> None:
        prefetch = self._next_prefetch(number)
        if prefetch:
            self._consumers.append(prefetch)
            priority = number // 4 % 3 if self._rules.consumer_priorities else 0
            words = f"a consumer attaches, prefetch {prefetch}" + (f", priority {priority}" if priority else "")
            self._do(words, lambda side: side.attach(prefetch, priority))

    def _next_prefetch(self, number: int) -> int:
        """Of one more consumer; 0: one more would leave open what comes next."""
        if self._rules.max_deliveries:  # a rule of the SDK: a requeued message keeps its position
            return 0 if self._consumers else 1
        if len(self._consumers) == CONSUMERS_MAX:
            return 0
        if self._rules.one_at_a_time:
            return 2
        return 1 + number % CONSUMERS_MAX if not self._consumers else int(max(self._consumers) == 1)

    def _leave(self, number: int) -> None:
        if not self._consumers:
            return
        holder = self._seen.holders[number % len(self._consumers)]
        self._consumers.pop()  # if there are several, all have the same prefetch
        self._do(f"{_named(holder)} is gone", lambda side: side.leave(holder))

    def _purge(self, _: int) -> None:
        self._do("purge", lambda side: side.purge())

    def _claim(self, number: int) -> None:
        """A consumer takes over what another one holds."""
        holders = self._seen.holders
        held = [(value, place) for place, each in enumerate(holders) for value, _ in each.held]
        if held and len(holders) > 1:
            value, place = held[number % len(held)]
            others = holders[:place] + holders[place + 1 :]
            claimer = others[number % len(others)]
            self._do(f"{_named(claimer)} claims {value}", lambda side: side.claim(value, claimer))

    def _settle(self, number: int, how: str, up_to: bool = False) -> None:
        held = self._held
        if not held:
            return
        value, deliveries = held[number % len(held)]
        if how == "nack" and deliveries == self._rules.max_deliveries:
            self._leave(0)  # after such a nack, RabbitMQ 3.10 exceeds the prefetch by one
        else:
            words = f"{how} {'all up to ' if up_to else ''}{value}"
            self._do(words, lambda side: side.settle(value, how, up_to))

    @property
    def _held(self) -> list[tuple[str, int]]:
        return [message for holder in self._seen.holders for message in holder.held]

    def _consume_all(self) -> None:
        if not self._consumers:
            self._attach(0)
        while self._held:
            self._settle(0, how="ack")
        self._seen = self._agree(whole=True)


def _named(holder: Holder) -> str:
    return f"the consumer that holds {sorted(holder.values) or 'nothing'}"
