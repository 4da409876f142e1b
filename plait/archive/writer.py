"""Writes incremental checkpoints, and deletes what the kept ones do not need.

An offset's record never changes, so a checkpoint copies only the live offsets that no extent covers. To rewrite a
mostly dead or damaged object, the writer forgets its extents, which are then copied from the cluster again.
"""

from __future__ import annotations

import math
from collections import Counter
from contextlib import suppress
from itertools import chain, takewhile
from random import Random

from msgspec import msgpack
from msgspec.structs import replace

from plait.archive.cut import batch_pages, open_cut, state_chunks
from plait.archive.errors import BackupInvalid, Damaged, Fenced, StoreFailed, abridged
from plait.archive.format import (
    NUMBER_DIGITS,
    Checkpoint,
    Delta,
    Index,
    SavedPart,
    digest_of,
    numbered,
    owner_of,
)
from plait.archive.packs import PackWriter
from plait.archive.reader import Archive, blobs_of
from plait.archive.tasks import for_each
from plait.archive.tiering import Tiering
from plait.backup_protocol.operations import (
    RANGES_MAX,
    Cluster,
    CountRecords,
    Cut,
    DescribeTarget,
    Part,
    StateChunk,
)
from plait.backup_protocol.tiers import Blob, Extent
from plait.version import __version__

PARTS_IN_FLIGHT = 4
DELETES_IN_FLIGHT = 8
SPARSE_FACTOR = 6
"""A pack or extent is rewritten once this many times its live share fits in it. That adds at most a fifth."""
SMALL_EXTENT_BYTES, SMALL_EXTENTS_MAX = 16 << 10, 64
"""A run of small extents is rewritten as one, which bounds the index of a slow partition."""
DELTAS_MAX = 100
DEFINITIONS_GROUP = 0


