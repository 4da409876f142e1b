"""Lookups in an archive that are built on its full listings."""

from __future__ import annotations

from collections.abc import Iterable

from plait.archive.errors import Damaged
from plait.archive.reader import Archive
from plait.backup_protocol.tiers import Blob


async def last_number(archive: Archive, after: int = 0) -> int:
    """Return the highest checkpoint number above `after`, or 0."""
    return max(await archive.numbers(after + 1), default=0)


async def first_number(archive: Archive, after: int = 0) -> int:
    """Return the lowest checkpoint number above `after`, or 0."""
    return min(await archive.numbers(after + 1), default=0)


async def read_many(archive: Archive, blobs: Iterable[Blob]) -> list[bytes]:
    return [await archive.read(blob) for blob in blobs]


async def find_damage(archive: Archive, blobs: list[Blob]) -> dict[str, Damaged]:
    """Find missing and truncated packs."""
    if not blobs:
        return {}
    oldest = min(blob.pack for blob in blobs)
    return archive.incomplete(blobs, await archive.store.sizes(archive.packs, oldest[:-1]))
