"""Collects blobs into packs, and uploads them.

An extent is *tiered* if its topic uses tiered storage, so that the nodes will drop their copy.

A pack's name begins with the number of the checkpoint for which it is written.
"""

from __future__ import annotations

from random import Random

import trio
from msgspec import Struct

from plait.tools.backup.archive.codec import checksum_of, digest_of
from plait.tools.backup.archive.format import SHARED_TIER_SUFFIX, TIER_MARK, UploadedPack, is_tier_pack, numbered
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.small_extents import is_small_page
from plait.tools.backup.archive.tasks import for_each
from plait.wire.backup.tiers import Blob

PACK_BYTES = 8 << 20
UPLOADS_IN_FLIGHT = 8


class PackKind(Struct, frozen=True):
    """A class of blobs that are needed for about equally long. Only blobs of one kind share a pack."""

    contents: str
    """A description, which also tells apart the kinds that have the same suffix."""
    name_suffix: str


UNTIERED = PackKind("states, indexes and untiered extents", "")
SMALL_TIERED = PackKind("tiered extents that will be merged", SHARED_TIER_SUFFIX)
LARGE_TIERED = PackKind("tiered extents that are large enough to stay", SHARED_TIER_SUFFIX)
SPAN_LISTS = PackKind("lists of extents", SHARED_TIER_SUFFIX)


def shared_packs(size_bytes: int, batches: int) -> PackKind:
    """Return the kind for a tiered extent that shares a pack with those of other partitions."""
    return SMALL_TIERED if is_small_page(size_bytes, batches) else LARGE_TIERED


def own_packs(group: int) -> PackKind:
    """Return the kind that gives a busy tiered partition its own packs, so that a read gets several extents."""
    return PackKind("extents of one tiered partition", f"{TIER_MARK}{group}")


def new_pack_name(number: int, random: Random) -> str:
    return f"{numbered(number)}-{random.getrandbits(64):016x}"


class _OpenPack(Struct):
    name: str
    data: bytearray


class PackWriter:
    """Writes blobs. They are durable once `flush` has returned. A pack whose upload fails is sent again later."""

    def __init__(self, archive: Archive, random: Random, number: int) -> None:
        self._archive = archive
        self._random = random
        self._lock = trio.Lock()
        self._open: dict[PackKind, _OpenPack] = {}
        self._closed: dict[str, bytes] = {}
        """The contents of the finished packs that await their upload, by name."""
        self.number = number
        """The number of the checkpoint that is being written."""
        self.uploaded: list[UploadedPack] = []
        """The packs that were stored for that checkpoint."""

    def begin_next_checkpoint(self) -> None:
        assert not self._open, "a pack has the number of the first checkpoint that uses it"
        assert not self._closed
        self.number += 1
        self.uploaded = []

    async def add(self, data: bytes, kind: PackKind = UNTIERED) -> Blob:
        """Append data to the open pack of its kind, and return where it will be stored."""
        if sum(map(len, self._closed.values())) >= PACK_BYTES:
            await self._upload_closed()
        if kind not in self._open:
            name = new_pack_name(self.number, self._random) + kind.name_suffix
            self._open[kind] = _OpenPack(name, bytearray())
        pack = self._open[kind]
        stored = self._archive.codec.encode(pack.name, data)
        # Tiered data is never deduplicated by its digest, so the faster hash is enough.
        digest = checksum_of(data) if is_tier_pack(pack.name) else digest_of(data)
        blob = Blob(pack.name, len(pack.data), len(stored), len(data), digest)
        pack.data += stored
        if len(pack.data) >= PACK_BYTES:
            self.close(kind)
        return blob

    def close(self, kind: PackKind) -> None:
        pack = self._open.pop(kind, None)
        if pack is not None:
            self._closed[pack.name] = bytes(pack.data)

    async def flush(self) -> None:
        for kind in list(self._open):
            self.close(kind)
        await self._upload_closed()

    async def _upload_closed(self) -> None:
        async with self._lock:
            await for_each(list(self._closed), self._upload, UPLOADS_IN_FLIGHT)

    async def _upload(self, name: str) -> None:
        data = self._closed[name]
        if not await self._archive.store.create(self._archive.path_of(name), data):
            raise self._archive.damaged(name, "differs from what was written")
        del self._closed[name]
        self.uploaded.append(UploadedPack(name, len(data), checksum_of(data)))
