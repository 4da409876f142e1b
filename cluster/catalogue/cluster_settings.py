"""Cluster-wide settings (`plait cluster set`), with their defaults and valid ranges.

Only explicit values are stored, so an upgrade brings its new defaults. A `plait serve` flag or topic setting takes
precedence over the cluster setting.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from difflib import get_close_matches
from typing import Any

from cluster.admission.limits import IN_FLIGHT_BYTES, IN_FLIGHT_PUBLISHES, NODE_IN_FLIGHT_BYTES, PartitionLimits
from cluster.model.features import LEVEL_3, LEVEL_7, LEVEL_9, LEVEL_10
from cluster.model.topic_settings import (
    LEASE_MS_MAX,
    LEASE_MS_MIN,
    REPLICAS_MAX,
    RETENTION_MS_DEFAULT,
    TOMBSTONE_MS_DEFAULT,
    Check,
    IntegerCheck,
    QueueSettings,
    Settings,
)
from cluster.placement.placer import REPLICAS_DEFAULT
from plait.wire.errors import SettingInvalid
from plait.wire.setting_limits import QUANTITY_MAX

SILENCE_MS_DEFAULT = 1_000
"""Default and minimum time before a silent node counts as down. A node's stalls must stay below half of it."""
SILENCE_MS_MAX = 30_000
SLOW_HOST_MS_DEFAULT = 100
SLOW_HOST_MS_MIN = 10
SLOW_HOST_MS_MAX = 60_000
LEADER_LOCALITY_S_DEFAULT = 10
LEADER_LOCALITY_S_MAX = 3_600
LOAD_IMBALANCE_PERCENT_DEFAULT = 20
DEAD_AFTER_S_DEFAULT = 300
"""Default time without contact before a node is declared dead."""
DEAD_AFTER_S_MAX = 7 * 86_400
MOVES_DEFAULT = 32
"""Default limit on concurrent reassignments."""
MOVES_MAX = 1_024
"""Highest configurable limit on concurrent reassignments."""
MOVE_BYTES_PER_S_DEFAULT = 64 * 1_048_576
"""Default rate at which each node sends data to new replicas."""
MOVE_BYTES_PER_S_MIN = 65_536
BACKGROUND_DELAY_MS_DEFAULT = 10
BACKGROUND_DELAY_MS_MAX = 1_000
COMPARE_INTERVAL_S_DEFAULT = 3_600
COMPARE_INTERVAL_S_MAX = 30 * 86_400
MEMORY_PERCENT_DEFAULT = 60
"""Default percentage of machine memory at which a node refuses publishes."""
MEMORY_PERCENT_MIN = 5
FREE_DISK_BYTES_DEFAULT = 256 * 1_048_576
"""Default free disk space below which a node refuses publishes."""
IN_FLIGHT_BYTES_MIN = 65_536
"""Minimum `partition_in_flight_bytes`."""
IN_FLIGHT_PUBLISHES_MAX = 65_536
"""Maximum `partition_in_flight_publishes`."""
TRANSACTION_TIMEOUT_MS_DEFAULT = 86_400_000
"""Default `max_transaction_timeout_ms`. Flink asks for an hour by default, and is often given more."""
TRANSACTION_TIMEOUT_MS_MAX = (1 << 31) - 1
"""The longest timeout that the protocols can carry."""

MOVES_PAUSED = "moves_paused"
"""This setting belongs to a maintenance window of one cluster, so backups and definitions files leave it out."""

Value = int | None
"""A setting's value. None means unlimited."""


def _setting(
    default: Value,
    check: Check,
    unit: str,
    description: str,
    overridden_by: str = "",
    *,
    since: int,
) -> Any:
    """Declare a field of ClusterSettings. `since` is the feature level that all nodes need before it is set."""
    metadata = {"check": check, "unit": unit, "description": description, "over": overridden_by, "since": since}
    return field(default=default, metadata=metadata)


def _number(
    default: int,
    low: int,
    high: int,
    unit: str,
    description: str,
    overridden_by: str = "",
    *,
    since: int,
) -> Any:
    return _setting(default, IntegerCheck(low, high, unit), unit, description, overridden_by, since=since)


def _limit(unit: str, description: str, *, applies_to: str, since: int) -> Any:
    check = IntegerCheck(1, QUANTITY_MAX, unit, optional=True)
    overridden_by = f"the same setting of the {applies_to}"
    return _setting(None, check, unit, description, overridden_by=overridden_by, since=since)


