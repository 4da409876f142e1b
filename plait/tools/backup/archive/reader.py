"""Finds and reads the checkpoints and blobs of one cluster in a store. Everything that is read is verified."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, cached_property

from msgspec import msgpack

from plait.tools.backup.archive.codec import Codec
from plait.tools.backup.archive.errors import BackupInvalid, Damaged, DamagedObject, StoreFailed, abridged
from plait.tools.backup.archive.format import (
    CHECKPOINTS,
    HOLDS,
    PACKS,
    Checkpoint,
    Delta,
    Index,
    is_checkpoint_name,
    numbered,
)
from plait.tools.backup.archive.store import PAGE_NAMES, Store
from plait.tools.backup.archive.tasks import for_each
from plait.tools.backup.archive.timeline import checkpoint_at
from plait.wire.backup.tiers import Blob, Extent, Span, decode_extents

MISSING = "is missing"
TRUNCATED = "is truncated"
CHANGED = "was changed"
READS_IN_FLIGHT = 8
RUN_BYTES = 4 << 20
"""The most that one request reads, unless a single blob is larger."""
GAP_BYTES = 256 << 10
"""Downloading this many bytes between two blobs is cheaper than a second request."""
LOOKUP_PAGES = 8
"""The default limit on listing requests in `pack_sizes`."""
SEARCH_GROWTH = 16
"""The factor by which each jump grows in the search for the last checkpoint."""

ReadOutcome = bytes | DamagedObject


class Archive:
    """One cluster's folder in a store.

    Its methods raise StoreFailed, or BackupInvalid with the name of the object.
    """

    def __init__(self, store: Store, folder: str, key: bytes) -> None:
        """`folder` is the cluster's id, or empty if the store's URL ends with it. `key` is the encryption key."""
        self.store = store
        self.codec = Codec(key)
        self._folder = folder
        self._key = key
        self.url = f"{store.url}/{folder}".rstrip("/")
        # The paths of the archive's three subfolders. A hold protects packs from deletion (holds.py).
        self.checkpoints = f"{folder}/{CHECKPOINTS}".lstrip("/")
        self.packs = f"{folder}/{PACKS}".lstrip("/")
        self.holds = f"{folder}/{HOLDS}".lstrip("/")
        self.cluster_id = self.url.rpartition("/")[2]

    def of_cluster(self, cluster_id: str) -> Archive:
        """Return another cluster's archive in the same store. A restored topic may use its packs."""
        if cluster_id == self.cluster_id:
            return self
        url_ends_with_cluster_id = not self._folder
        root = self._parent_store if url_ends_with_cluster_id else self.store
        return Archive(root, cluster_id, self._key)

    @cached_property
    def _parent_store(self) -> Store:
        return Store(self.store.url.rpartition("/")[0])

    def path_of(self, name: str) -> str:
        """Return where the store has a checkpoint or a pack."""
        folder = self.checkpoints if is_checkpoint_name(name) else self.packs
        return f"{folder}/{name}"

    def damaged(self, name: str, problem: str) -> DamagedObject:
        return DamagedObject(f"{self.store.url}/{self.path_of(name)}", name, problem)

    # Checkpoints

    async def number_page(self, after: int) -> tuple[list[int], bool]:
        """Return the next checkpoint numbers in order, and whether more may follow."""
        cursor = numbered(after)
        while True:
            names = await self.store.page(self.checkpoints, cursor)
            numbers = [int(name) for name in names if is_checkpoint_name(name)]
            has_more = len(names) == PAGE_NAMES
            if numbers or not has_more:
                return numbers, has_more
            cursor = max(names)  # a full page had only names that are not checkpoints, so read on

    async def numbers(self) -> list[int]:
        """List every checkpoint. The cost grows with the archive, so periodic work must not call this."""
        numbers, has_more = await self.number_page(after=0)
        while has_more:
            more, has_more = await self.number_page(numbers[-1])
            numbers += more
        return numbers

    async def first_number(self, after: int = 0) -> int:
        """Return the lowest checkpoint number above `after`, or 0."""
        numbers, _ = await self.number_page(after)
        return numbers[0] if numbers else 0

    async def last_number(self, after: int = 0) -> int:
        """Return the highest checkpoint number above `after`, or 0.

        A store lists names only in ascending order, a page at a time. So this searches for the last page: it jumps
        ahead in growing strides until a listing is empty, and then bisects.
        """
        # The last number is at least `highest_seen`, and at most `upper_bound` once a listing has been empty.
        highest_seen = 0
        upper_bound = None
        stride = PAGE_NAMES
        while True:
            numbers, has_more = await self.number_page(after)
            if numbers:
                highest_seen = numbers[-1]
                if not has_more:
                    return highest_seen
            elif highest_seen == 0:  # even the first listing is empty
                return 0
            elif highest_seen == after:  # the last full page ended with the last checkpoint
                return highest_seen
            else:  # the jump went past the last checkpoint
                upper_bound = after

            if upper_bound is None:
                stride *= SEARCH_GROWTH
                after = highest_seen + stride
            else:
                # Centre the next page on the middle of the remaining interval.
                middle_page_start = (highest_seen + upper_bound - PAGE_NAMES) // 2
                after = max(highest_seen, middle_page_start)

    async def has_expired(self, number: int) -> bool:
        """Return whether a checkpoint is absent from the store, which normally means that it has expired."""
        return await self.store.size(self.path_of(numbered(number))) is None

    async def checkpoint(self, number: int) -> Checkpoint:
        name = numbered(number)
        data = await self.store.read(self.path_of(name))
        if data is None:
            raise self.damaged(name, "is missing, or has expired")
        try:
            return self.codec.decode_checkpoint(f"{self.url}/{CHECKPOINTS}/{name}", number, data)
        except ValueError:
            raise self.damaged(name, "was changed or truncated") from None

    async def choose(self, time_ms: int | None = None) -> Checkpoint:
        """Return the last checkpoint, or the last that is not after `time_ms`.

        If that one is damaged, this raises an error instead of choosing an older one.
        """
        last = await self.last_number()
        if not last:
            raise BackupInvalid(f"{self.url} has no checkpoint")
        if time_ms is None:
            return await self.checkpoint(last)
        return await checkpoint_at(self, last, time_ms)

    async def index(self, checkpoint: Checkpoint) -> Index:
        """Return a checkpoint's table of contents. It is stored as `deltas`, a series of changes."""
        index: Index = {}
        for data in await self.read_many(checkpoint.deltas):
            msgpack.decode(data, type=Delta).apply(index)
        return index

    # Blobs

    async def extents(self, span: Span, start: int) -> list[Extent]:
        """Return those extents of a span that end after the offset `start`.

        A *span* is a range of a partition's records in tiered storage. The records are in blobs called *extents*.
        One further blob, `span.blob`, has the list of those extents.
        """
        listed = decode_extents(await self.of_cluster(span.cluster_id).read(span.blob))
        return [extent for extent in listed if extent.end > start]

    async def read(self, blob: Blob) -> bytes:
        (data,) = await self.read_run([blob])
        return data

    async def read_many(self, blobs: Sequence[Blob]) -> list[bytes]:
        outcomes = await self.try_read_many(blobs)
        return [_undamaged(outcomes[blob]) for blob in blobs]

    async def try_read_many(self, blobs: Iterable[Blob]) -> dict[Blob, ReadOutcome]:
        """Return each blob's data, or the error that describes its damage."""
        outcomes = {}

        def collect(blob: Blob, outcome: ReadOutcome) -> None:
            outcomes[blob] = outcome

        await self.read_each(blobs, collect)
        return outcomes

    async def read_run(self, blobs: Sequence[Blob]) -> list[bytes]:
        """Read ascending blobs of one pack with one request."""
        return [_undamaged(outcome) for outcome in await self._try_run(blobs)]

    async def verify(self, blobs: Iterable[Blob]) -> dict[Blob, DamagedObject]:
        """Read any number of blobs, and return the damaged ones."""
        damage = {}

        def note(blob: Blob, outcome: ReadOutcome) -> None:
            if isinstance(outcome, DamagedObject):
                damage[blob] = outcome

        await self.read_each(blobs, note)
        return damage

    async def read_each(self, blobs: Iterable[Blob], on_read: Callable[[Blob, ReadOutcome], None]) -> None:
        """Read blobs in any order, with one request for each run of neighbours in a pack."""

        async def read(run: list[Blob]) -> None:
            for blob, outcome in zip(run, await self._try_run(run), strict=True):
                on_read(blob, outcome)

        runs = _runs(blobs)
        await for_each(runs, read, min(len(runs), READS_IN_FLIGHT))

    async def _try_run(self, blobs: Sequence[Blob]) -> list[ReadOutcome]:
        pack = blobs[0].pack
        start = blobs[0].start

        def decode(stored: bytes | memoryview) -> list[ReadOutcome]:
            return [
                self._decode(blob, memoryview(stored)[blob.start - start : blob.end - start]) for blob in blobs
            ]

        outcomes = await self.store.read_with(decode, self.path_of(pack), start, blobs[-1].end - start)
        if outcomes is None:
            return [self.damaged(pack, MISSING)] * len(blobs)
        return outcomes

    def _decode(self, blob: Blob, stored: memoryview) -> ReadOutcome:
        if len(stored) < blob.stored_bytes:
            return self.damaged(blob.pack, TRUNCATED)
        try:
            return self.codec.decode_blob(blob, stored)
        except ValueError:
            return self.damaged(blob.pack, CHANGED)

    # Sizes

    async def pack_sizes(self, packs: Iterable[str], pages_max: float = LOOKUP_PAGES) -> dict[str, int | None]:
        """Return the sizes of packs from the store's listing, with None for a missing pack.

        This begins with the oldest pack, and leaves out those that `pages_max` requests do not reach.
        """
        wanted = deque(sorted(set(packs)))
        sizes = {}
        pages = 0
        cursor = ""
        while wanted and pages < pages_max:
            # A listing starts after the given name, and a name without its last character sorts just before it.
            just_before_next = wanted[0][:-1]
            page = await self.store.page(self.packs, max(cursor, just_before_next))
            pages += 1
            is_last_page = len(page) != PAGE_NAMES
            # A wanted pack up to the new cursor is either in this page or missing. After the last page, that
            # holds for all remaining packs.
            cursor = wanted[-1] if is_last_page else max(page)
            while wanted and wanted[0] <= cursor:
                pack = wanted.popleft()
                sizes[pack] = page.get(pack)
        return sizes

    async def find_damage(self, blobs: Iterable[Blob]) -> dict[str, Damaged]:
        """Find missing and truncated packs. In a large archive, it looks at the oldest ones only."""
        blobs = list(blobs)
        sizes = await self.pack_sizes(blob.pack for blob in blobs)
        return {pack: self.damaged(pack, problem) for pack, problem in size_problems(blobs, sizes).items()}


