"""Checks which of its attached consumers a leader serves next."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from tests.sim.cluster.brokers.leases import LeaseChecker


class Attached(NamedTuple):
    """One consumer, behind a leader's choice."""

    name: str
    priority: int
    since_ms: int
    has_room: bool
    """It could take more than it was given."""


class DispatchChecker:
    """Of the queue with consumers of different priorities, or with a single active one."""

    def __init__(self, broken: Callable[[str], None], leases: LeaseChecker, *, single: bool) -> None:
        self.broken = broken
        self._leases = leases
        self._single = single
        self._out: dict[str, dict[int, None]] = {}
        """By partition, the records that may still be leased."""

    def came(self, partition: str, new: Attached, others: Iterable[Attached]) -> None:
        """A consumer attaches for the first time: it stands behind all that are there."""
        for each in others:
            if each.name != new.name and each.since_ms >= new.since_ms:
                self.broken(f"{partition}: {new.name} came last, and is placed before {each.name}")

    def chosen(self, partition: str, names: Iterable[str], attached: Iterable[Attached]) -> None:
        """A leader is about to lease something to these, of those that are attached."""
        there = {each.name: each for each in attached}
        for one in [there[name] for name in dict.fromkeys(names)]:
            for other in there.values():
                if other.priority > one.priority and (self._single or other.has_room):
                    self.broken(
                        f"{partition}: {one.name} is served before {other.name}, which has a higher priority"
                    )
                elif self._single and other.priority == one.priority and other.since_ms < one.since_ms:
                    self.broken(f"{partition}: {one.name} is served, and {other.name} was there before it")

    def granted(self, partition: str, consumer: str, offset: int, stamp_ms: int) -> None:
        """A consumer has that message since then, by the log's time."""
        if not self._single:
            return
        out = self._out.setdefault(partition, {})
        for one in list(out):
            holder = self._leases.certain_holder(partition, one, stamp_ms)
            if not holder:
                del out[one]
            elif holder != consumer:
                self.broken(f"{partition} offset {offset} is leased to {consumer}, and {holder} still has {one}")
        out[offset] = None
