"""Replicates queue settings, and keeps a leader with a stale catalogue from serving under old settings.

A partition confirms a settings change by writing the catalogue version to its log. A later leader serves only once
its node has that version. Otherwise it could deliver from a paused queue, or trim records that must now be kept.

A new leader whose catalogue stays behind tries to hand its leadership to another voter, preferably one that has
caught up with the log.

`context.features()` is the cluster's feature level. A rule is used only from the level at which all nodes know it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings, has_dead_letter_target
from cluster.placement.reasons import LeaderReason
from node.delivery.record_state import DeliveryRules
from node.partition.context import PartitionContext
from node.raft_groups.controlled_shutdown import choose_successor
from node.state.commands import dead_letters, queues
from node.state.dead_letter_outbox import VIA_EXCHANGE
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.tenants import BY_KEY, BY_SQS_GROUP, SQS_FIFO_SUFFIX
from replication.group.driver import Group
from replication.machine.interface import RoleChange

CATALOGUE_POLL_MS = 20
"""Interval at which a new leader checks whether its node's catalogue has caught up."""
CATALOGUE_POLLS_MAX = 25
"""Number of failed catalogue checks after which a new leader tries to transfer its leadership."""


class SettingsBarrier:
    """Keeps a new leader from serving until its node's metadata includes the partition's latest settings."""

    __slots__ = ("_context", "_state", "_waiting")

    def __init__(self, context: PartitionContext, state: PartitionState) -> None:
        self._context = context
        self._state = state
        self._waiting: RoleChange | None = None

    def effective_role(
        self, change: RoleChange, group: Group, on_ready: Callable[[RoleChange], None]
    ) -> RoleChange:
        """Return `change`, marked as not ready if the catalogue is behind.

        In that case `on_ready` is called once the catalogue catches up, unless the role changes first.
        """
        self._waiting = change if change.ready and self._is_behind() else None
        if self._waiting is None:
            return change
        self._context.tasks.spawn("wait for catalogue", self._wait, change, group, on_ready)
        return replace(change, ready=False)

    def close(self) -> None:
        """Cancel any delayed role change."""
        self._waiting = None

    def _is_behind(self) -> bool:
        return self._context.catalogue_version() < self._state.barrier_version

    async def _wait(self, change: RoleChange, group: Group, on_ready: Callable[[RoleChange], None]) -> None:
        clock = self._context.clock
        attempts: Counter[int] = Counter()  # leadership transfers tried, by node
        polls = 0
        while self._waiting is change and self._is_behind():
            polls += 1
            if polls % CATALOGUE_POLLS_MAX == 0:
                successor = choose_successor(group, may_lead=lambda node: True, offers=attempts)
                if successor:
                    assert successor.voter, "only a voter can take over the leadership"
                    attempts[successor.node] += 1
                    # Success arrives as a role change.
                    self._context.move_leader(group, successor.replica, LeaderReason.STALE_CATALOGUE)
            await clock.sleep_ms(CATALOGUE_POLL_MS)
        if self._waiting is change:
            on_ready(change)


def configure_commands(
    topic: Topic, state: PartitionState, context: PartitionContext, has_sqs_groups: bool = False
) -> list[list[Any]]:
    """Build the commands that bring a queue's replicated rules and dead-letter target in line with its settings.

    The list is empty if the state was configured from a newer catalogue than this node has.
    """
    settings = topic.settings
    outbox = state.outbox
    version = context.catalogue_version()
    # The command that sets the dead-letter target also records the catalogue version of all these settings.
    if not isinstance(settings, QueueSettings) or version < outbox.target.version:
        return []
    has_dead_letter_queue = has_dead_letter_target(settings)
    rules = DeliveryRules(settings.max_deliveries or 0, has_dead_letter_queue, settings.expired == "dead-letter")
    if topic.restore is not None:
        rules = rules._replace(keeps_expired=True)  # a restored queue's expiry is paused
    # `keeps_unmoved`: messages that reach `max_deliveries` stay in the queue if the dead-letter queue is missing.
    keeps_unmoved = settings.rules.keeps_unmoved
    if keeps_unmoved and settings.dead_letter and context.topic(settings.dead_letter) is None:
        # As in SQS, messages stay deliverable while their dead-letter queue does not exist.
        rules = rules._replace(max_deliveries=0)  # no limit
    retry = settings.rules.delayed_retry
    rules = rules.with_supported(
        context.features(),
        fair_by=settings.fair_by or _default_fair_by(topic, state, has_sqs_groups),
        strict_priorities=settings.rules.has_strict_priorities,
        retry_type=retry.type,
        retry_min_ms=retry.min_ms,
        retry_max_ms=retry.max_ms,
    )
    commands: list[list[Any]] = []
    if rules != state.shared[QUEUE_SUBSCRIPTION].rules:
        commands.append(queues.configure(QUEUE_SUBSCRIPTION, rules.encoded()))
    # Dead letters wait in the outbox until they move to the target: a named queue, or wherever an exchange routes
    # them (VIA_EXCHANGE). An empty name means that there is no target.
    target = settings.dead_letter or (VIA_EXCHANGE if has_dead_letter_queue else "")
    # `set_target` is needed in three cases:
    # - The rules have changed. It records the catalogue version that they come from.
    # - The target has changed.
    # - Dead letters are waiting without a target. Each such command discards or requeues a chunk of them.
    has_stranded_dead_letters = outbox.has_head and not target
    if commands or target != outbox.target.queue or has_stranded_dead_letters:
        commands.append(dead_letters.set_target(target, version, keeps_unmoved))
    return commands


def _default_fair_by(topic: Topic, state: PartitionState, has_sqs_groups: bool) -> str:
    """Return `fair_by` for a queue whose settings have none, or "" if the queue is not fair.

    In a *fair* queue, tenants take turns, and `fair_by` says where a message names its tenant. An SQS standard
    queue becomes fair only with its first MessageGroupId, and stays so. That is because the leader of a fair queue
    must read the backlog to find the tenants.
    """
    if isinstance(topic.settings, QueueSettings) and topic.settings.max_deliver_records_per_key_per_s:
        return BY_KEY
    if topic.name.endswith(SQS_FIFO_SUFFIX):
        return ""
    is_fair_already = state.shared[QUEUE_SUBSCRIPTION].rules.fair_by == BY_SQS_GROUP
    return BY_SQS_GROUP if has_sqs_groups or is_fair_already else ""
