"""Disk pressure with hysteresis, so that leadership and admission decisions do not flap.

The level rises immediately, and falls only after more space has been free for RECOVERY_MS.
"""

from __future__ import annotations

from cluster.admission.limits import Storage
from replication.runtime.environment import NS_PER_MS

RECOVERY_MS = 5_000
"""How long free space must stay higher before the pressure level falls."""

_SEVERITY: dict[Storage, int] = {"none": 0, "low": 1, "critical": 2}


class DiskPressure:
    """One node's disk pressure level: "none", "low" or "critical"."""

    def __init__(self) -> None:
        self.level: Storage = "none"
        self._recovery: tuple[int, Storage] | None = None
        """When free space first improved on `level`, and the worst pressure seen since then."""

    def update(self, now_ns: int, storage: Storage) -> bool:
        """Record the current disk state and return whether the level changed."""
        current: Storage = "none" if storage == "busy" else storage
        before = self.level
        if _SEVERITY[current] >= _SEVERITY[before]:
            self._recovery, self.level = None, current
        elif self._recovery is None:
            self._recovery = now_ns, current
        else:
            since_ns, worst = self._recovery
            worst = max(worst, current, key=_SEVERITY.__getitem__)
            self._recovery = since_ns, worst
            if now_ns - since_ns >= RECOVERY_MS * NS_PER_MS:
                self._recovery, self.level = None, worst
        return self.level != before


def at_least(storage: Storage, level: Storage) -> bool:
    return _SEVERITY.get(storage, 0) >= _SEVERITY[level]