def size_problem(size_bytes: int | None, needed_bytes: int) -> str:
    """Return what a pack's size shows to be wrong with it, or ""."""
    if size_bytes is None:
        return MISSING
    return TRUNCATED if size_bytes < needed_bytes else ""


def size_problems(blobs: Iterable[Blob], sizes: Mapping[str, int | None]) -> dict[str, str]:
    """Return MISSING or TRUNCATED for each pack that `sizes` shows to lack one of the blobs."""
    problems = {}
    for blob in blobs:
        if blob.pack in sizes:
            problem = size_problem(sizes[blob.pack], blob.end)
            if problem:
                problems[blob.pack] = problem
    return problems


def _undamaged(outcome: ReadOutcome) -> bytes:
    if isinstance(outcome, DamagedObject):
        raise outcome
    return outcome


def _runs(blobs: Iterable[Blob]) -> list[list[Blob]]:
    """Group blobs into runs of neighbours in a pack, each of which one request can read."""
    runs: list[list[Blob]] = []
    decoded_bytes = 0
    for blob in sorted(set(blobs), key=lambda blob: (blob.pack, blob.start)):
        decoded_bytes += blob.size_bytes
        if runs and decoded_bytes <= RUN_BYTES and _continues(runs[-1], blob):
            runs[-1].append(blob)
        else:
            runs.append([blob])
            decoded_bytes = blob.size_bytes
    return runs


