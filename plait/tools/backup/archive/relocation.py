"""Copies an archive to another place, for `plait backup --copy-to`.

The copy only ever adds objects, and adds a checkpoint after its data. An archiver refuses a place that lacks the
cluster's last checkpoint, so it continues in the new place only when the copy is complete.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

from msgspec import Struct

from plait.tools.backup.archive.errors import BackupInvalid
from plait.tools.backup.archive.format import is_checkpoint_name, is_pack_name, numbered
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.store import PAGE_NAMES, Store
from plait.tools.backup.archive.tasks import for_each

COPIES_IN_FLIGHT = 8


class Copied(Struct):
    cluster_id: str
    checkpoint: int
    """The source's last checkpoint when the copy began."""
    objects: int = 0
    size_bytes: int = 0


async def check_destination(source: Archive, destination: Archive) -> None:
    """Raise BackupInvalid unless the destination is empty, or has a copy of the same chain of checkpoints."""
    destination_last = await destination.last_number()
    if not destination_last:
        return
    source_last = await source.last_number()
    common = min(source_last, destination_last)  # the highest checkpoint number that both have reached
    if await source.has_expired(common) or await destination.has_expired(common):
        # One side lacks checkpoint `common`, so only the ids of the two archives can be compared.
        newest = await source.checkpoint(source_last)
        is_same = newest.archive_id == (await destination.checkpoint(destination_last)).archive_id
    else:
        original = await source.checkpoint(common)
        copy = await destination.checkpoint(common)
        is_same = original == copy
        # Different checkpoints with the same parent: the copy was complete, and then each place got a new one.
        if not is_same and copy.parent_id and copy.parent_id == original.parent_id:
            raise BackupInvalid(
                f"each place has its own checkpoint {common}; nothing was copied: if `plait cluster status` shows "
                "new checkpoints in the new place, the move is complete; otherwise delete "
                f"{destination.store.url}/{destination.path_of(numbered(common))}, and run the command again"
            )
    if not is_same:
        raise BackupInvalid(
            f"{destination.url} has checkpoints of another history; nothing was copied: choose an empty place"
        )


async def copy_archive(source: Archive, destination: Archive) -> Copied:
    """Copy the objects that the destination lacks. Archivers may be running in either place."""
    copied = Copied(source.cluster_id, await source.last_number())
    # `first` and `last` are the names of the oldest and the newest checkpoint to copy. Names sort by number.
    last = numbered(copied.checkpoint)
    # If the destination has already caught up, an archiver may have deleted expired checkpoints there. Start at
    # the oldest one that the destination still has, so as not to bring those back.
    first = numbered(await destination.first_number())
    if await destination.last_number() < copied.checkpoint:
        first = ""  # the destination is still behind, so copy all checkpoints

    async def copy(name: str) -> None:
        data = await source.store.read(source.path_of(name))
        if data is None:  # it has expired meanwhile
            return
        if not await destination.store.create(destination.path_of(name), data):
            raise BackupInvalid(
                f"{destination.store.url}/{destination.path_of(name)} differs from the original; "
                "delete the damaged one of the two, and run the command again"
            )
        copied.objects += 1
        copied.size_bytes += len(data)

    def is_pack(name: str) -> bool:
        return is_pack_name(name) and "." not in name  # a dot marks the temporary file of an upload

    def is_earlier_checkpoint(name: str) -> bool:
        return is_checkpoint_name(name) and first <= name < last

    async for names in _lacking(source.store, source.packs, destination.store, destination.packs, is_pack):
        await for_each(names, copy, COPIES_IN_FLIGHT)
    async for names in _lacking(
        source.store, source.checkpoints, destination.store, destination.checkpoints, is_earlier_checkpoint
    ):
        await for_each(names, copy, COPIES_IN_FLIGHT)
    # The newest checkpoint is copied last, because it lets an archiver continue in the destination.
    if first <= last:  # otherwise the destination has moved on, and keeps only later checkpoints
        is_missing = await destination.has_expired(copied.checkpoint)  # true for any absent checkpoint
        if is_missing:
            await copy(last)
    return copied


async def _lacking(
    source: Store, folder: str, destination: Store, destination_folder: str, is_wanted: Callable[[str], bool]
) -> AsyncIterator[list[str]]:
    """Compare two listings page by page. Yield the names that the destination lacks, or has with another size."""
    cursor = ""
    while True:
        source_sizes = await source.page(folder, cursor)
        destination_sizes = await destination.page(destination_folder, cursor)
        # More names may follow a full page. So compare only up to the last name of the full page that ends first.
        # If neither page is full, both listings are complete.
        ends_of_full_pages = [max(page) for page in (source_sizes, destination_sizes) if len(page) == PAGE_NAMES]
        cursor = min(ends_of_full_pages) if ends_of_full_pages else max(source_sizes, default="")
        yield [
            name
            for name, size in source_sizes.items()
            if name <= cursor and is_wanted(name) and destination_sizes.get(name) != size
        ]
        if not ends_of_full_pages:
            return
