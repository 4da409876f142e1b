"""Disk pressure with hysteresis, so that leadership and admission decisions do not flap.

The level rises immediately, and falls only after more space has been free for RECOVERY_MS.
"""

from __future__ import annotations

from cluster.admission.limits import Storage
from cluster.admission.rates import NS_PER_MS

EASE_MS = 5_000
"""How long free space must stay higher before the pressure level falls."""

_DEGREES: dict[Storage, int] = {"none": 0, "low": 1, "critical": 2}


class Scarcity:
    """One node's disk pressure level: "none", "low" or "critical"."""

    def __init__(self) -> None:
        self.degree: Storage = "none"
        self._better: tuple[int, Storage] | None = None
        """When the recovery began, and the worst level seen since."""

    def look(self, now_ns: int, storage: Storage) -> bool:
        """Record the current disk state and return whether the level changed."""
        found: Storage = "none" if storage == "busy" else storage
        before = self.degree
        if _DEGREES[found] >= _DEGREES[before]:
            self._better, self.degree = None, found
        elif self._better is None:
            self._better = now_ns, found
        else:
            since_ns, worst = self._better
            worst = max(worst, found, key=_DEGREES.__getitem__)
            self._better = since_ns, worst
            if now_ns - since_ns >= EASE_MS * NS_PER_MS:
                self._better, self.degree = None, worst
        return self.degree != before


def at_least(storage: Storage, degree: Storage) -> bool:
    """Return whether the disk pressure is at `level` or worse."""
    return _DEGREES.get(storage, 0) >= _DEGREES[degree]
