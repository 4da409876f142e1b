"""What one coordinator partition may hold.

Replicas check these limits when they apply a command, so the values for a release's commands cannot change.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatorLimits:
    """Classic groups are counted apart from those whose partitions the broker assigns."""

    groups: int
    """Only groups with members count."""
    members: int
    group_members: int
    native_group_members: int
    group_pairs: int
    """Pairs of member and subscribed topic in one group, which bound the time of a rebalance."""
    group_partitions: int
    partitions: int
    """Over all groups. This and `group_partitions` are checked when a member joins."""
    profiles_bytes: int
    """The subscriptions and other fields of the members that use Kafka's consumer protocol."""
    classic_group_bytes: int
    classic_bytes: int
    """Member metadata and assignments of all classic groups."""
    offsets: int
    offset_metadata_bytes: int
    transaction_partitions: int
    """Those in which one transaction publishes, acknowledges or commits offsets."""


LIMITS = CoordinatorLimits(
    groups=50_000,
    members=100_000,
    group_members=10_000,
    native_group_members=10_000,
    group_pairs=500_000,
    group_partitions=50_000,
    partitions=2_000_000,
    profiles_bytes=128 << 20,
    classic_group_bytes=64 << 20,
    classic_bytes=256 << 20,
    offsets=5_000_000,
    offset_metadata_bytes=256 << 20,
    transaction_partitions=50_000,
)
LEVEL_6_LIMITS = CoordinatorLimits(
    groups=5_000,
    members=20_000,
    group_members=1_000,
    native_group_members=250,
    group_pairs=100_000,
    group_partitions=10_000,
    partitions=500_000,
    profiles_bytes=16 << 20,
    classic_group_bytes=8 << 20,
    classic_bytes=64 << 20,
    offsets=500_000,
    offset_metadata_bytes=16 << 20,
    transaction_partitions=1_000,
)
"""Replay only: the limits of the commands in a log from below feature level 7."""
