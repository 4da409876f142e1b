"""Works out what a change would do to queues and topics, without making it (`Broker.previews`).

A queue's *effective* settings are its declared ones under the overlay. `SharedSettings` are the cluster-wide ones.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

from msgspec import Struct

from cluster.catalogue.cluster_settings import SharedSettings, limits_of
from cluster.catalogue.kafka_defaults import with_defaults
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import (
    QueueSettings,
    Settings,
    check_applicable,
    settings_changed,
    settings_to_mapping,
    settings_to_store,
)
from cluster.policies.settings import may_discard
from cluster.policies.table import Policies
from node.broker.auto_delete.dead_letter_drain import DeadLetterDrain
from node.broker.service import BrokerContext, BrokerService
from node.rpc.queues import ForecastRpc
from plait.wire.errors import PlaitError
from replication.runtime.pacing import ITEMS_PER_CHECK, paced

ROWS_MAX = 1_000
ASKED_TOGETHER = 64
"""How many queues and topics are counted concurrently."""
_DEAD_LETTERED = "dead-lettered, which can evict messages from a target that has a limit"


class Change(NamedTuple):
    topic: Topic
    old: Settings
    new: Settings | None
    """None if the queue or topic would be deleted."""


class Effect(Struct, frozen=True):
    name: str
    kind: str
    changes: dict[str, tuple[Any, Any]]
    """The old and the new value of each setting."""
    messages: int | None
    """None if a partition is unavailable."""
    removed: int | None
    """The stored messages that would go."""
    note: str
    at_risk: int = 0
    """The messages that would stay at first, but that the new settings may remove later. `note` says how."""


class Preview(Struct, frozen=True):
    affected: int
    removed: int
    at_risk: int
    unavailable: int
    """The affected queues and topics whose messages could not be counted."""
    queues: list[Effect]
    """Up to ROWS_MAX queues and topics, those that lose the most first."""


class Previews(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._drain = DeadLetterDrain(context)

    async def of_policies(self, policies: Policies) -> list[Change]:
        return await self._changes(policies, self._catalogue.shared_settings)

    async def of_cluster_settings(self, values: Mapping[str, Any], reset: Sequence[str]) -> list[Change]:
        await self._metadata.read_barrier()
        shared = SharedSettings()
        shared.restore(self._catalogue.shared_settings.to_snapshot())
        shared.change(values, reset)
        return await self._changes(self._catalogue.definitions.policies, shared)

    async def of_settings(self, key: str, values: Mapping[str, Any]) -> list[Change]:
        await self._metadata.read_barrier()
        topic = self._resolver.find(key)
        catalogue = self._catalogue
        check_applicable(topic.kind, values)
        declared = settings_changed(topic.kind, topic.declared, values, self._limits.max_record_bytes)
        return self._change(topic, declared, catalogue.definitions.policies, catalogue.shared_settings)

    async def count(self, changes: Sequence[Change]) -> list[Effect]:
        """Ask the partitions' leaders how many messages each change would remove."""
        effects = []
        for start in range(0, len(changes), ASKED_TOGETHER):
            batch = changes[start : start + ASKED_TOGETHER]
            promises = [self._spawn("preview", self._effect(topic, old, new)) for topic, old, new in batch]
            effects += [await promise.wait() for promise in promises]
        return effects

    async def _changes(self, policies: Policies, shared: SharedSettings) -> list[Change]:
        topics = [topic for topic in self._catalogue.topics() if not topic.internal]
        changes = []
        async for topic in paced(self._clock, topics, ITEMS_PER_CHECK):
            changes += self._change(topic, topic.declared, policies, shared)
        return changes

    def _change(
        self, topic: Topic, declared: Settings, policies: Policies, shared: SharedSettings
    ) -> list[Change]:
        """Return the one change of a topic's effective settings under `policies` and `shared`, or else []."""
        # An overlay holds the settings in effect once policies, and then the cluster's defaults, are applied to
        # the declared ones. It is None if nothing applies.
        policy_overlay = policies.overlay(topic.name, declared)
        overlay = with_defaults(declared, policy_overlay, shared.to_snapshot())
        old = with_limits(topic.settings, self._catalogue.shared_settings)
        new = with_limits(overlay.effective if overlay else declared, shared)
        return [] if old is new or old == new else [Change(topic, old, new)]

    async def _effect(self, topic: Topic, old: Settings, new: Settings | None) -> Effect:
        """Compare the settings and count the messages that would go. `new` is None for a deletion."""
        before = _shown(old)
        after = _shown(new or old)
        changes = {name: (before[name], value) for name, value in after.items() if value != before[name]}
        with suppress(PlaitError):  # on an error, the last statement reports the topic as unavailable
            request = ForecastRpc(settings_to_store(new or old))
            partition_count = len(topic.groups)  # one Raft group per partition
            # A partial count would mislead, so this raises unless every partition answers.
            counts = await self._ask_available(topic, request, needed=partition_count)
            stored = sum(forecast["stored"] for forecast in counts.values())
            removed = sum(forecast["removed"] for forecast in counts.values())
            is_estimate = any(forecast["estimated"] for forecast in counts.values())
            if new is None:
                if topic.kind == "queue":  # a topic's count already has the records of its dead letters
                    stored += await self._drain.count(topic)
                return Effect(topic.name, topic.kind, changes, messages=stored, removed=stored, note="deleted")
            risk = _risk(changes) if may_discard(old, new) else ""
            notes = [risk] if risk else []
            if removed and after.get("overflow") == "dead-letter":
                notes.append(_DEAD_LETTERED)
            if is_estimate:
                notes.append("an estimate")
            at_risk = stored - removed if risk else 0
            return Effect(topic.name, topic.kind, changes, stored, removed, "; ".join(notes), at_risk)
        return Effect(
            topic.name, topic.kind, changes, messages=None, removed=None, note="unavailable, so not counted"
        )