class Writer:
    """After a failure, the next `write` reuses what was uploaded."""

    def __init__(self, cluster: Cluster, archive: Archive, random: Random) -> None:
        self._cluster = cluster
        self._archive = archive
        self._packs = PackWriter(archive, random)
        self._last: Checkpoint | None = None
        self._written: Index = {}  # that of `_last`
        self._copied: Index = {}
        self._unconfirmed: tuple[Checkpoint, bytes] | None = None
        self._bad_packs: set[str] = set()
        self._unneeded: set[str] = set()  # tiered packs, as of the last expiry
        self._tiering = Tiering(cluster, archive, self._packs, self._bad_packs)
        self._tier_damage = ""
        self.warnings: list[str] = []

    async def open(self) -> None:
        """Continue from the last checkpoint. Raises BackupInvalid for a wrong key or an unsuitable store."""
        archive, store = self._archive, self._archive.store
        numbers = await archive.numbers()
        self._packs.number = max(numbers, default=0) + 1
        try:
            if numbers:
                last = await archive.checkpoint(numbers[-1])
                self._written, self._last = await archive.index(last), last
                self._copied = dict(self._written)
        except Damaged as error:
            await archive.last_before(numbers, 0)  # checks the key
            self._start_over(error.finding)
        probe = f"{archive.packs}/{self._packs.new_name()}"
        is_exclusive = await store.create(probe, b"first") and not await store.create(probe, b"second")
        with suppress(StoreFailed):  # it expires like a pack
            await store.delete(probe)
        if not is_exclusive:
            raise BackupInvalid(f"{store.url} overwrites objects despite If-None-Match; use another store")
        await self._list_packs()

    async def write(self, interval_ms: int, skip_unavailable: bool) -> Checkpoint:
        """Raises PlaitError. After Fenced or Damaged, the writer is unusable."""
        if self._unconfirmed is None:
            await self._check_is_last()
            await self._packs.flush()
            self._forget_unwanted()
            cut = await self._copy_cut(skip_unavailable)
            await self._tiering.add_offers(cut, self._copied, interval_ms / 2_000 or math.inf)
            checkpoint = await self._describe(cut, interval_ms)
            self._unconfirmed = checkpoint, self._archive.codec.encode_checkpoint(checkpoint)
        checkpoint, data = self._unconfirmed
        if max(await self._archive.numbers(checkpoint.number), default=0) > checkpoint.number:
            raise self._fenced()  # the number may be free again, because its checkpoint has expired
        if not await self._archive.store.create(
            f"{self._archive.checkpoints}/{numbered(checkpoint.number)}", data
        ):
            raise self._fenced()
        self._last, self._written, self._unconfirmed = checkpoint, dict(self._copied), None
        self._packs.number, self._packs.uploaded_bytes = checkpoint.number + 1, 0
        await self._tiering.commit_offers(self._written)
        self.warnings += filter(None, (self._tier_damage, self._tiering.problem))
        return checkpoint

    async def expire(self, before_ms: int) -> None:
        """Keep the checkpoints that a restore to `before_ms` or later can choose, and the packs that they need."""
        archive, store = self._archive, self._archive.store
        await self._list_packs()
        numbers = await archive.numbers()
        if max(numbers, default=0) >= self._packs.number:
            raise self._fenced()
        needed, damage = await self._tiering.needed(self._written)
        causes = abridged(sorted(set(damage)))
        self._tier_damage = causes and f"{causes}; the nodes no longer have those records, so put it back"
        oldest, _ = await archive.last_before(numbers, before_ms)
        if oldest is None:
            return
        # A later checkpoint uses only these packs, and those with a higher number.
        index = await archive.index(oldest)
        needed |= {each.pack for each in chain(oldest.deltas, blobs_of(index))}
        needed |= (await self._tiering.needed(index))[0]
        for number in numbers[: numbers.index(oldest.number)]:
            await store.delete(f"{archive.checkpoints}/{numbered(number)}")
        unneeded = (name for name in sorted(self._packs.sizes.keys() - needed) if name[:NUMBER_DIGITS].isdecimal())
        old = await self._deletable(
            {name for name in unneeded if int(name[:NUMBER_DIGITS]) <= oldest.number}, oldest
        )
        await for_each([f"{archive.packs}/{name}" for name in sorted(old)], store.delete, DELETES_IN_FLIGHT)

    async def _deletable(self, packs: set[str], oldest: Checkpoint) -> set[str]:
        """A tiered pack goes only at the second expiry, by when a checkpoint shows any restore that uses it."""
        tiered, earlier, last = set(filter(owner_of, packs)), self._unneeded, self._last or oldest
        kept = {group for group, number in last.lent.items() if number >= oldest.number}
        kept |= {each.group for each in last.omitted}
        is_restoring = bool(tiered and (await self._cluster.run(DescribeTarget())).loading)
        self._unneeded = set() if is_restoring else {name for name in tiered if owner_of(name) not in kept}
        return (packs - tiered) | (earlier & self._unneeded)

    async def _check_is_last(self) -> None:
        last = self._packs.number - 1
        numbers = await self._archive.numbers(last)
        if max(numbers, default=0) > last:
            raise self._fenced()
        if last and not numbers:
            raise Damaged(f"{self._archive.url}/checkpoints/{numbered(last)} is missing")

    async def _copy_cut(self, skip_unavailable: bool) -> Cut:
        while True:
            known = self._copied[DEFINITIONS_GROUP].part.version if DEFINITIONS_GROUP in self._copied else -1
            async with open_cut(self._cluster, skip_unavailable, known) as cut:
                if not self._is_rolled_back(cut):
                    await self._copy(cut)
                    return cut
            self._start_over("the cluster is behind the last checkpoint")

    def _is_rolled_back(self, cut: Cut) -> bool:
        """After a rollback of all disks, the same offsets may hold other messages."""
        if cut.cluster_id != self._archive.cluster_id:
            raise BackupInvalid(f"the address now leads to cluster {cut.cluster_id}; start the backup again")
        before = ((self._copied.get(each.group), each) for each in cut.parts)
        return (self._last is not None and cut.checkpoints < self._last.reported) or any(
            saved and (abs(part.version) < abs(saved.part.version) or saved.part.name != part.name)
            for saved, part in before
        )

    def _start_over(self, cause: str) -> None:
        self.warnings.append(f"{cause}, so everything was copied again")
        self._last, self._written, self._copied = None, {}, {}

    async def _list_packs(self) -> None:
        self._packs.sizes = await self._archive.store.sizes(self._archive.packs)
        blobs = chain(self._last.deltas if self._last else (), blobs_of(self._written))
        if damage := self._archive.incomplete(blobs, self._packs.sizes):
            self._bad_packs |= damage.keys()
            causes = abridged([each.finding for each in damage.values()])
            self.warnings.append(f"{causes}; its live contents were copied again, but earlier checkpoints need it")

    def _forget_unwanted(self) -> None:
        """Forget the blobs in damaged and mostly dead packs."""
        live: Counter[str] = Counter()
        for blob in blobs_of(self._copied):
            live[blob.pack] += blob.stored_bytes
        sparse = {pack for pack, size in live.items() if size * SPARSE_FACTOR < self._packs.sizes.get(pack, 0)}
        unwanted = {pack for pack in sparse if not owner_of(pack)} | (self._bad_packs & live.keys())
        for group, saved in self._copied.items() if unwanted else ():
            if any(each.pack in unwanted for each in saved.blobs()):
                state = [each for each in saved.state if each.pack not in unwanted]
                extents = [each for each in saved.extents if each.blob.pack not in unwanted]
                self._copied[group] = replace(saved, part=_outdated(saved.part), state=state, extents=extents)

    async def _copy(self, cut: Cut) -> None:
        def is_changed(part: Part) -> bool:
            saved = self._copied.get(part.group)
            if saved is None or part.version < 0 or (saved.tier.spans and saved.has_tier_copy == is_tier):
                return True
            return (saved.part.version, saved.part.local_retention) != (part.version, part.local_retention)

        is_tier = cut.archive_url == self._archive.store.url
        parts = cut.parts if is_tier else [replace(each, local_retention=None) for each in cut.parts]
        await for_each(
            filter(is_changed, parts), lambda part: self._copy_part(cut, part, is_tier), PARTS_IN_FLIGHT
        )
        omitted = {each.group for each in cut.omitted}  # they stay as they were
        kept = {group: saved for group, saved in self._written.items() if group in omitted}
        self._copied = kept | {each.group: self._copied[each.group] for each in cut.parts}

    async def _copy_part(self, cut: Cut, part: Part, is_tier: bool) -> None:
        """`is_tier` says whether the nodes read from this archive, which then has their tiered records already."""
        before = self._copied.get(part.group) or SavedPart(part, 0, 0, [], [])
        known, state = {each.digest: each for each in before.state}, list[Blob]()
        async for head in state_chunks(self._cluster, cut, part):
            state.append(known.get(digest_of(head.data)) or await self._packs.add(head.data))
        small = sum(
            1 for _ in takewhile(lambda e: e.blob.size_bytes < SMALL_EXTENT_BYTES, reversed(before.extents))
        )
        old = before.extents[:-small] if small >= SMALL_EXTENTS_MAX else before.extents
        owner, start = part.group if part.local_retention else 0, max(head.start, head.tier.end * is_tier)
        old = [each for each in old if each.end > start and owner in (0, owner_of(each.blob.pack))]
        counts = await self._count(cut, part, head, [(each.first, each.end) for each in old])
        extents = [each for each, count in zip(old, counts, strict=True) if count * SPARSE_FACTOR >= each.records]
        starts, ends = [start, *(each.end for each in extents)], [*(each.first for each in extents), head.end]
        gaps = [(first, end) for first, end in zip(starts, ends, strict=True) if first < end]
        try:
            for (first, end), count in zip(gaps, await self._count(cut, part, head, gaps), strict=True):
                async for page in batch_pages(self._cluster, cut, part, first, end if count else first):
                    blob = await self._packs.add(page.data, owner)
                    extents.append(Extent(first, page.end, page.records, blob, *page.latest))
                    first = page.end
        finally:
            extents.sort(key=lambda each: each.first)
            self._copied[part.group] = replace(before, part=_outdated(part), state=state, extents=extents)
        if owner:
            self._packs.close(owner)
        offer = before.offer if before.offer and before.offer.version == head.tier.version else None
        self._copied[part.group] = SavedPart(
            part, head.count, head.end, state, extents, head.tier, not is_tier, offer
        )

    async def _count(self, cut: Cut, part: Part, head: StateChunk, spans: list[tuple[int, int]]) -> list[int]:
        """Count the live offsets in each span."""
        if head.records == head.end - head.start:
            return [max(0, end - max(first, head.start)) for first, end in spans]
        chunks = (spans[at : at + RANGES_MAX] for at in range(0, len(spans), RANGES_MAX))
        return [count for each in chunks for count in await self._cluster.run(CountRecords(cut.id, part, each))]

    async def _describe(self, cut: Cut, interval_ms: int) -> Checkpoint:
        """Upload the rest of the data, and then the change of the index in a pack of its own."""
        packs, last, index = self._packs, self._last, self._copied
        await packs.flush()
        deltas, delta = list(last.deltas if last else ()), Delta.between(self._written, index)
        is_damaged = any(each.pack in self._bad_packs for each in deltas)
        if is_damaged or delta.changed or delta.removed:
            has_grown = bool(deltas) and sum(each.size_bytes for each in deltas[1:]) > deltas[0].size_bytes
            if is_damaged or has_grown or len(deltas) >= DELTAS_MAX:
                deltas, delta = [], Delta.between({}, index)
            deltas.append(await packs.add(msgpack.encode(delta)))
            await packs.flush()
        return Checkpoint(
            number=packs.number,
            time_ms=cut.time_ms,
            cluster_id=cut.cluster_id,
            plait_version=__version__,
            series=last.series if last else packs.number,
            reported=cut.checkpoints,
            interval_ms=interval_ms,
            pause_ms=round(cut.pause_ms, 1),
            messages=sum(each.count for each in index.values() if each.part.kind == "messages"),
            stored_bytes=sum(each.stored_bytes for each in chain(deltas, blobs_of(index)))
            + sum(span.stored_bytes for each in index.values() for span in each.spans),
            uploaded_bytes=packs.uploaded_bytes,
            omitted=cut.omitted,
            deltas=deltas,
            lent=(last.lent if last else {}) | dict.fromkeys(self._tiering.lenders(index), packs.number),
        )

    def _fenced(self) -> Fenced:
        return Fenced(f"another process has written a checkpoint to {self._archive.url}; this one has stopped")


def _outdated(part: Part) -> Part:
    return replace(part, version=-abs(part.version))
