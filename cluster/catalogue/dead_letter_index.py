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

    def move(self, sources: list[int], target: str | None) -> None:
        """Give all `sources` a new dead-letter queue, or none.

        Before the call, all `sources` must share one dead-letter queue, or none may have one.
        """
        if old := self._targets.get(sources[0]):
            for source in sources:
                del self._targets[source]
            self._sources[old].difference_update(sources)
            if not self._sources[old]:
                del self._sources[old]
        if target:
            self._targets.update(dict.fromkeys(sources, target))
            self._sources.setdefault(target, set()).update(sources)

    def put(self, source: int, target: str | None) -> None:
        self.move([source], target)

    def remove(self, source: int) -> None:
        self.move([source], None)

    def clear(self) -> None:
        self._targets.clear()
        self._sources.clear()
