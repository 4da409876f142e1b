"""What the archiver has learned about the stored objects.

The background checks (`upkeep`) add to it, and the writer of the next checkpoint acts on it.

A *round* is one pass of the upkeep over the whole archive.
"""

from __future__ import annotations

from msgspec import Struct

from plait.tools.backup.archive.errors import DamagedObject


class Findings(Struct):
    damage: dict[str, str] = {}
    """The problem of each damaged pack or checkpoint, by name. The one that was checked longest ago is first."""
    pack_bytes: dict[str, int] = {}
    """The sizes of the untiered packs in use, as far as they are known."""
    sparse_tier_packs: set[str] = set()
    """Tier packs that several partitions share, and of which less than half is still needed."""
    scrubbed: str = ""
    """The last object whose contents were checked for corruption. The check continues after it."""
    oldest_kept: int = 0
    """Checkpoints with lower numbers have expired."""
    deletion_failure: str = ""
    """Why the store refused a deletion in the current round."""

    def add_damage(self, error: DamagedObject) -> None:
        self.damage[error.object_name] = error.problem