def _continues(run: list[Blob], blob: Blob) -> bool:
    is_near = blob.pack == run[-1].pack and blob.start - run[-1].end <= GAP_BYTES
    return is_near and blob.end - run[0].start <= RUN_BYTES


class StoredBlobs:
    """Reads tiered records for a node. It implements the `ObjectStore` of the node's `Environment`."""

    def __init__(self, url: str, key: bytes, open_store: Callable[[str], Store] = Store) -> None:
        self.url = url
        self._key = key
        self._open_store = cache(open_store)

    async def read(self, cluster_id: str, blobs: Sequence[Blob]) -> list[bytes]:
        try:
            return await Archive(self._open_store(self.url), cluster_id, self._key).read_run(blobs)
        except Damaged as error:
            raise OSError(error.finding) from None
        except StoreFailed as error:
            raise OSError(error.message) from None


async def archives_in(store: Store, key: bytes) -> list[Archive]:
    """Return the archive of each cluster that has a checkpoint in a store. Raises BackupInvalid if none has."""
    folders = sorted(set(await store.folders()) - {"lost+found"})
    if CHECKPOINTS in folders:  # the URL ends with the cluster's id
        folders = [""]
    candidates = [Archive(store, folder, key) for folder in folders]
    archives = [archive for archive in candidates if await archive.first_number() != 0]
    if not archives:
        raise BackupInvalid(f"{store.url} has no checkpoint; pass the URL that the backup was written to")
    return archives


def only_one(archives: list[Archive]) -> Archive:
    if len(archives) > 1:
        urls = abridged([archive.url for archive in archives])
        raise BackupInvalid(f"the archive has several clusters; see `plait backup --list`, and pass one of {urls}")
    return archives[0]
