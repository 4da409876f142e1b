"""Finds and reads the checkpoints of one cluster in a store. Everything that is read is verified."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, cached_property

from msgspec import DecodeError, msgpack

from plait.archive.errors import BackupInvalid, Damaged, StoreFailed, abridged
from plait.archive.format import (
    CHECKPOINTS,
    NUMBER_DIGITS,
    PACKS,
    Checkpoint,
    Codec,
    Delta,
    Index,
    SavedPart,
    checksum_of,
    digest_of,
    format_time,
    numbered,
)
from plait.archive.store import Store
from plait.backup_protocol.tiers import Blob, Extent, Span, decode_extents


class Archive:
    """Methods raise StoreFailed, or BackupInvalid with the name of the object."""

    def __init__(self, store: Store, folder: str, key: bytes) -> None:
        """`folder` is the cluster's id, or empty if the store's URL ends with it."""
        self.store = store
        self.codec = Codec(key)
        self._folder, self._key = folder, key
        self.url = f"{store.url}/{folder}".rstrip("/")
        self.checkpoints, self.packs = (f"{folder}/{name}".lstrip("/") for name in (CHECKPOINTS, PACKS))
        self.cluster_id = self.url.rpartition("/")[2]

    async def numbers(self, first: int = 0) -> list[int]:
        names = await self.store.sizes(self.checkpoints, numbered(first - 1) if first else "")
        return sorted(int(name) for name in names if len(name) == NUMBER_DIGITS and name.isdecimal())

    async def has_expired(self, number: int) -> bool:
        return number not in await self.numbers(number)

    async def checkpoint(self, number: int) -> Checkpoint:
        name = f"{self.checkpoints}/{numbered(number)}"
        if (data := await self.store.read(name)) is None:
            raise self._damaged(name, "is missing, or has expired")
        with suppress(ValueError, DecodeError):
            if (found := self.codec.decode_checkpoint(f"{self.store.url}/{name}", number, data)).number == number:
                return found
        raise self._damaged(name, "was changed or truncated")

    async def last_before(self, numbers: list[int], time_ms: int) -> tuple[Checkpoint | None, Damaged | None]:
        """Find the last readable checkpoint that is not after a time, and any damage to the one that follows."""
        found, damage = None, dict[int, Damaged]()
        while numbers:
            middle = len(numbers) // 2
            try:
                checkpoint = await self.checkpoint(numbers[middle])
            except Damaged as error:
                damage[numbers[middle]], numbers = error, numbers[:middle] + numbers[middle + 1 :]
                continue
            if checkpoint.time_ms <= time_ms:
                found, numbers = checkpoint, numbers[middle + 1 :]
            else:
                numbers = numbers[:middle]
        return found, damage.get(found.number + 1 if found else min(damage, default=0))

    async def choose(self, time_ms: int | None = None) -> Checkpoint:
        """Return the last checkpoint, or the last that is not after a time. A damaged one is never skipped."""
        if not (numbers := await self.numbers()):
            raise BackupInvalid(f"{self.url} has no checkpoint")
        if time_ms is None:
            return await self.checkpoint(numbers[-1])
        found, damage = await self.last_before(numbers, time_ms)
        if damage and not (found and found.time_ms == time_ms):
            raise damage
        if found is None:
            oldest = format_time((await self.checkpoint(numbers[0])).time_ms)
            raise BackupInvalid(
                f"{self.url} has no checkpoint before {format_time(time_ms)}; the oldest is of {oldest}"
            )
        if found.number < numbers[-1] and found.number + 1 not in numbers and found.time_ms < time_ms:
            await self.checkpoint(found.number + 1)  # names it as missing
        return found

    async def index(self, checkpoint: Checkpoint) -> Index:
        index: Index = {}
        for blob in checkpoint.deltas:
            msgpack.decode(await self.read(blob), type=Delta).apply(index)
        return index

    def of_cluster(self, cluster_id: str) -> Archive:
        """Return the archive beside this one that has a span's packs."""
        if cluster_id == self.cluster_id:
            return self
        return Archive(self.store if self._folder else self._parent, cluster_id, self._key)

    @cached_property
    def _parent(self) -> Store:
        return Store(self.store.url.rpartition("/")[0])

    async def extents(self, span: Span, start: int) -> list[Extent]:
        listed = decode_extents(await self.of_cluster(span.cluster_id).read(span.blob))
        return [each for each in listed if each.end > start]

    async def check_span(
        self, saved: SavedPart, span: Span, sizes: Mapping[str, int]
    ) -> tuple[list[Extent], list[str]]:
        """Return its extents, unless their list is damaged, and the damage that a listing shows."""
        place = f"{saved.part.name}/{saved.part.partition}"
        try:
            extents = await self.extents(span, saved.tier.start)
        except Damaged as error:
            return [], [f"{error.finding} ({place}, before offset {span.end})"]
        ends, damage = {e.blob.pack: e.end for e in extents}, self.incomplete((e.blob for e in extents), sizes)
        return extents, [f"{e.finding} ({place}, before offset {ends[pack]})" for pack, e in damage.items()]

    async def read(self, blob: Blob) -> bytes:
        return (await self.read_adjacent([blob]))[0]

    async def read_adjacent(self, blobs: Sequence[Blob]) -> list[bytes]:
        """Read consecutive blobs of one pack with one request."""
        pack, start, size_bytes = blobs[0].pack, blobs[0].start, sum(each.stored_bytes for each in blobs)

        def decode(stored: bytes | memoryview) -> list[bytes] | str:
            with suppress(ValueError):
                return [self._verified(each, memoryview(stored)[each.start - start :]) for each in blobs]
            return "is truncated" if len(stored) < size_bytes else "was changed"

        name = f"{self.packs}/{pack}"
        try:
            found = await self.store.read_with(decode, name, start, size_bytes)
        except StoreFailed:  # as for a range that begins after the end
            with suppress(StoreFailed):
                if damage := self.incomplete(blobs, await self.store.sizes(self.packs, pack[:-1])):
                    raise damage[pack] from None
            raise
        if not isinstance(found, list):
            raise self._damaged(name, found or "is missing")
        return found

    def _verified(self, blob: Blob, stored: memoryview) -> bytes:
        data = self.codec.decode(blob.pack, stored[: blob.stored_bytes], blob.size_bytes)
        if blob.digest != checksum_of(data) and blob.digest != digest_of(data):
            raise ValueError
        return data

    async def read_all(self, blobs: Iterable[Blob]) -> bytes:
        return b"".join([await self.read(each) for each in blobs])

    def incomplete(self, blobs: Iterable[Blob], sizes: Mapping[str, int]) -> dict[str, Damaged]:
        """Find the packs that a listing shows to be missing or too short."""
        packs = {each.pack for each in blobs if sizes.get(each.pack, 0) < each.start + each.stored_bytes}
        return {
            pack: self._damaged(f"{self.packs}/{pack}", "is truncated" if pack in sizes else "is missing")
            for pack in sorted(packs)
        }

    def _damaged(self, name: str, problem: str) -> Damaged:
        return Damaged(f"{self.store.url}/{name} {problem}", "put it back, or choose another checkpoint")


