"""A partition's replicated state for its mirror: the client that copies it from another broker, or back to it."""

from __future__ import annotations

from msgspec import Struct

from plait.wire.mirror.operations import ReturnPlan


class MirrorState(Struct, frozen=True):
    epoch: int = 0
    """The epoch of the latest mirror, or 0 if there was none. Mirrors with a lower epoch are refused."""
    is_finished: bool = False
    is_locked: bool = False
    """Whether only the mirror may add records."""
    copied_end: int = 0
    """The offset after the records that were copied from the other broker."""
    next_gaps: list[tuple[int, int]] | None = None
    """The inclusive offset ranges that the next batch leaves out. None if that batch is not the mirror's."""
    plan: ReturnPlan | None = None
    """The progress of a mirror that copies this partition back to the other broker."""


NOT_MIRRORED = MirrorState()
