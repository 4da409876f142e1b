"""What a partition does by the settings of its queue or topic: whether and how fast it serves, what it keeps.

    paused? ──> rate? ──> room: so many records may be leased now ──> node/dispatch/dispatcher.py chooses whom to give what
                                                                       └──> LEASE, or softly (node/dispatch/soft_leases.py)

Soft state of the leader: a new one begins with a full bucket.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Any

import structlog

from cluster.admission.outcomes import Evict
from cluster.admission.rates import TokenBucket
from cluster.catalogue.topics import Topic
from cluster.model.features import DEPTH_FEATURE, SPECIALS_FEATURE
from cluster.model.topic_settings import QueueSettings, Settings
from node.delivery.record_state import Rules
from node.dispatch.command_chunks import ENTRY_RANGES_MAX, Waiting
from node.dispatch.dispatcher import ROOM_MAX, Consumers
from node.dispatch.soft_leases import SoftLease
from node.partition.context import PartitionContext
from node.partition.publish import Publishing
from node.records.entries import Command
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from replication.runtime.environment import Clock

_logger = structlog.get_logger("plait.partition")

LETTERS_KEPT_TIMES = 2
"""How many times what its retention keeps a topic has at the most, in time and bytes, while dead letters wait."""

TRIMS_MAX = 1_000
"""Steps in which a topic's retention takes at a time what it does not keep: the next look goes on from there."""


def configuring(topic: Topic, state: PartitionState, context: PartitionContext) -> list[list[Any]]:
    """The commands that have all replicas go by a queue's settings, as far as they do not.

    None where they go by those of a newer catalogue: this node has not heard yet of what was changed."""
    settings, outbox = topic.settings, state.outbox
    version = context.catalogue_version()
    if not isinstance(settings, QueueSettings) or version < outbox.direction.version:
        return []
    features = context.features()
    has_letters = settings.dead_letter is not None
    rules = Rules(settings.max_deliveries or 0, has_letters, settings.expired == "dead-letter")
    commands: list[list[Any]] = []
    if rules != state.shared[QUEUE_SUBSCRIPTION].rules and features >= SPECIALS_FEATURE:
        commands.append([Command.CONFIGURE, QUEUE_SUBSCRIPTION, list(rules)])
    target = settings.dead_letter or ""
    if (commands or target != outbox.direction.queue or (outbox and not target)) and features >= DEPTH_FEATURE:
        commands.append([Command.DIRECT, target, version])
    return commands


