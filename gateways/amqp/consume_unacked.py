"""The unacknowledged messages of one channel: delivery tags, settlement, and the consumer timeout.

Settlements are collected until the end of the turn, and sent together.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import takewhile
from typing import Any, Protocol

import trio

from gateways.amqp.channel import Channel
from gateways.amqp.errors import AmqpError, Code
from replication.runtime.environment import NS_PER_MS
from replication.runtime.promise import Promise, all_of
from replication.runtime.turn import Stage

_NEVER_NS = 1 << 126

TIMEOUT_CHECK_MS = 10_000
"""How soon a channel with unacknowledged messages notices a lower consumer timeout."""

Item = tuple[int, int, int]
"""(lease id, first offset, last offset)."""


class Source(Protocol):
    """A consumer, or a queue read with basic.get."""

    unacked: int
    timeout_ms: int
    """The consumer timeout, or 0 for none."""
    has_own_timeout: bool
    """Whether basic.consume set `x-consumer-timeout`, which overrides the queue's timeout."""
    queue: str

    def settle(self, partition: int, action: str, items: Sequence[Item]) -> Promise[None] | None:
        """Apply "ack", "nack", "return" or "reject". A returned promise resolves once that has committed.

        "reject" dead-letters or drops the messages. "return" and "nack" both requeue them, but only "return"
        counts as a failure for the queue's retry delay.

        The leader may delay the commit of an "ack" (node/partition/consuming/ack_delay.py). An "ack" with no
        items tells it to commit the delayed ones now.
        """


Delivery = tuple[Source, int, int, int, int]
"""(source, partition, lease id, offset, time of the delivery in ns). A plain tuple, for speed."""


