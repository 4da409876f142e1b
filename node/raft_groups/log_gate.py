"""The gate that every command and batch passes before a leader proposes it.

Rule: nothing enters a log unless the cluster has the feature level that its contents need. A replica of an older
release would stop at such an entry, or apply it differently.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.model.features import FEATURES, level_pending_error
from plait.wire.errors import PlaitError


class LogGate:
    __slots__ = ("_cluster_level", "_error", "_level_of", "is_needed")

    def __init__(
        self,
        cluster_level: Callable[[], int],
        level_of: Callable[[Any], int],
        error: Callable[[int], PlaitError] = level_pending_error,
    ) -> None:
        """`error` builds the refusal from the level that is needed.

        By default it can be retried, because this node's catalogue may lag behind the sender's.
        """
        self._cluster_level = cluster_level
        self._level_of = level_of
        self._error = error
        self.is_needed = True
        """False once the cluster has this release's level, which it never loses. Callers then skip the gate."""

    def refusal(self, entry: Any) -> PlaitError | None:
        """Return the error for an entry that must not be proposed, or None."""
        level = self._cluster_level()
        if level >= FEATURES:
            self.is_needed = False
            return None
        needed = self._level_of(entry)
        return self._error(needed) if needed > level else None
