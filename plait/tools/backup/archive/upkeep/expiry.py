"""Finds and deletes the checkpoints (numbered, incremental backups) that have expired.

The newest checkpoint that is at least `keep_ms` old stays, with all later ones. An earlier one is deleted only if
`deletion.may_delete` agrees.
"""

from __future__ import annotations

import trio

from plait.tools.backup.archive.errors import Damaged
from plait.tools.backup.archive.format import Checkpoint, number_of, numbered
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.timeline import last_matching
from plait.tools.backup.archive.upkeep.deletion import Expiry, is_old_enough, may_delete


async def find_expiry(archive: Archive, first: int, latest: Checkpoint, keep_ms: int) -> Expiry | None:
    """Find the oldest checkpoint to keep, from number `first` on. Return None if nothing may be deleted.

    `may_delete` also needs the checkpoint after that one, to prove that it is an ancestor of `latest`. So the
    result is None if that successor is damaged. As more checkpoints age, a later call gets past the damage.
    """

    def is_old(checkpoint: Checkpoint) -> bool:
        return is_old_enough(checkpoint, latest, keep_ms)

    oldest = await last_matching(archive, first, latest.number - 1, is_old)
    if oldest is None:
        return None
    try:
        successor = await archive.checkpoint(oldest.number + 1)
    except Damaged:
        return None
    expiry = Expiry(oldest, successor, latest, keep_ms)
    newest_expired_name = numbered(oldest.number - 1)
    return expiry if may_delete(newest_expired_name, expiry) else None


async def delete_checkpoints(archive: Archive, expiry: Expiry, until_s: float) -> bool:
    """Delete the oldest first. Return False if the time ran out before all were gone."""
    after = 0
    while True:
        numbers, _ = await archive.number_page(after)
        expired = [name for name in map(numbered, numbers) if may_delete(name, expiry)]
        assert all(number_of(name) < expiry.oldest.number for name in expired), "a kept checkpoint must stay"
        await archive.store.delete_many([archive.path_of(name) for name in expired])
        if not expired or len(expired) < len(numbers):  # the listing has ended, or reached those to keep
            return True
        if trio.current_time() > until_s:
            return False
        after = numbers[-1]