class Unacked:
    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._env = channel.session.env
        self.default_timeout_ms = 1_000 * channel.session.limits.consumer_timeout_s
        self.last_tag = 0
        self._first_tag = 1
        """No tag in `by_tag` is lower. It is tracked, since a dict's first key is slow to find after deletions."""
        self.by_tag: dict[int, Delivery] = {}
        """In the order of delivery."""
        self._in_transaction: dict[int, Delivery] = {}
        self._unsent: dict[tuple[Source, int, str], list[Item]] = {}
        """The settlements that are collected until the end of the turn, by (source, partition, action)."""
        self._delayed: dict[tuple[Source, int], None] = {}
        """The ordered set of (source, partition) whose leader may be delaying an ack."""
        self._settling: dict[Promise[None], None] = {}
        """The ordered set of settlements that have not committed."""
        self._unsent_settled: Promise[None] | None = None
        """Resolves when what is now in `_unsent` has committed."""
        self.settles_only_acks = True
        """Whether the settlements that have not committed are all acks."""
        self._timer = trio.CancelScope()
        self._timer_ns = _NEVER_NS
        """When `_watch` next checks for timeouts, or _NEVER_NS if no check is scheduled."""

    def refresh_timeout(self, source: Source) -> int:
        """Update and return a source's timeout, which a policy may have changed."""
        if source.has_own_timeout:
            return source.timeout_ms
        rules = self._channel.broker.topology.rules(source.queue)
        if rules:
            given_ms = rules.consumer_timeout_ms
            source.timeout_ms = self.default_timeout_ms if given_ms is None else given_ms
        return source.timeout_ms

    def start_timeout(self, source: Source) -> int:
        """Watch for the timeout of a message that is delivered now, and return the current time in ns."""
        now_ns = self._env.clock.monotonic_ns()
        wait_ms = source.timeout_ms if 0 < source.timeout_ms < TIMEOUT_CHECK_MS else TIMEOUT_CHECK_MS
        check_ns = now_ns + wait_ms * NS_PER_MS
        if check_ns < self._timer_ns:
            self._set_timer(check_ns)
        return now_ns

    def take(self, tag: int, multiple: bool) -> dict[int, Delivery]:
        """Remove the deliveries that an ack, nack or reject names. Raises AmqpError."""
        by_tag = self.by_tag
        if multiple and not tag:  # AMQP's way to name all deliveries
            self.by_tag = {}
            return by_tag
        if tag not in by_tag:
            raise AmqpError(Code.PRECONDITION_FAILED, f"unknown delivery tag {tag}")
        if not multiple:
            return {tag: by_tag.pop(tag)}
        first = self._first_tag
        self._first_tag = tag + 1
        # Find the unacknowledged tags up to `tag`, by scanning either the range of tags or `by_tag`, whichever is
        # shorter. The predicates are bound methods of built-in types, which are faster than lambdas.
        if tag - first <= len(by_tag):
            is_unacked = by_tag.__contains__
            covered_tags = list(filter(is_unacked, range(first, tag + 1)))
        else:
            is_at_most_tag = tag.__ge__
            covered_tags = list(takewhile(is_at_most_tag, by_tag))
        return {covered: by_tag.pop(covered) for covered in covered_tags}

    def reserve(self, taken: dict[int, Delivery]) -> None:
        """Keep deliveries that an open transaction settles, until `unreserve` or `roll_back`."""
        self._in_transaction.update(taken)

    def unreserve(self, taken: dict[int, Delivery]) -> None:
        for tag in taken:
            del self._in_transaction[tag]

    def roll_back(self) -> None:
        if self._in_transaction:
            self.by_tag = dict(sorted({**self.by_tag, **self._in_transaction}.items()))
            self._first_tag = next(iter(self.by_tag))
            self._in_transaction.clear()

    def settle(self, deliveries: Iterable[Delivery], action: str) -> None:
        """Settle deliveries at the end of the turn, with one command for each partition and action."""
        unsent = self._unsent
        if action != "ack":
            self.settles_only_acks = False
        for source, partition, lease_id, offset, _ in deliveries:
            source.unacked -= 1
            items = unsent.get((source, partition, action))
            if items is None:
                unsent[source, partition, action] = [(lease_id, offset, offset)]
                continue
            last_lease_id, first_offset, last_offset = items[-1]
            if last_offset + 1 == offset and last_lease_id == lease_id:
                items[-1] = lease_id, first_offset, offset
            else:
                items.append((lease_id, offset, offset))
        if unsent and self._unsent_settled is None:  # no `_send` is scheduled yet
            settled = self._unsent_settled = Promise()
            self._settling[settled] = None
            settled.then(self._on_settled)
            if not self._env.turn.defer(Stage.ACTORS, partial(self._send, settled)):  # no turn is open
                self._send(settled)

    def in_flight(self) -> Promise[Any] | None:
        """Return the oldest settlement that has not committed, if any, for the channel to wait for."""
        self._hurry()
        return next(iter(self._settling), None)

    def settled(self) -> Promise[None]:
        """Return a promise that resolves when the settlements so far have committed."""
        self._hurry()
        return all_of(self._settling)

    def close(self) -> list[Delivery]:
        """Stop the timer, and remove and return all deliveries."""
        self._timer.cancel()
        self.roll_back()
        return list(self.take(tag=0, multiple=True).values())

    def _on_settled(self, settled: Promise[None]) -> None:
        del self._settling[settled]
        if not self._settling:
            self._delayed.clear()
            self.settles_only_acks = True

    def _hurry(self) -> None:
        """Send the collected settlements and have delayed acks committed, since the channel waits for them."""
        if self._unsent_settled is not None:
            self._send(self._unsent_settled)
        while self._delayed:
            (source, partition), _ = self._delayed.popitem()
            source.settle(partition, "ack", ())  # an empty ack commits the delayed ones

    def _send(self, settled: Promise[None]) -> None:
        """Send the collected settlements, and complete `settled` once they have all committed."""
        if settled is not self._unsent_settled:  # `_hurry` has sent them before the end of the turn
            return
        unsent = self._unsent
        self._unsent = {}
        self._unsent_settled = None
        commits = []
        try:
            for (source, partition, action), items in unsent.items():
                commit = source.settle(partition, action, items)
                commits.append(commit)
                if commit is not None and action == "ack":
                    self._delayed[source, partition] = None
        except Exception as error:  # this runs at the end of a turn, which a gateway bug must not stop
            self._channel.fail(error)
        if len(commits) == 1 and commits[0] is not None:  # the usual case, which needs no further promise
            commits[0].then(settled.complete_from)
        else:
            all_of(commits).then(settled.complete_from)

    def _set_timer(self, deadline_ns: int) -> None:
        self._timer.cancel()
        self._timer = trio.CancelScope()
        self._timer_ns = deadline_ns
        self._channel.session.node.tasks.spawn("amqp consumer timeout", self._watch, self._timer)

    async def _watch(self, scope: trio.CancelScope) -> None:
        """Close the channel when a source's oldest unacknowledged message exceeds its consumer timeout."""
        clock = self._env.clock
        with scope:
            while self._timer_ns != _NEVER_NS:
                await clock.sleep_until(self._timer_ns)
                oldest: dict[Source, Delivery] = {}
                for delivery in reversed(self.by_tag.values()):  # so that older ones overwrite newer ones
                    source, _, _, _, _ = delivery
                    oldest[source] = delivery
                held = [*oldest.values(), *self._in_transaction.values()]
                now_ns = clock.monotonic_ns()
                # Wake up again for the next regular check, or at the earliest deadline if that comes sooner.
                self._timer_ns = (now_ns + TIMEOUT_CHECK_MS * NS_PER_MS) if held else _NEVER_NS
                for source, *_, delivered_ns in held:
                    timeout_ms = self.refresh_timeout(source)
                    if timeout_ms:
                        self._timer_ns = min(self._timer_ns, delivered_ns + timeout_ms * NS_PER_MS)
                    if self._timer_ns <= now_ns:  # the deadline of this delivery has passed
                        self._time_out(source)
                        return

    def _time_out(self, source: Source) -> None:
        reason = (
            f"delivery acknowledgement on channel {self._channel.number} timed out. Timeout value used: "
            f"{source.timeout_ms} ms. Acknowledge sooner, or raise x-consumer-timeout or, "
            "if that is not set, --amqp-consumer-timeout-s"
        )
        self._channel.fail(AmqpError(Code.PRECONDITION_FAILED, reason))
