"""Works out what a change would do to queues and topics, without making it (`Broker.previews`)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

from msgspec import Struct

from cluster.catalogue.cluster_settings import SharedSettings, limits_of
from cluster.catalogue.kafka_defaults import with_defaults
from cluster.catalogue.topics import Topic
from cluster.model.features import LEVEL_8, check_features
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
from node.broker.service import BrokerService
from node.rpc.queues import ForecastRpc
from plait.wire.errors import PlaitError
from replication.runtime.pacing import ITEMS_PER_CHECK, paced

ROWS_MAX = 1_000
ASKED_TOGETHER = 64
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
    """None if a partition is unavailable, or a node is not upgraded yet."""
    removed: int | None
    """The stored messages that would go."""
    note: str
    at_risk: int = 0
    """The other stored messages, if they can all go soon afterwards. `note` says why."""


class Preview(Struct, frozen=True):
    affected: int
    removed: int
    at_risk: int
    unavailable: int
    """The affected queues and topics whose messages could not be counted."""
    queues: list[Effect]
    """Up to ROWS_MAX queues and topics, those that lose the most first."""


class Previews(BrokerService):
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
        topic, catalogue = self._resolver.find(key), self._catalogue
        check_applicable(topic.kind, values)
        declared = settings_changed(topic.kind, topic.declared, values, self._limits.max_record_bytes)
        return self._change(topic, declared, catalogue.definitions.policies, catalogue.shared_settings)

    async def count(self, changes: Sequence[Change]) -> list[Effect]:
        """Ask the partitions' leaders."""
        effects = []
        for start in range(0, len(changes), ASKED_TOGETHER):
            asked = [
                self._spawn("preview", self._effect(*each)) for each in changes[start : start + ASKED_TOGETHER]
            ]
            effects += [await each.wait() for each in asked]
        return effects

    async def _changes(self, policies: Policies, shared: SharedSettings) -> list[Change]:
        topics = paced(
            self._clock, [each for each in self._catalogue.topics() if not each.internal], ITEMS_PER_CHECK
        )
        return [found async for each in topics for found in self._change(each, each.declared, policies, shared)]

    def _change(
        self, topic: Topic, declared: Settings, policies: Policies, shared: SharedSettings
    ) -> list[Change]:
        found = with_defaults(declared, policies.overlay(topic.name, declared), shared.to_snapshot())
        old = with_limits(topic.settings, self._catalogue.shared_settings)
        new = with_limits(found.effective if found else declared, shared)
        return [] if old is new or old == new else [Change(topic, old, new)]

    async def _effect(self, topic: Topic, old: Settings, new: Settings | None) -> Effect:
        before, after = _shown(old), _shown(new or old)
        changes = {name: (before[name], value) for name, value in after.items() if value != before[name]}
        with suppress(PlaitError):
            check_features(LEVEL_8, self._catalogue.features)
            request = ForecastRpc(settings_to_store(new or old))
            counts = await self._ask_available(topic, request, len(topic.groups))
            stored, removed, estimated = (
                sum(each[name] for each in counts.values()) for name in ("stored", "removed", "estimated")
            )
            if new is None:
                return Effect(topic.name, topic.kind, changes, stored, stored, "deleted")
            risk = _risk(changes) if may_discard(old, new) else ""
            is_moved = removed and after.get("overflow") == "dead-letter"
            notes = risk, _DEAD_LETTERED if is_moved else "", "an estimate" if estimated else ""
            at_risk = stored - removed if risk else 0
            return Effect(
                topic.name, topic.kind, changes, stored, removed, "; ".join(filter(None, notes)), at_risk
            )
        return Effect(topic.name, topic.kind, changes, None, None, "unavailable, so not counted")


def summarize(effects: list[Effect]) -> Preview:
    rows = sorted(effects, key=lambda each: (-(each.removed or 0), -each.at_risk, not each.note, each.name))
    counted = [each.removed for each in rows if each.removed is not None]
    return Preview(
        len(rows), sum(counted), sum(each.at_risk for each in rows), len(rows) - len(counted), rows[:ROWS_MAX]
    )


def with_limits(settings: Settings, shared: SharedSettings) -> Settings:
    cluster = shared.values
    if not isinstance(settings, QueueSettings) or not (cluster.max_backlog_records or cluster.max_backlog_bytes):
        return settings
    limits = limits_of(settings, cluster)
    return replace(settings, max_backlog_records=limits.backlog_records, max_backlog_bytes=limits.backlog_bytes)


def _shown(settings: Settings) -> dict[str, Any]:
    return settings_to_mapping(settings) | {
        "attributes": None,
        "consumer_timeout_ms": settings.rules.consumer_timeout_ms,
    }


def _risk(changes: Mapping[str, tuple[Any, Any]]) -> str:
    if any(changes[name][1] for name in changes.keys() & {"expires_ms", "auto_delete"}):
        return "deleted with all its messages once it is unused"
    if "cleanup" in changes and "compact" in changes["cleanup"][1]:
        return "compaction will keep only the last record of each key"
    return ""
