"""Whether whoever leads a partition has heard of what the catalogue says: asked when settings were changed.

change ──> catalogue, version 17 ──Heed(17)──> each partition's leader ──its node knows 17──> answered
                                                                       └──not yet──> asked again in a moment
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

from node.asks import Submit
from node.entries import Command
from node.questions import Done, Place, Question, not_here, post
from plait.wire.errors import Unavailable
from replication.actor import Promise


@dataclass(frozen=True, slots=True)
class Heed(Done):
    """Answered by the leader as soon as it goes by that version of the catalogue, as all later ones will."""

    KIND: ClassVar[int] = 30
    version: int

    def here(self, place: Place, group: int, promise: Promise[None]) -> None:
        partition = place.partition_of(group)
        if partition is None:
            promise.reject(not_here(group))
            return
        if place.catalogue_version < self.version:
            promise.reject(Unavailable("this node has not heard of it yet; nothing was done; ask again"))
            return
        behind = Submit([Command.HEED, self.version])  # what was proposed by former settings is applied before
        behind.promise.then(promise.take)
        post(place, group, behind, promise)


CHANGE_QUESTIONS: tuple[type[Question[Any]], ...] = (Heed,)
"""Those of this module."""
