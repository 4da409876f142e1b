"""The settings of an archiver."""

from __future__ import annotations

from msgspec import Struct


class ArchiveSettings(Struct, frozen=True):
    url: str
    key: bytes
    """The encryption key, or b"" for no encryption."""
    interval_ms: int
    """The time between checkpoints (incremental backups), or 0 to write only one."""
    keep_ms: int | None
    """None keeps all checkpoints."""
    skip_unavailable: bool = False
    is_node: bool = False
    """Whether these are a node's own settings, so that the nodes read tiered records from this archive."""
    takes_over: bool = False
    """`--take-over`: write to the archive even if its last checkpoint is not this cluster's last."""
