"""What the archiver has learned about the stored objects. The upkeep adds to it, and the writer acts on it."""

from __future__ import annotations

from msgspec import Struct

from plait.archive.errors import DamagedObject


class Findings(Struct):
    damage: dict[str, str] = {}
    """The problem of each damaged pack or checkpoint, by name. The one that was checked longest ago is first."""
    pack_bytes: dict[str, int] = {}
    """The sizes of the untiered packs in use, as far as they are known."""
    sparse_tier_packs: set[str] = set()
    """Shared tier packs that are still needed, but mostly dead."""
    scrubbed: str = ""
    """The last object whose contents were checked."""
    oldest_kept: int = 0
    """Checkpoints with lower numbers have expired."""
    deletion_failure: str = ""
    """Why the store refused a deletion in the current round."""

    def add_damage(self, error: DamagedObject) -> None:
        self.damage[error.object_name] = error.problem
