"""The settings of an archiver."""

from __future__ import annotations

from msgspec import Struct


class ArchiveSettings(Struct, frozen=True):
    url: str
    key: bytes
    interval_ms: int
    """0 for a single checkpoint."""
    keep_ms: int | None
    """None keeps all checkpoints."""
    skip_unavailable: bool = False
    is_node: bool = False
    """Whether these are a node's own settings, so that the nodes read tiered records from this archive."""
    takes_over: bool = False
    """Whether the operator has confirmed that this cluster begins a new history here."""
