"""Checks that no consumer is sent more than its prefetch, in all partitions together."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from node.broker.consume.attachment import Attachment
from node.dispatch.consumer import LeasedRun
from node.routing.consumer_proxy import DeliveryReceiver
from plait.wire.errors import PlaitError

if TYPE_CHECKING:
    from tests.sim.cluster.brokers.world import BrokerWorld

Items = Sequence[tuple[int, int, int]]


class WatchedAttachment(Attachment):
    """Counts the delivered messages that the client has not settled, and whose leases are certainly valid."""

    def __init__(self, world: Callable[[], BrokerWorld], *arguments: Any) -> None:
        super().__init__(*arguments)
        self._world = world()
        self._unsettled: set[tuple[int, int]] = set()  # (partition, offset)
        self._has_claimed = False  # a claim may exceed the prefetch

    def grow(self, groups: Sequence[int]) -> None:
        known = len(self._proxies)
        super().grow(groups)
        for proxy in self._proxies[known:]:
            proxy._receiver = _Receiver(proxy._receiver, self._check)

    def claim(self, *arguments: Any) -> Any:
        self._has_claimed = True
        return super().claim(*arguments)

    def settle(self, partition: int, action: str, span_ms: int, items: Items, *more: Any) -> Any:
        if action not in ("extend", "progress"):
            self._forget(partition, items)
        return super().settle(partition, action, span_ms, items, *more)

    def on_acked_in_transaction(self, partition: int, items: Items) -> None:
        self._forget(partition, items)
        super().on_acked_in_transaction(partition, items)

    def _forget(self, partition: int, items: Items) -> None:
        self._unsettled -= {(partition, offset) for _, first, last in items for offset in range(first, last + 1)}

    def _check(self, partition: int, runs: list[LeasedRun]) -> None:
        for leased in runs:
            offsets = range(leased.run.first_offset, leased.run.last_offset + 1)
            self._unsettled |= {(partition, offset) for offset in offsets}
        if len(self._unsettled) <= self._prefetch or self._has_claimed:
            return
        held = sorted(place for place in self._unsettled if self._is_leased(*place))
        if len(held) > self._prefetch:
            self._world.events.violation(
                f"{self.consumer_ids} has a prefetch of {self._prefetch}, and holds {held}"
            )

    def _is_leased(self, partition: int, offset: int) -> bool:
        topic = self._attachments.catalogue.topic_by_id(self.topic_id)
        if topic is None:
            return False
        name = f"{topic.name}/{partition}"
        holder = self._world.leases.certain_holder(name, offset, self._world.delivery_checker.log_ms(name))
        return holder == self._proxies[partition].consumer_id


class _Receiver:
    def __init__(self, receiver: DeliveryReceiver, check: Callable[[int, list[LeasedRun]], None]) -> None:
        self._receiver = receiver
        self._check = check

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        self._check(partition, runs)
        self._receiver.deliver(partition, runs)

    def on_closed(self, error: PlaitError) -> None:
        self._receiver.on_closed(error)