def evicting(state: PartitionState, outcome: Evict, publishing: Publishing) -> list[Any]:
    """The command that makes place in a full queue: the oldest records go, or move to the dead-letter queue.

    Never the new ones themselves, which are proposed next: when all others are held, the queue is over its limit
    until they are not. Nor more than there is too much when that is applied: what comes may be a duplicate, and
    the size of what goes is known only then."""
    by_bytes = -(-outcome.size_bytes // max(1, state.mean_record_bytes()))
    what = Command.DEAD_LETTER if outcome.to_dead_letter else Command.DROP
    keeps = [outcome.keeps] if publishing.features() >= DEPTH_FEATURE else []
    return [what, QUEUE_SUBSCRIPTION, max(outcome.records, by_bytes), publishing.proposed_next, *keeps]


def trimming(topic: Topic, state: PartitionState, stamp_ms: int) -> list[list[Any]]:
    """The commands that take what a topic's retention does not keep, a part each.

    Dead letters that wait hold it up until there is LETTERS_KEPT_TIMES as much as it keeps."""
    commands: list[list[Any]] = [
        [Command.TRIM, each] for each in _on_the_way(state, state.retention_point(topic.settings, stamp_ms))
    ]
    lost = state.retention_point(topic.settings, stamp_ms, LETTERS_KEPT_TIMES)
    for name, subscribed in state.subscribed.items() if commands else ():
        first = subscribed.outbox.first_offset(lost)
        if first < lost:
            _logger.warning(
                "dead letters lost, nobody takes them", topic=topic.name, subscription=name, first=first
            )
            commands[0] = [Command.TRIM_LETTERS, commands[0][1], lost]
            break
    return commands


def _on_the_way(state: PartitionState, start_offset: int) -> Iterator[int]:
    """Where a topic's log may begin, one after the other, until it does so there: between two of these offsets its
    subscriptions have no more exceptions than one log entry may go through."""
    at, runs = state.start_offset, max(1, ENTRY_RANGES_MAX // max(1, len(state.shared)))
    for _ in range(TRIMS_MAX):
        if at >= start_offset:
            return
        at = min([start_offset, *(shared.window.behind_runs(at, runs) for shared in state.shared.values())])
        yield at


def returning(
    state: PartitionState, attached: Consumers, newest_start: Callable[[int], int]
) -> tuple[list[list[Any]], bool]:
    """The commands that give back what consumers of lives of nodes hold that are over, and whether some are spared
    for now: who is attached is not gone, though its node be taken for dead. `newest_start`: see Whereabouts."""

    def over(consumers: Iterable[str]) -> set[int]:
        lives = {tuple(int(part) for part in consumer.split(".")[:2]) for consumer in consumers}
        return {node for node, life in lives if life < newest_start(node)}

    gone = over(chain(state.usage.consumers, attached.soft.holders()))
    gone.update(*(over(shared.consumers()) for shared in state.shared.values()))
    spared = gone & over(attached.ids())
    return [[Command.NODE_RESTARTED, node, newest_start(node)] for node in sorted(gone - spared)], bool(spared)


class Serving:
    """Of one partition."""

    def __init__(self, settings: Settings, clock: Clock) -> None:
        self._clock = clock
        self.paused = False
        """Nothing is leased to anybody."""
        self.single = False
        """One consumer is served, and no other."""
        self.soft = False
        """Leases are soft where they can be (node/dispatch/soft_leases.py)."""
        self._bucket: TokenBucket | None = None
        self.next_ns: int | None = None
        """When more may be leased, if the rate was in the way."""
        self.go_by(settings)

    def go_by(self, settings: Settings) -> None:
        """These are the settings from now on."""
        queue = settings if isinstance(settings, QueueSettings) else QueueSettings()
        self.paused, self.single = queue.paused, queue.single_active_consumer
        self.soft = queue.leases == "soft"
        self.next_ns = None
        rate = queue.max_deliver_records_per_s
        if rate != (self._bucket.rate_per_s if self._bucket is not None else None):
            self._bucket = TokenBucket(rate, self._clock.monotonic_ns()) if rate else None

    def room(self) -> int:
        """How many records may be leased now."""
        if self.paused:
            return 0
        if self._bucket is None:
            return ROOM_MAX
        now_ns = self._clock.monotonic_ns()
        room = self._bucket.available(now_ns)
        self.next_ns = None if room else now_ns + self._bucket.whole_ns(now_ns)
        return room

    def grant(
        self, consumers: Consumers, publishing: Publishing, state: PartitionState, settings: Settings
    ) -> tuple[list[Waiting], list[SoftLease]]:
        """Choose what to lease now: the commands for it, or what needs none once this replica is known to lead."""
        consumers.now_ms, consumers.retry_ms = publishing.stamp_ms, None
        if not consumers or not (room := self.room()):
            return [], []
        softly = self.soft and consumers.soft.is_open
        next_offset = state.next_offset if softly else publishing.leasable_next
        grants = consumers.choose(next_offset, state.mean_record_bytes(), room, single=self.single)
        self.took(sum(grant.records for grant in grants))
        chosen = [
            SoftLease(
                grant,
                state.shared[grant.consumer.subscription],
                grant.consumer.lease_ms or settings.lease_ms,
                publishing.stamp_ms,
                grant.records,
            )
            for grant in grants
        ]
        return ([], chosen) if softly else ([_in_the_log(consumers, each) for each in chosen], [])

    def lease_softly(self, consumers: Consumers, question: int, *, leads: bool) -> list[Waiting]:
        """A majority has answered, or nobody has: deliver what waited for that. Returns the commands for what the
        log has to decide after all."""
        commands: list[Waiting] = []
        for lease in consumers.soft.answered(question):
            if lease.grant.consumer.detached:
                consumers.not_leased(lease.grant)
            elif leads and consumers.soft.begin(lease):
                consumers.leased_softly(lease.grant)
            else:
                commands.append(_in_the_log(consumers, lease))
        return commands

    def took(self, records: int) -> None:
        """So many of them are about to be leased."""
        if self._bucket is not None and records:
            self._bucket.take(records, self._clock.monotonic_ns())


def _in_the_log(consumers: Consumers, lease: SoftLease) -> Waiting:
    consumer, ranges = lease.grant.consumer, lease.grant.ranges
    command = [Command.LEASE, consumer.subscription, consumer.consumer_id, lease.lease_ms, ranges]
    return command, partial(consumers.answered, lease.grant)
