"""A cluster without timers that answers the archiver's operations, with the real `Archives` and `Tier`."""

from copy import copy, deepcopy

import trio
from msgspec import Struct, msgpack
from msgspec.structs import astuple, replace

from cluster.catalogue.archives import Archives
from cluster.model.commands import RecordArchive, RecordCheckpoint, RecordClaim
from plait.tools.backup.archive.format import DEFINITIONS_GROUP
from plait.tools.backup.archive.reader import StoredBlobs
from plait.wire.backup import operations as ops
from plait.wire.backup.pages import PAGE_BATCHES, PAGE_BYTES, PageBatch
from plait.wire.backup.tiers import NO_TIER, Tier
from tests.sim.object_store import SimStore

CLUSTER_ID = "model"
NODES = 3
MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
EPOCH_MS = 1_800_000_000_000


def true_ms():
    return round(trio.current_time() * 1_000)


class Partition(Struct):
    """A batch has one record. The lists are indexed by offset and only grow, so a cut can share them."""

    name: str
    local_ms: int | None
    batches: list[PageBatch] = []
    times_ms: list[int] = []
    start: int = 0
    end: int = 0
    applied: int = 1
    tier: Tier = NO_TIER

    def fork(self):
        return replace(self, batches=self.batches[: self.end], times_ms=self.times_ms[: self.end])

    def publish(self, payload, time_ms):
        self.batches.append(PageBatch(self.end, 1, payload))
        self.times_ms.append(time_ms)
        self.end += 1
        self.applied += 1

    def trim(self, start):
        self.start = start
        self.applied += 1
        if self.tier.spans:
            self.tier = self.tier.trimmed(start)

    def accept(self, offer):
        self.applied += 1
        if offer.version == self.tier.version:
            self.tier = self.tier.accepting(offer).trimmed(self.start)

    def state(self):
        data = msgpack.encode([self.name, self.start, self.end, self.tier])
        live = self.end - self.start
        return ops.StateChunk(data, len(data), live, self.start, self.end, live, self.tier)

    def page(self, first, end):
        assert first >= max(self.start, self.tier.end), "the nodes no longer have these records"
        batches = []
        size_bytes = 0
        for batch in self.batches[first : min(end, first + PAGE_BATCHES)]:
            size_bytes += len(batch.payload)
            if size_bytes > PAGE_BYTES:
                break
            batches.append(batch)
        end = batches[-1].end
        time_ms = max(self.times_ms[first:end])
        return ops.Batches(msgpack.encode(batches), end, len(batches), (time_ms, time_ms, b""))


class Confirmed(Struct):
    """The cluster's state at a cut."""

    true_ms: int
    partitions: dict[int, Partition]


class ModelCluster:
    def __init__(self, url, objects):
        self.url = url
        self.objects = objects
        self.archives = Archives()
        self.partitions = {}
        self.loading = {}
        self.cuts = {}
        """By checkpoint id. Forks share it."""
        self._cut = None
        self._version = 1
        self._clock_error_ms = 0
        self._steady_since_ms = true_ms()

    def fork(self):
        """Return a cluster that has just started on copies of the disks."""
        other = copy(self)
        other.archives = deepcopy(self.archives)
        other.partitions = {group: partition.fork() for group, partition in self.partitions.items()}
        other.loading = dict(self.loading)
        other.set_clock(self._clock_error_ms)
        return other

    def create(self, partition):
        """Return the new Raft group."""
        self._version += 1
        self.partitions[self._version] = partition
        return self._version

    def delete(self, group):
        self._version += 1
        del self.partitions[group]

    def set_clock(self, error_ms):
        self._clock_error_ms = error_ms
        self._steady_since_ms = true_ms()

    def wall_ms(self):
        return EPOCH_MS + true_ms() + self._clock_error_ms

    def damaged_objects(self):
        statuses = self.archives.describe(self.wall_ms(), is_restoring=False)
        return next(status["damaged_objects"] for status in statuses if status["url"] == self.url)

    async def run(self, operation):
        match operation:
            case ops.ReadState(_, part):
                if part.group == DEFINITIONS_GROUP:
                    data = msgpack.encode(sorted(self._cut.partitions))
                    return ops.StateChunk(data, len(data), 0, 0, 0, 0)
                return self._cut.partitions[part.group].state()
            case ops.ReadBatches(_, part, first, end):
                return self._cut.partitions[part.group].page(first, end)
            case ops.AcceptOffer(group, offer):
                self.partitions[group].accept(offer)
            case ops.TakeCut():
                return self._take_cut()
            case ops.FindUnreadable(span, on_all_nodes):
                return await self._find_unreadable(span, NODES if on_all_nodes else 1)
            case ops.DescribeTarget():
                return ops.Target(CLUSTER_ID, {}, [], dict(self.loading), [], b"", time_ms=0)
            case ops.ClaimCheckpoint(claim):
                self.archives.apply(RecordClaim(msgpack.encode(claim), self.wall_ms()))
                self.cuts.setdefault(claim.checkpoint_id, self._cut)
            case ops.ConfirmCheckpoint():
                self.archives.apply(RecordCheckpoint(*astuple(operation), self.wall_ms()))
            case ops.ReportArchive():
                self.archives.apply(RecordArchive(*astuple(operation), self.wall_ms()))
            case _:
                assert isinstance(operation, ops.KeepCut), f"the model lacks {operation}"
        return None

    def _take_cut(self):
        self._cut = Confirmed(true_ms(), {group: copy(each) for group, each in self.partitions.items()})
        parts = [ops.Part("definitions", "", 0, DEFINITIONS_GROUP, 1, self._version)]
        for group, partition in self.partitions.items():
            retention = (partition.local_ms, None) if partition.local_ms else None
            parts.append(ops.Part("messages", partition.name, 0, group, 1, partition.applied, retention))
        return ops.Cut(
            id="cut",
            cluster_id=CLUSTER_ID,
            time_ms=self.wall_ms(),
            pause_ms=0.0,
            checkpoints=self.archives.checkpoints,
            parts=parts,
            omitted=[],
            archive_url=self.url,
            steady_ms=true_ms() - self._steady_since_ms,
            archives=self.archives.known(),
        )

    async def _find_unreadable(self, span, nodes):
        blobs = StoredBlobs(self.url, b"", lambda url: SimStore(self.objects, url=url))
        try:
            for _ in range(nodes):
                await blobs.read(span.cluster_id, [span.blob])
        except OSError as error:
            return str(error)
        return ""
