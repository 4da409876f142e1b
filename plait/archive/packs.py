"""Collects blobs into packs, and uploads them."""

from __future__ import annotations

from random import Random

import trio

from plait.archive.errors import Damaged
from plait.archive.format import checksum_of, digest_of, numbered
from plait.archive.reader import Archive
from plait.archive.tasks import for_each
from plait.backup_protocol.tiers import Blob

PACK_BYTES = 8 << 20
UPLOADS_IN_FLIGHT = 8


class PackWriter:
    """A blob is stored once `flush` has returned. A pack whose upload fails is kept, and sent again."""

    def __init__(self, archive: Archive, random: Random) -> None:
        self._archive = archive
        self._random = random
        self._lock = trio.Lock()
        self._open: dict[int, tuple[str, bytearray]] = {}  # by owner
        self._full: dict[str, bytes] = {}
        self.number = 0
        """That of the next checkpoint."""
        self.sizes: dict[str, int] = {}
        """Of the stored packs."""
        self.uploaded_bytes = 0

    def new_name(self) -> str:
        return f"{numbered(self.number)}-{self._random.getrandbits(64):016x}"

    async def add(self, data: bytes, owner: int = 0) -> Blob:
        """A tiered partition's packs cannot be rewritten from its nodes, so they hold nothing else."""
        if sum(map(len, self._full.values())) >= PACK_BYTES:
            await self._upload()
        if owner not in self._open:
            self._open[owner] = self.new_name() + (f"-g{owner}" if owner else ""), bytearray()
        name, pack = self._open[owner]
        pack += (stored := self._archive.codec.encode(name, data))
        if len(pack) >= PACK_BYTES:
            self.close(owner)
        return Blob(
            name, len(pack) - len(stored), len(stored), len(data), (checksum_of if owner else digest_of)(data)
        )

    def close(self, owner: int) -> None:
        if owner in self._open:
            name, pack = self._open.pop(owner)
            self._full[name] = bytes(pack)

    async def flush(self) -> None:
        for owner in list(self._open):
            self.close(owner)
        await self._upload()

    async def _upload(self) -> None:
        async def upload(name: str) -> None:
            if not await self._archive.store.create(f"{self._archive.packs}/{name}", self._full[name]):
                raise Damaged(f"{self._archive.url}/packs/{name} differs from what was written")
            self.sizes[name] = len(self._full.pop(name))
            self.uploaded_bytes += self.sizes[name]

        async with self._lock:
            await for_each(list(self._full), upload, UPLOADS_IN_FLIGHT)
