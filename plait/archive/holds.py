"""Lets a refused cluster keep its tiered records in an archive that another history continues.

Whichever of two copies of a cluster writes first owns the archive, and that may be the wrong one. It would merge
or delete its topics, and in time the packs that the real cluster still reads. So a refused archiver stores a hold
at each attempt. A hold lasts as long as the checkpoint that it names is kept.
"""

from __future__ import annotations

from msgspec import Struct

from plait.archive.format import is_checkpoint_name, numbered
from plait.archive.reader import Archive
from plait.archive.store import PAGE_NAMES

CONTENTS = b"hold"


class Hold(Struct, frozen=True):
    checkpoint: int
    """The archive's last one when the hold was stored."""
    packs_up_to: int
    """No tier pack up to this number may be deleted."""

    def path_in(self, archive: Archive) -> str:
        return f"{archive.holds}/{numbered(self.checkpoint)}-{numbered(self.packs_up_to)}"


async def store_hold(archive: Archive, hold: Hold) -> None:
    await archive.store.create(hold.path_in(archive), CONTENTS)


async def prune_holds(archive: Archive, oldest_kept: int) -> list[Hold]:
    """Delete the holds that have expired or were renewed, and return the others."""
    holds = await _list_holds(archive)
    latest = {hold.packs_up_to: hold for hold in holds if hold.checkpoint >= oldest_kept}
    kept = list(latest.values())
    await archive.store.delete_many(hold.path_in(archive) for hold in holds if hold not in kept)
    return kept


async def _list_holds(archive: Archive) -> list[Hold]:
    """Return all holds, the oldest first."""
    holds = []
    cursor = ""
    while True:
        names = await archive.store.page(archive.holds, cursor)
        for name in names:
            checkpoint, _, packs_up_to = name.partition("-")
            if is_checkpoint_name(checkpoint) and is_checkpoint_name(packs_up_to):
                holds.append(Hold(int(checkpoint), int(packs_up_to)))
        if len(names) < PAGE_NAMES:
            return holds
        cursor = max(names)
