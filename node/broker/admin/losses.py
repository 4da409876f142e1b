"""Counts what a purge or a deletion would lose, and puts it into words (`Broker.losses`)."""

from __future__ import annotations

from contextlib import suppress

from msgspec import Struct

from cluster.catalogue.topics import Topic
from node.broker.admin.previews import Change, Previews
from node.broker.auto_delete.dead_letter_drain import DeadLetterDrain
from node.broker.results import SubscriptionInfo
from node.broker.service import BrokerContext, BrokerService
from node.rpc.partition import DescribeRpc
from plait.common.plural import plural
from plait.wire.errors import PlaitError


class Loss(Struct, frozen=True):
    """What an action would lose. `messages` is null if they cannot be counted."""

    messages: int | None
    summary: str
    consequences: list[str] = []
    """A sentence on each further effect on the item itself."""
    dependents: list[str] = []
    """A sentence on each effect on another item, such as on a queue whose dead letters come here."""


class PurgeLoss(Loss, frozen=True, kw_only=True):
    """To purge only the messages that were counted, pass `before` with the purge."""

    before: list[tuple[int, int]]
    """Each partition that has a leader, with its first offset to keep."""


class Losses(BrokerService):
    def __init__(self, context: BrokerContext, previews: Previews) -> None:
        super().__init__(context)
        self._previews = previews
        self._drain = DeadLetterDrain(context)

    async def of_purge(self, key: str, leased: bool) -> PurgeLoss:
        await self._metadata.read_barrier(key)
        queue = self._resolver.find(key, "queue")
        answers = await self._ask_available(queue, DescribeRpc())
        partitions = [stats.partition for stats in answers.values()]
        in_flight = sum(partition["leased"] for partition in partitions)
        waiting = sum(partition["backlog_records"] for partition in partitions) - in_flight
        summary = f"This deletes {plural(waiting, 'waiting message')}"
        summary += f", and {in_flight:,} in flight." if leased else "."
        consequences = []
        if in_flight and not leased:
            consequences.append(f"It keeps {plural(in_flight, 'message')} in flight, unless requeued first.")
        if missing := len(queue.groups) - len(answers):
            consequences.append(f"It leaves out {plural(missing, 'partition')} without a leader.")
        before = [(number, stats.partition["end"]) for number, stats in answers.items()]
        return PurgeLoss(waiting + in_flight if leased else waiting, summary, consequences, before=before)

    async def of_deletion(self, key: str) -> Loss:
        await self._metadata.read_barrier(key)
        topic = self._resolver.find(key)
        (effect,) = await self._previews.count([Change(topic, topic.settings, new=None)])
        if effect.removed is None:
            return Loss(None, f"This deletes the {topic.kind} with all its messages, which cannot be counted now.")
        dead_letters = await self._drain.count(topic)
        messages = effect.removed - dead_letters if topic.kind == "queue" else effect.removed
        summary = f"This deletes the {topic.kind} with {plural(max(0, messages), 'message')} and its bindings."
        return Loss(max(0, messages), summary, [*_on_dead_letters(dead_letters), *await self._on_users(topic)])

    async def of_subscription(self, key: str, name: str, info: SubscriptionInfo, *, deletes: bool) -> Loss:
        """`name` is the subscription's key. Unless this `deletes` the subscription, it is a purge."""
        backlog = info.backlog_records or info.lag_records or 0
        is_counted = not (info.unavailable or info.failure)
        messages = plural(backlog, "message") if is_counted else "all its messages"
        if deletes:
            summary = f"This deletes the subscription, which has yet to consume {messages}."
        else:
            summary = f"The subscription skips {messages}, including those in flight, and any that arrive first."
        consequences = ["The topic keeps them for other subscriptions."]
        if deletes and info.kind == "shared":
            consequences += _on_dead_letters(await self._drain.count(self._resolver.find(key), name))
        return Loss(backlog if is_counted else None, summary, consequences)

    async def _on_users(self, topic: Topic) -> list[str]:
        if topic.kind == "topic":
            return ["Its subscriptions and its groups' offsets are deleted too."]
        with suppress(PlaitError):
            answers = await self._ask_available(topic, DescribeRpc())
            if consumers := max(stats.partition["consumers"] for stats in answers.values()):
                return [f"It ends {plural(consumers, 'consumer')}."]
        return []


def _on_dead_letters(count: int) -> list[str]:
    if not count:
        return []
    return [
        f"It has {plural(count, 'dead letter')} that its dead-letter target has yet to store. The deletion is "
        "refused unless they can move there first."
    ]