def summarize(effects: list[Effect]) -> Preview:
    rows = sorted(effects, key=_worst_first)
    counted = [effect.removed for effect in rows if effect.removed is not None]
    return Preview(
        affected=len(rows),
        removed=sum(counted),
        at_risk=sum(effect.at_risk for effect in rows),
        unavailable=len(rows) - len(counted),
        queues=rows[:ROWS_MAX],
    )


def _worst_first(effect: Effect) -> tuple[int, int, bool, str]:
    """Sort by the messages removed, then by those at risk, then those with a note first, and then by name."""
    removed = effect.removed or 0
    return -removed, -effect.at_risk, not effect.note, effect.name


def with_limits(settings: Settings, shared: SharedSettings) -> Settings:
    """Return a queue's settings with the cluster-wide backlog limits applied."""
    cluster = shared.values
    if not isinstance(settings, QueueSettings) or not (cluster.max_backlog_records or cluster.max_backlog_bytes):
        return settings
    limits = limits_of(settings, cluster)
    return replace(settings, max_backlog_records=limits.backlog_records, max_backlog_bytes=limits.backlog_bytes)


def _shown(settings: Settings) -> dict[str, Any]:
    """Return the settings that a preview compares.

    The protocol-specific `attributes` are blanked out, except for AMQP's consumer timeout.
    """
    return settings_to_mapping(settings) | {
        "attributes": None,
        "consumer_timeout_ms": settings.rules.consumer_timeout_ms,
    }


def _risk(changes: Mapping[str, tuple[Any, Any]]) -> str:
    """Return why the changed settings could remove more messages later, or ""."""
    new_values = {name: new for name, (_, new) in changes.items()}
    if new_values.get("expires_ms") or new_values.get("auto_delete"):
        return "deleted with all its messages once it is unused"
    if "compact" in new_values.get("cleanup", ""):
        return "compaction will keep only the last record of each key"
    return ""
