"""The settings that all nodes of a cluster share: what there is, what it may be, and what it is when nobody says.

plait cluster set NAME=VALUE ──> command ──> catalogue ──> whoever uses it reads it there, at that moment

Only what was changed is kept, so that a later version's defaults come with it. Where a node or a topic has been
told something else by name (a flag of `plait serve`, a setting of the topic), that counts for it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from difflib import get_close_matches
from typing import Any

from cluster.admission.limits import IN_FLIGHT_BYTES, IN_FLIGHT_PUBLISHES, NODE_IN_FLIGHT_BYTES, PartitionLimits
from cluster.model.topic_settings import QUANTITY_MAX, Check, QueueSettings, Settings, whole
from cluster.placement.placer import REPLICAS_DEFAULT, REPLICAS_MAX
from plait.wire.errors import SettingInvalid

DEAD_AFTER_S_DEFAULT = 300
"""Silence after which a node is dead, unless the cluster says otherwise."""
DEAD_AFTER_S_MAX = 7 * 86_400
"""Longest such silence."""
MOVES_DEFAULT = 32
"""Groups that may be on their way to other members at a time, unless the cluster says otherwise."""
MOVES_MAX = 1_024
"""Groups that may be on their way to other members at a time, whatever the cluster says."""
MOVE_BYTES_PER_S_DEFAULT = 64 * 1_048_576
"""What one node sends in a second to replicas that are being added, unless the cluster says otherwise."""
MOVE_BYTES_PER_S_MIN = 65_536
"""The slowest that replicas can be told to be added."""
MEMORY_PERCENT_DEFAULT = 60
"""Share of its machine's memory that a node uses until it refuses publishes, unless the cluster says otherwise."""
MEMORY_PERCENT_MIN = 5
"""Smallest such share."""
FREE_DISK_BYTES_DEFAULT = 256 * 1_048_576
"""Free disk space below which a node refuses publishes, unless it or the cluster is told otherwise."""
IN_FLIGHT_BYTES_MIN = 65_536
"""Smallest limit of a partition's bytes in flight."""
IN_FLIGHT_PUBLISHES_MAX = 65_536
"""Largest limit of a partition's publishes in flight."""

Value = int | None
"""None: no limit."""


def _setting(default: Value, check: Check, unit: str, description: str, over: str = "") -> Any:
    told = {"check": check, "unit": unit, "description": description, "over": over}
    return field(default=default, metadata=told)


def _number(default: int, low: int, high: int, unit: str, description: str, over: str = "") -> Any:
    return _setting(default, whole(low, high, unit), unit, description, over)


def _limit(unit: str, description: str) -> Any:
    check = whole(1, QUANTITY_MAX, unit, optional=True)
    return _setting(None, check, unit, description, "the same setting of the topic or queue")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSettings:
    """All of them, with the values that they have now. `over`: what counts instead, where it is given by name."""

    default_replicas: int = _number(
        REPLICAS_DEFAULT,
        1,
        REPLICAS_MAX,
        "replicas",
        "Copies of each partition",
        "replicas of the topic or queue",
    )
    dead_after_s: int = _number(
        DEAD_AFTER_S_DEFAULT,
        1,
        DEAD_AFTER_S_MAX,
        "seconds",
        "A node that is silent for so long is dead: others take over what it has",
        "--dead-after-s of the node that leads the catalogue",
    )
    moves: int = _number(
        MOVES_DEFAULT,
        1,
        MOVES_MAX,
        "groups",
        "Groups that may be on their way to other nodes at a time",
    )
    move_bytes_per_s: int | None = _setting(
        MOVE_BYTES_PER_S_DEFAULT,
        whole(MOVE_BYTES_PER_S_MIN, QUANTITY_MAX, "bytes per second", optional=True),
        "bytes per second",
        "What each node sends at most to replicas that are being added; those in service are not slowed",
    )
    memory_percent: int = _number(
        MEMORY_PERCENT_DEFAULT,
        MEMORY_PERCENT_MIN,
        100,
        "percent",
        "Share of its machine's memory that a node may use before it refuses publishes",
    )
    min_free_bytes: int = _number(
        FREE_DISK_BYTES_DEFAULT,
        0,
        QUANTITY_MAX,
        "bytes",
        "Free disk space below which a node refuses publishes",
        "--storage-min-free-bytes",
    )
    partition_in_flight_bytes: int = _number(
        IN_FLIGHT_BYTES,
        IN_FLIGHT_BYTES_MIN,
        NODE_IN_FLIGHT_BYTES,
        "bytes",
        "Bytes of a partition's publishes that are proposed and not committed",
    )
    partition_in_flight_publishes: int = _number(
        IN_FLIGHT_PUBLISHES,
        1,
        IN_FLIGHT_PUBLISHES_MAX,
        "publishes",
        "A partition's publishes that are proposed and not committed",
    )
    max_backlog_records: int | None = _limit("records", "Records that may wait in each partition of a queue")
    max_backlog_bytes: int | None = _limit("bytes", "Bytes that may wait in each partition of a queue")
    max_publish_records_per_s: int | None = _limit(
        "records per second", "Records that each partition takes in a second"
    )
    max_publish_bytes_per_s: int | None = _limit("bytes per second", "Bytes that each partition takes in a second")