def _kafka_default(name: str, default: Value, unit: str, *, since: int, is_limit: bool = False) -> Any:
    """Declare a default for Kafka's topics. A limit can be None, for unlimited, but not 0."""
    lowest = 1 if is_limit else 0
    check = IntegerCheck(lowest, QUANTITY_MAX, unit, optional=is_limit)
    return _setting(
        default,
        check,
        unit,
        f"The {name} of topics created through Kafka",
        overridden_by="the topic or a policy",
        since=since,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSettings:
    """Current values of the cluster settings. Each field's `over` metadata names what overrides it."""

    default_replicas: int = _number(
        default=REPLICAS_DEFAULT,
        low=1,
        high=REPLICAS_MAX,
        unit="replicas",
        description="Default number of replicas per partition",
        overridden_by="replicas of the topic or queue",
        since=LEVEL_3,
    )
    silence_ms: int = _number(
        default=SILENCE_MS_DEFAULT,
        low=SILENCE_MS_DEFAULT,
        high=SILENCE_MS_MAX,
        unit="milliseconds",
        description="Time without contact before a node counts as down and its partitions elect other leaders",
        since=LEVEL_9,
    )
    slow_host_ms: int | None = _setting(
        SLOW_HOST_MS_DEFAULT,
        IntegerCheck(SLOW_HOST_MS_MIN, SLOW_HOST_MS_MAX, "milliseconds", optional=True),
        "milliseconds",
        "Delay, beyond three times that of its peers, at which a host gives up its leaderships",
        since=LEVEL_9,
    )
    leader_locality_s: int | None = _setting(
        LEADER_LOCALITY_S_DEFAULT,
        IntegerCheck(1, LEADER_LOCALITY_S_MAX, "seconds", optional=True),
        "seconds",
        "Time after which a leader follows its traffic to another rack or host, or none for never",
        overridden_by="leader_rack of the topic or queue",
        since=LEVEL_9,
    )
    follower_reads: int = _number(
        default=1,
        low=0,
        high=1,
        unit="flag",
        description="Whether consumers may read topics from followers (1) or only from leaders (0)",
        since=LEVEL_10,
    )
    load_imbalance_percent: int | None = _setting(
        LOAD_IMBALANCE_PERCENT_DEFAULT,
        IntegerCheck(5, 1_000, "percent", optional=True),
        "percent",
        "How far above the mean a disk or a core may be before partitions leave it; none balances only counts",
        since=LEVEL_9,
    )
    dead_after_s: int = _number(
        default=DEAD_AFTER_S_DEFAULT,
        low=1,
        high=DEAD_AFTER_S_MAX,
        unit="seconds",
        description="Time without contact before a node is declared dead and its replicas are reassigned",
        overridden_by="--dead-after-s of the node that leads the catalogue",
        since=LEVEL_3,
    )
    moves: int = _number(
        default=MOVES_DEFAULT,
        low=1,
        high=MOVES_MAX,
        unit="groups",
        description="Maximum concurrent partition reassignments",
        since=LEVEL_3,
    )
    moves_paused: int = _number(
        default=0,
        low=0,
        high=1,
        unit="flag",
        description="Whether moves of replicas and leaders for balance and locality are paused (1) or not (0)",
        since=LEVEL_10,
    )
    move_bytes_per_s: int | None = _setting(
        MOVE_BYTES_PER_S_DEFAULT,
        IntegerCheck(MOVE_BYTES_PER_S_MIN, QUANTITY_MAX, "bytes per second", optional=True),
        "bytes per second",
        "Rate limit per node for copying data to new replicas",
        since=LEVEL_3,
    )
    background_delay_ms: int | None = _setting(
        BACKGROUND_DELAY_MS_DEFAULT,
        IntegerCheck(1, BACKGROUND_DELAY_MS_MAX, "milliseconds", optional=True),
        "milliseconds",
        "Delay that a host's flushes, compaction, scrubbing, moves and catch-up may add to a disk write",
        since=LEVEL_9,
    )
    compare_interval_s: int | None = _setting(
        COMPARE_INTERVAL_S_DEFAULT,
        IntegerCheck(1, COMPARE_INTERVAL_S_MAX, "seconds", optional=True),
        "seconds",
        "Time between two comparisons of all replicas; none compares only on request and after an upgrade",
        since=LEVEL_10,
    )
    memory_percent: int = _number(
        default=MEMORY_PERCENT_DEFAULT,
        low=MEMORY_PERCENT_MIN,
        high=100,
        unit="percent",
        description="Percentage of the machine's or container's memory at which a node stops taking publishes",
        since=LEVEL_3,
    )
    min_free_bytes: int = _number(
        default=FREE_DISK_BYTES_DEFAULT,
        low=0,
        high=QUANTITY_MAX,
        unit="bytes",
        description="Free disk space below which a node refuses publishes",
        overridden_by="--storage-min-free-bytes",
        since=LEVEL_3,
    )
    partition_in_flight_bytes: int = _number(
        default=IN_FLIGHT_BYTES,
        low=IN_FLIGHT_BYTES_MIN,
        high=NODE_IN_FLIGHT_BYTES,
        unit="bytes",
        description="Maximum uncommitted publish bytes per partition",
        since=LEVEL_3,
    )
    partition_in_flight_publishes: int = _number(
        default=IN_FLIGHT_PUBLISHES,
        low=1,
        high=IN_FLIGHT_PUBLISHES_MAX,
        unit="publishes",
        description="Maximum uncommitted publishes per partition",
        since=LEVEL_3,
    )
    max_transaction_timeout_ms: int = _number(
        default=TRANSACTION_TIMEOUT_MS_DEFAULT,
        low=1_000,
        high=TRANSACTION_TIMEOUT_MS_MAX,
        unit="milliseconds",
        description=(
            "Longest timeout that a transaction may ask for; an open transaction can delay readers for that long"
        ),
        since=LEVEL_7,
    )
    share_lease_ms: int | None = _setting(
        None,
        IntegerCheck(LEASE_MS_MIN, LEASE_MS_MAX, "milliseconds", optional=True),
        "milliseconds",
        "Lease of a Kafka share consumer on a topic's records, in place of the topic's lease_ms",
        overridden_by="the group config share.record.lock.duration.ms",
        since=LEVEL_7,
    )
    max_backlog_records: int | None = _limit(
        "records", "Maximum backlog per queue partition, in records", applies_to="queue", since=LEVEL_3
    )
    max_backlog_bytes: int | None = _limit(
        "bytes", "Maximum backlog per queue partition, in bytes", applies_to="queue", since=LEVEL_3
    )
    max_publish_records_per_s: int | None = _limit(
        "records per second",
        "Publish rate limit per partition, in records",
        applies_to="topic or queue",
        since=LEVEL_3,
    )
    max_publish_bytes_per_s: int | None = _limit(
        "bytes per second",
        "Publish rate limit per partition, in bytes",
        applies_to="topic or queue",
        since=LEVEL_3,
    )
    kafka_retention_ms: int | None = _kafka_default(
        "retention_ms", RETENTION_MS_DEFAULT, "milliseconds", is_limit=True, since=LEVEL_7
    )
    kafka_retention_bytes: int | None = _kafka_default(
        "retention_bytes", None, "bytes", is_limit=True, since=LEVEL_7
    )
    kafka_tombstone_ms: int = _kafka_default("tombstone_ms", TOMBSTONE_MS_DEFAULT, "milliseconds", since=LEVEL_7)
    kafka_compact_lag_ms: int = _kafka_default("compact_lag_ms", 0, "milliseconds", since=LEVEL_7)


NAMES = tuple(setting.name for setting in fields(ClusterSettings))
_FIELDS = {setting.name: setting for setting in fields(ClusterSettings)}


class SharedSettings:
    """The cluster settings and which of them are set explicitly. Only the catalogue modifies them."""

    def __init__(self) -> None:
        self.values = ClusterSettings()
        self._overrides: dict[str, Value] = {}

    def change(self, values: Mapping[str, Any], reset: Sequence[Any]) -> bool:
        """Atomically set `values` and reset the names in `reset`. Return whether anything changed.

        Raises SettingInvalid.
        """
        given = validate_change(values, reset)
        overrides = {name: value for name, value in {**self._overrides, **given}.items() if name not in reset}
        if overrides == self._overrides:
            return False
        self._set_overrides(overrides)
        return True

    def is_changed(self, name: str) -> bool:
        """Return whether a setting has an explicit value."""
        return name in self._overrides

    def describe(self) -> list[dict[str, Any]]:
        """Return each setting's value and metadata for display."""
        return [
            {
                "name": name,
                "value": getattr(self.values, name),
                "default": setting.default,
                "changed": self.is_changed(name),
                "unit": setting.metadata["unit"],
                "description": setting.metadata["description"],
                "over": setting.metadata["over"],
            }
            for name, setting in _FIELDS.items()
        ]

    def _set_overrides(self, overrides: Mapping[str, Value]) -> None:
        self._overrides = {name: overrides[name] for name in NAMES if name in overrides}
        given: dict[str, Any] = dict(self._overrides)  # `Any`, because only some fields accept None
        self.values = ClusterSettings(**given)

    def to_snapshot(self) -> dict[str, Value]:
        """Return the explicitly set values in canonical order."""
        return dict(self._overrides)

    def restore(self, changed: Mapping[str, Value]) -> None:
        self._set_overrides(changed)


def limits_of(settings: Settings, shared: ClusterSettings) -> PartitionLimits:
    """Combine topic or queue settings with the cluster settings into admission limits."""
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


def validate_change(values: Mapping[str, Any], reset: Sequence[Any]) -> dict[str, Value]:
    """Validate a settings change and return the new values. Raises SettingInvalid."""
    for name in (*values, *reset):
        if name not in _FIELDS:
            raise SettingInvalid(_unknown_setting_message(name))
        if name in values and name in reset:
            raise SettingInvalid(f"setting {name} cannot be both set and reset: choose one")
    return {name: _FIELDS[name].metadata["check"](name, value) for name, value in values.items()}


def _unknown_setting_message(name: object) -> str:
    if not isinstance(name, str):
        return f"a setting name must be a string, not {name!r:.60}"
    suggestions = get_close_matches(name, NAMES, n=1, cutoff=0.5)
    hint = f"did you mean {suggestions[0]}?" if suggestions else f"valid settings are {', '.join(NAMES)}"
    return f"the cluster has no setting {name!r:.60}: {hint}"