class StoredBlobs:
    """The `ObjectStore` of a node's `Environment`."""

    def __init__(self, url: str, key: bytes, open_store: Callable[[str], Store] = Store) -> None:
        self.url, self._key = url, key
        self._open_store = cache(open_store)

    async def read(self, cluster_id: str, blobs: Sequence[Blob]) -> list[bytes]:
        try:
            return await Archive(self._open_store(self.url), cluster_id, self._key).read_adjacent(blobs)
        except Damaged as error:
            raise OSError(error.finding) from None
        except StoreFailed as error:
            raise OSError(error.message) from None


def blobs_of(index: Index) -> Iterator[Blob]:
    return (blob for saved in index.values() for blob in saved.blobs())


async def archives_in(store: Store, key: bytes) -> list[Archive]:
    """Return the archive of each cluster that has a checkpoint in a store, and at least one."""
    folders = sorted(set(await store.folders()) - {"lost+found"})
    archives = [Archive(store, each, key) for each in ([""] if CHECKPOINTS in folders else folders)]
    if not (found := [each for each in archives if await each.numbers()]):
        raise BackupInvalid(f"{store.url} has no checkpoint; pass the URL that the backup was written to")
    return found


def only_one(archives: list[Archive]) -> Archive:
    if len(archives) > 1:
        urls = abridged([each.url for each in archives])
        raise BackupInvalid(f"the archive has several clusters; see `plait backup --list`, and pass one of {urls}")
    return archives[0]
