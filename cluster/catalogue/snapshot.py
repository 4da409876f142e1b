"""The formats of the catalogue's snapshot."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import cbor2
from msgspec import Struct

from cluster.catalogue.definitions import EMPTY_DEFINITIONS
from cluster.catalogue.subscriptions import Subscriptions
from cluster.catalogue.topics import Topics
from cluster.exchanges.table import Exchanges
from cluster.model.features import FIRST_FEATURE
from cluster.placement.assignment_table import Assignments
from replication.machine.interface import NewerVersion, Steps

SNAPSHOT_FORMAT = 3
"""Snapshot format that adds the feature level, cluster settings, virtual hosts, exchanges and users."""
SECTIONS_SNAPSHOT_FORMAT = 4
"""Snapshot format that adds named sections for subscriptions, authentication, keys, policies and quotas."""
FIRST_SNAPSHOT_FORMAT = 2
"""Snapshot format used until a newer feature is in use."""


class Snapshot(Struct, frozen=True):
    """The parts of a snapshot, in their stored order. Older formats lack those that have a default."""

    cluster_id: str
    version: int
    applied_index: int
    log_time_ms: int
    counters: list[int]
    """The next topic id, Raft group and producer id."""
    nodes: list[Any]
    topics: list[bytes]
    assignments: list[bytes]
    features_used: int = FIRST_FEATURE
    settings: dict[str, Any] = {}
    definitions: Sequence[Any] = EMPTY_DEFINITIONS
    """The virtual hosts, exchanges and users."""
    sections: dict[str, Any] = {}


class StagedSnapshot(Struct, frozen=True):
    """A snapshot whose large tables have been loaded."""

    parts: Snapshot
    topics: Topics
    assignments: Assignments
    exchanges: Exchanges
    subscriptions: Subscriptions

    def free(self) -> Steps[None]:
        """Delete the tables' attributes one per step.

        Freeing all their large dictionaries at once would block the event loop.
        """
        for table in (self.topics, self.assignments, self.exchanges, self.subscriptions):
            while vars(table):
                vars(table).popitem()
                yield


def decode_snapshot(state: bytes) -> Snapshot:
    """Raises NewerVersion for an unknown format."""
    format_version, *parts = cbor2.loads(state)
    if format_version not in (FIRST_SNAPSHOT_FORMAT, SNAPSHOT_FORMAT, SECTIONS_SNAPSHOT_FORMAT):
        raise NewerVersion(
            f"a catalogue snapshot of format {format_version}; this version reads {FIRST_SNAPSHOT_FORMAT} to "
            f"{SECTIONS_SNAPSHOT_FORMAT}"
        )
    return Snapshot(*parts)
