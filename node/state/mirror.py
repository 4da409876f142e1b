"""What a topic's partition knows of the mirror that copies to it or from it."""

from __future__ import annotations

from msgspec import Struct

from plait.mirror_protocol.operations import ReturnPlan


class MirrorState(Struct, frozen=True):
    epoch: int = 0
    """Of the latest mirror. Those with a lower one are fenced."""
    is_finished: bool = False
    is_locked: bool = False
    """Whether only the mirror may add records."""
    copied_end: int = 0
    next_gaps: list[tuple[int, int]] | None = None
    """Set if the next batch is the mirror's: the inclusive ranges of the offsets that it leaves out."""
    plan: ReturnPlan | None = None


NOT_MIRRORED = MirrorState()
