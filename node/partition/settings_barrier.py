"""Settings that a partition has confirmed hold under every later leader, however far its catalogue is behind.

    Heed(17) ──> HEED 17 in the partition's log ──> a new leader whose node knows 16 serves when that knows 17

By the former settings it would deliver from a paused queue, or remove what a topic is to keep by now.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from cluster.admission.rates import NS_PER_MS
from cluster.catalogue.topics import Topic
from cluster.model.features import DEPTH_FEATURE, SPECIALS_FEATURE
from cluster.model.topic_settings import QueueSettings
from node.delivery.record_state import Rules
from node.groups.controlled_shutdown import choose_heir
from node.partition.context import PartitionContext
from node.records.entries import Command
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from replication.group.driver import Group
from replication.machine.interface import RoleChange

CATALOGUE_LOOK_MS = 20
"""How often a leader that waits for its node's catalogue looks whether that has caught up."""
CATALOGUE_LOOKS_MAX = 25
"""Looks in vain after which it asks another replica to lead."""


class Heeding:
    """Of one replica: stands between the role that its group gives it, and the one that it takes."""

    __slots__ = ("_context", "_state", "_waiting")

    def __init__(self, context: PartitionContext, state: PartitionState) -> None:
        self._context = context
        self._state = state
        self._waiting: RoleChange | None = None

    def role_for_now(self, change: RoleChange, group: Group, later: Callable[[RoleChange], None]) -> RoleChange:
        """That one; or a leader that is not ready, and `later` is told when it is, if it still leads."""
        self._waiting = change if change.ready and self._is_behind() else None
        if self._waiting is None:
            return change
        self._context.tasks.spawn("heeding", self._wait, change, group, later)
        return replace(change, ready=False)

    def close(self) -> None:
        """The replica takes no role any more."""
        self._waiting = None

    def _is_behind(self) -> bool:
        return self._context.catalogue_version() < self._state.heeded_version

    async def _wait(self, change: RoleChange, group: Group, later: Callable[[RoleChange], None]) -> None:
        clock, asked, looks = self._context.clock, Counter[int](), 0
        while self._waiting is change and self._is_behind():
            looks += 1
            if looks % CATALOGUE_LOOKS_MAX == 0 and (heir := choose_heir(group, lambda node: True, asked)):
                asked[heir.node] += 1
                group.transfer(heir.replica)  # whether it works shows in the next role
            await clock.sleep_until(clock.monotonic_ns() + CATALOGUE_LOOK_MS * NS_PER_MS)
        if self._waiting is change:
            later(change)


def configure_commands(topic: Topic, state: PartitionState, context: PartitionContext) -> list[list[Any]]:
    """Build the commands that bring a queue's replicated rules and dead-letter target in line with its settings.

    The list is empty if the state was configured from a newer catalogue than this node has.
    """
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
