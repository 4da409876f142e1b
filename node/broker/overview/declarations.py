"""The settings that this node's SDK clients have declared. Their next start fails if one of those has changed."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Any, NamedTuple

from replication.runtime.promise import Promise

PER_SESSION_MAX = 1_024


class Declared(NamedTuple):
    topic: str
    """The key of a queue or topic."""
    subscription: str
    settings: tuple[str, ...]
    """Their names. The values are those in the catalogue."""


class SdkDeclarations:
    def __init__(self) -> None:
        self._by_session: dict[Hashable, set[Declared]] = {}

    def note(
        self, session: Hashable, topic: str, subscription: str, settings: Mapping[str, Any], outcome: Promise[Any]
    ) -> None:
        """Remember a declaration if it succeeds."""
        if not settings or settings.get("exclusive"):
            return
        declarations = self._by_session.setdefault(session, set())

        def on_done(_: Promise[Any]) -> None:
            if outcome.error is None and len(declarations) < PER_SESSION_MAX:
                declarations.add(Declared(topic, subscription, tuple(sorted(settings))))

        outcome.then(on_done)

    def forget(self, session: Hashable) -> None:
        self._by_session.pop(session, None)

    def all(self) -> list[Declared]:
        return sorted(set().union(*self._by_session.values()))