NAMES = tuple(each.name for each in fields(ClusterSettings))
_FIELDS = {each.name: each for each in fields(ClusterSettings)}


class SharedSettings:
    """The cluster's, and which of them were changed. Changed by the catalogue alone."""

    def __init__(self) -> None:
        self.values = ClusterSettings()
        self._changed: dict[str, Value] = {}

    def change(self, values: Mapping[str, Any], reset: Sequence[Any]) -> bool:
        """Give these values to some, and others their defaults. Whether that changes anything.

        Raises SettingInvalid, having changed nothing.
        """
        given = checked(values, reset)
        wanted = {name: value for name, value in {**self._changed, **given}.items() if name not in reset}
        if wanted == self._changed:
            return False
        self._become(wanted)
        return True

    def is_changed(self, name: str) -> bool:
        """Whether it was given a value, and so does not follow its default."""
        return name in self._changed

    def describe(self) -> list[dict[str, Any]]:
        """All of them for people: name, value, default, unit, what it does, and what counts instead."""
        return [
            {
                "name": name,
                "value": getattr(self.values, name),
                "default": each.default,
                "changed": self.is_changed(name),
                "unit": each.metadata["unit"],
                "description": each.metadata["description"],
                "over": each.metadata["over"],
            }
            for name, each in _FIELDS.items()
        ]

    def _become(self, changed: Mapping[str, Value]) -> None:
        self._changed = {name: changed[name] for name in NAMES if name in changed}
        given: dict[str, Any] = dict(self._changed)
        self.values = ClusterSettings(**given)

    # snapshots

    def plain(self) -> dict[str, Value]:
        """All that was changed; equal states give equal ones."""
        return dict(self._changed)

    def become(self, changed: Mapping[str, Value]) -> None:
        """What `plain` gave."""
        self._become(changed)


def limits_of(settings: Settings, shared: ClusterSettings) -> PartitionLimits:
    """What a partition takes of a topic or queue with these settings, in a cluster with those."""
    queue = settings if isinstance(settings, QueueSettings) else None
    return PartitionLimits(
        in_flight_bytes=shared.partition_in_flight_bytes,
        in_flight_publishes=shared.partition_in_flight_publishes,
        backlog_records=(queue.max_backlog_records or shared.max_backlog_records) if queue else None,
        backlog_bytes=(queue.max_backlog_bytes or shared.max_backlog_bytes) if queue else None,
        records_per_s=settings.max_publish_records_per_s or shared.max_publish_records_per_s,
        bytes_per_s=settings.max_publish_bytes_per_s or shared.max_publish_bytes_per_s,
        overflow=queue.overflow if queue else "refuse",
    )


def checked(values: Mapping[str, Any], reset: Sequence[Any]) -> dict[str, Value]:
    """The values, if all may be had. Raises SettingInvalid."""
    for name in (*values, *reset):
        if name not in _FIELDS:
            raise SettingInvalid(_unknown(name))
        if name in values and name in reset:
            raise SettingInvalid(f"setting {name} is given a value, and is to have its default: say one")
    return {name: _FIELDS[name].metadata["check"](name, value) for name, value in values.items()}


def _unknown(name: object) -> str:
    if not isinstance(name, str):
        return f"the name of a setting is a text, not {name!r:.60}"
    near = get_close_matches(name, NAMES, n=1, cutoff=0.5)
    hint = f"did you mean {near[0]}?" if near else f"known are {', '.join(NAMES)}"
    return f"the cluster has no setting {name!r:.60}: {hint}"
