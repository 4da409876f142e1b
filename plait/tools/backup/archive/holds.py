"""Holds: small objects that forbid the deletion of archived records which another copy of the cluster still reads.

With tiered storage, an archive's tier packs are the only copy of a cluster's old records. Each pack has the number
of the checkpoint that wrote it.

If a cluster's disks are copied, two clusters use one archive. The first to write owns it, and the other's archiver
is refused. The owner may be the copy, which would in time delete tier packs that the real cluster still needs. So
a refused archiver stores a hold at each attempt. A hold lasts as long as the checkpoint that it names is kept.
"""

from __future__ import annotations

from msgspec import Struct

from plait.tools.backup.archive.format import is_checkpoint_name, numbered
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.store import PAGE_NAMES

CONTENTS = b"hold"


class Hold(Struct, frozen=True):
    checkpoint: int
    """The number of the archive's last checkpoint when the hold was stored."""
    packs_up_to: int
    """No tier pack up to this number may be deleted."""

    def path_in(self, archive: Archive) -> str:
        return f"{archive.holds}/{numbered(self.checkpoint)}-{numbered(self.packs_up_to)}"


async def store_hold(archive: Archive, hold: Hold) -> None:
    await archive.store.create(hold.path_in(archive), CONTENTS)


async def prune_holds(archive: Archive, oldest_kept: int) -> list[Hold]:
    """Delete the holds that were renewed, or whose checkpoint is before `oldest_kept`. Return the others."""
    holds = await _list_holds(archive)
    # Of several holds on the same packs, the newest comes last and replaces the others.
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
            # Both halves of a hold's name are zero-padded numbers, like the name of a checkpoint.
            if is_checkpoint_name(checkpoint) and is_checkpoint_name(packs_up_to):
                holds.append(Hold(int(checkpoint), int(packs_up_to)))
        if len(names) < PAGE_NAMES:
            return holds
        cursor = max(names)
