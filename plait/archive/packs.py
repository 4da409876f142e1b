"""Collects blobs into packs, and uploads them."""

from __future__ import annotations

from random import Random

import trio

from plait.archive.errors import Damaged
from plait.archive.format import Blob, digest_of, numbered
from plait.archive.reader import Archive

PACK_BYTES = 8 << 20


class PackWriter:
    """A blob is stored once `flush` has returned. A pack whose upload fails is kept, and sent again."""

    def __init__(self, archive: Archive, random: Random) -> None:
        self._archive = archive
        self._random = random
        self._lock = trio.Lock()
        self._name, self._data = "", bytearray()
        self._full: dict[str, bytes] = {}
        self.number = 0
        """That of the next checkpoint."""
        self.sizes: dict[str, int] = {}
        """Of the stored packs."""
        self.uploaded_bytes = 0

    def new_name(self) -> str:
        return f"{numbered(self.number)}-{self._random.getrandbits(64):016x}"

    async def add(self, data: bytes) -> Blob:
        if len(self._data) >= PACK_BYTES:
            await self.flush(PACK_BYTES)
        self._name = self._name or self.new_name()
        stored = self._archive.codec.encode(self._name, data)
        self._data += stored
        return Blob(self._name, len(self._data) - len(stored), len(stored), len(data), digest_of(data))

    async def flush(self, min_bytes: int = 1) -> None:
        async with self._lock:
            if len(self._data) >= min_bytes:
                self._full[self._name] = bytes(self._data)
                self._name, self._data = "", bytearray()
            for name, data in list(self._full.items()):
                if not await self._archive.store.create(f"{self._archive.packs}/{name}", data):
                    raise Damaged(f"{self._archive.url}/packs/{name} differs from what was written")
                self.sizes[name] = len(self._full.pop(name))
                self.uploaded_bytes += len(data)
