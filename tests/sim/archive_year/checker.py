"""Compares the stored objects with what the cluster confirmed. It uses nothing of the writer or the upkeep."""

import re

from msgspec import Struct, msgpack

from plait.tools.backup.archive.errors import Damaged
from plait.tools.backup.archive.format import DEFINITIONS_GROUP
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.store import Store
from plait.wire.backup.pages import PageBatch
from tests.sim.archive_year.model import CLUSTER_ID, Confirmed, true_ms
from tests.sim.object_store import Objects

GARBAGE_RETENTIONS = 2
"""A checkpoint or an unused pack must go within this many retention periods, which allows for downtime."""


class _RecordingStore(Store):
    """Remembers what was read. It has no deadlines, which would take most of the checker's time."""

    def __init__(self, objects):
        super().__init__("s3://checked", Objects(objects))
        self._objects = objects
        self.used = {}

    async def read_with(self, decode, name, start, size_bytes):
        if name not in self._objects:
            return None
        self.used[name] = self._objects[name]
        return decode(self._backend.read(name, start, size_bytes))

    async def _run(self, request):
        return request()


class Kept(Struct):
    confirmed: Confirmed
    objects: dict[str, bytes]
    """All that reading it took. It is read again as soon as one of them differs."""


class Checker:
    def __init__(self, cluster, keep_ms):
        self._cluster = cluster
        self._keep_ms = keep_ms
        self._last_needed_ms = {}
        self.kept = {}
        """By checkpoint number."""
        self.needed = set()

    async def check(self, objects):
        store = _RecordingStore(objects)
        archive = Archive(store, CLUSTER_ID, b"")
        numbers = await archive.numbers()
        self._check_expiry(numbers)
        for partition in self._cluster.partitions.values():
            await _check_tier(archive, partition)
        self.needed = set(store.used)
        for number in numbers:
            is_unchanged = number in self.kept and self.kept[number].objects.items() <= objects.items()
            if not is_unchanged:
                store.used = {}
                self.kept[number] = Kept(await self._check_checkpoint(archive, number), store.used)
            self.needed.update(self.kept[number].objects)
        self._check_garbage(objects)

    def _check_expiry(self, numbers):
        """A restore to `keep_ms` ago needs a checkpoint until its successor is that old."""
        for number in sorted(self.kept.keys() - set(numbers)):
            successor = self.kept.get(number + 1)
            age_ms = true_ms() - successor.confirmed.true_ms if successor else 0
            assert age_ms >= self._keep_ms, f"checkpoint {number} was deleted early, after {age_ms} ms"
            del self.kept[number]

    async def _check_checkpoint(self, archive, number):
        try:
            checkpoint = await archive.checkpoint(number)
            confirmed = self._cluster.cuts[checkpoint.id]
            index = await archive.index(checkpoint)
            groups = msgpack.decode(b"".join(await archive.read_many(index.pop(DEFINITIONS_GROUP).state)))
            assert groups == sorted(index) == sorted(confirmed.partitions), f"checkpoint {number} has wrong topics"
            for group, partition in confirmed.partitions.items():
                saved = index[group]
                where = f"{partition.name} in checkpoint {number}"
                found = await _read_records(archive, saved.spans, saved.extents, partition.start)
                assert found == partition.batches[partition.start : partition.end], f"{where} has wrong records"
                state = b"".join(await archive.read_many(saved.state))
                assert state == partition.state().data, f"{where} has a wrong state"
        except Damaged as error:
            raise AssertionError(f"checkpoint {number} is unreadable: {error.finding}") from None
        return confirmed

    def _check_garbage(self, objects):
        now_ms = true_ms()
        limit_ms = now_ms - GARBAGE_RETENTIONS * self._keep_ms
        for number, kept in self.kept.items():
            assert kept.confirmed.true_ms >= limit_ms, f"checkpoint {number} has not expired"
        self._last_needed_ms = {name: self._last_needed_ms.get(name, now_ms) for name in objects}
        self._last_needed_ms.update(dict.fromkeys(self.needed | self._held(objects), now_ms))
        for name, needed_ms in self._last_needed_ms.items():
            assert needed_ms >= limit_ms, f"{name} is garbage, and was not deleted"

    def _held(self, objects):
        """A refused cluster's hold keeps all tier packs up to a number, as long as its checkpoint is kept."""
        last_held = 0
        for name in objects:
            hold = re.search(r"/holds/(\d+)-(\d+)$", name)
            if hold and int(hold[1]) in self.kept:
                last_held = max(last_held, int(hold[2]))
        packs = (re.search(r"/packs/(\d+)-\w+-g\d+$", name) for name in objects)
        return {pack.string for pack in packs if pack and int(pack[1]) <= last_held}


async def _check_tier(archive, partition):
    where = f"the tier of {partition.name}"
    try:
        found = await _read_records(archive, partition.tier.spans, [], partition.start)
    except Damaged as error:
        raise AssertionError(f"{where} is unreadable: {error.finding}") from None
    assert found == partition.batches[partition.start : partition.tier.end], f"{where} has wrong records"


async def _read_records(archive, spans, extents, start):
    tiered = [extent for span in spans for extent in await archive.extents(span, start)]
    batches = []
    for extent in tiered + extents:
        batches += msgpack.decode(await archive.read(extent.blob), type=list[PageBatch])
    return [batch for batch in batches if batch.base_offset >= start]
