"""The settings that this node's SDK clients have declared. Their next start fails if one of those has changed."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Any, NamedTuple

from cluster.catalogue.machine import Catalogue
from replication.runtime.promise import Promise

PER_SESSION_MAX = 1_024
"""A session's further declarations go to one table for all sessions, so that the catalogue bounds the memory."""


class Declared(NamedTuple):
    topic: str
    """The key of a queue or topic."""
    subscription: str
    settings: tuple[str, ...]
    """Their names. The values are those in the catalogue."""


class SdkDeclarations:
    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue
        self._by_session: dict[Hashable, set[Declared]] = {}
        self._shared: dict[tuple[str, str], Declared] = {}  # by topic and subscription
        self._sharing_sessions: set[Hashable] = set()
        self._prune_at_size = PER_SESSION_MAX

    def note(
        self, session: Hashable, topic: str, subscription: str, settings: Mapping[str, Any], outcome: Promise[Any]
    ) -> None:
        """Remember a declaration if it succeeds."""
        if not settings or settings.get("exclusive"):
            return
        declarations = self._by_session.setdefault(session, set())

        def on_done(_: Promise[Any]) -> None:
            if outcome.error is not None or session not in self._by_session:
                return
            declared = Declared(topic, subscription, tuple(sorted(settings)))
            if len(declarations) < PER_SESSION_MAX:
                declarations.add(declared)
            else:
                self._sharing_sessions.add(session)
                self._share(declared)

        outcome.then(on_done)

    def forget(self, session: Hashable) -> None:
        self._by_session.pop(session, None)
        self._sharing_sessions.discard(session)
        if not self._sharing_sessions:
            self._shared.clear()

    def all(self) -> list[Declared]:
        return sorted(set(self._shared.values()).union(*self._by_session.values()))

    def _share(self, declared: Declared) -> None:
        if len(self._shared) >= self._prune_at_size:
            self._shared = {key: kept for key, kept in self._shared.items() if self._exists(kept)}
            self._prune_at_size = max(PER_SESSION_MAX, 2 * len(self._shared))
        key = (declared.topic, declared.subscription)
        earlier = self._shared.get(key, declared)
        self._shared[key] = declared._replace(settings=tuple(sorted({*earlier.settings, *declared.settings})))

    def _exists(self, declared: Declared) -> bool:
        topic = self._catalogue.topic(declared.topic)
        if topic is None or not declared.subscription:
            return topic is not None
        return self._catalogue.subscriptions.get(topic.topic_id, declared.subscription) is not None
