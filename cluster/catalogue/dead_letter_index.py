"""Reverse index of the `dead_letter` setting, so that creating or deleting a queue does not scan all others."""

from __future__ import annotations


class DeadLetterIndex:
    """Maps the name of a dead-letter queue, which need not exist, to the ids of its sources."""

    def __init__(self) -> None:
        self._targets: dict[int, str] = {}
        self._sources: dict[str, set[int]] = {}

    def sources(self, target: str) -> list[int]:
        """Return the ids in ascending order, which is the same on every replica."""
        return sorted(self._sources.get(target, ()))

    def put(self, source: int, target: str | None) -> None:
        self.remove(source)
        if target:
            self._targets[source] = target
            self._sources.setdefault(target, set()).add(source)

    def remove(self, source: int) -> None:
        if target := self._targets.pop(source, None):
            self._sources[target].remove(source)
            if not self._sources[target]:
                del self._sources[target]

    def clear(self) -> None:
        self._targets.clear()
        self._sources.clear()
