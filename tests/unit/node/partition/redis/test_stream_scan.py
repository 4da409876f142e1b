"""A stream's IDs, state and reads against a model, with snapshot round trips and a log that is only on disk."""

import random

import pytest
import trio

from cluster.admission.input_budget import InputBudget
from node.partition.redis import stream_scan
from node.partition.redis.stream_ids import AppendRequest, IdAssigner
from node.partition.redis.stream_scan import Positions, StreamScan
from node.records.entries import KIND_BATCH, KIND_COMMANDS, encode_batch, encode_commands
from node.records.redis import entry_cache
from node.records.redis.entry_cache import EntryCache
from node.records.redis.stream_ids import NOT_ABOVE_TOP, Append, Trim, implicit_id
from node.records.rewrite import strip_entry
from node.state.forward_dedup import NO_FORWARD_ID, incarnation_of
from node.state.machine import PartitionState
from plait.wire.batch import assigned, builder, read_header
from plait.wire.errors import BatchInvalid
from replication.machine.interface import Entry
from tests.partition_commands import Command

NODE = incarnation_of(1, 1)


class Stream:
    """A leader that commits at once, and its log."""

    def __init__(self):
        self.state, self.positions = PartitionState(is_queue=False), Positions()
        self.entries, self.model = [], {}  # the model maps IDs to offsets
        self.cache, self.blocks = EntryCache(InputBudget()), []
        self.now_ms, self.last_id, self.reads = 1, 0, 0

    def cached_from_offset(self, offset, max_bytes):
        return None

    async def read_from_offset(self, offset, max_bytes):
        self.reads += 1
        found = [each for each in self.entries if each.base_offset + each.record_count > offset]
        return [strip_entry(each, self.state.live_entries()) for each in found[: 1 + max_bytes // 20_000]]

    async def offload(self, thread_queue, work):
        return work()

    def scan(self):
        return StreamScan(self.state, self, self, self.positions, self.cache, self.blocks)

    def store(self, batch, stamp, ids):
        offset = self.state.next_offset
        payload = encode_batch(self.now_ms, NO_FORWARD_ID, assigned(batch, offset, 1), (), stamp)
        self.entries.append(Entry(1, 1, KIND_BATCH, offset, read_header(batch).count, payload))
        self.state.apply(self.entries[-1])
        assert ids == sorted({self.last_id, *ids})[1:], "IDs must rise"
        self.model.update((entry_id, offset + at) for at, entry_id in enumerate(ids))
        self.last_id = ids[-1]

    def publish(self, count, compression="none"):
        assigner, offset = IdAssigner(self.state), self.state.next_offset
        batch = builder.encode_batch([b"%d" % (offset + at) for at in range(count)], 0, compression=compression)
        if assigner.is_active:
            stamp = assigner.stamp_records(count, offset, self.now_ms)
            self.store(batch, stamp.encode(), stamp.outcomes())
        else:
            self.store(batch, b"", [implicit_id(self.now_ms, offset + at) for at in range(count)])

    def append(self, appends):
        request = AppendRequest((NODE, len(self.entries)), appends)
        stamp = IdAssigner(self.state).stamp_appends(request, self.state.next_offset, self.now_ms)
        outcomes = stamp.outcomes()
        if stamp.runs:
            before = list(self.model)
            self.store(request.batch(0), stamp.encode(), [each for each in outcomes if each != NOT_ABOVE_TOP])
            for append, outcome in zip(appends, outcomes, strict=True):
                if outcome != NOT_ABOVE_TOP:
                    assert append.id in (None, outcome)
                    before = [*before, outcome][-append.trim.max_length if append.trim else 0 :]
            self.model = {each: self.model[each] for each in before}
            assert self.state.stream.recent_requests(NODE)[-1].outcomes() == outcomes

    def command(self, *command):
        payload = encode_commands(self.now_ms, [command])
        return self.state.apply(Entry(1, 1, KIND_COMMANDS, self.state.next_offset, 0, payload))[0]


async def step(stream, rng):
    stream.now_ms += rng.choice([0, 0, 1, 5])
    near = rng.choice([*stream.model, stream.last_id]) + rng.choice([0, 0, 1])
    match rng.choices(["publish", "append", "delete", "trim", "set", "restore"], [6, 4, 5, 0.3, 1, 1])[0]:
        case "publish":
            stream.publish(rng.randint(1, 6), rng.choice(["none", "none", "gzip"]))
        case "append":
            ids = [rng.choice([None, max(1, stream.last_id + rng.randint(-1, 9))]) for _ in range(4)]
            trims = [None] * 8 + [Trim(40), Trim(60)]
            stream.append([Append(None, b"x", b"\0", each, trim=rng.choice(trims)) for each in ids])
        case "delete" if near in stream.model:
            entry = [stream.model.pop(near), near]
            assert stream.command(Command.STREAM_DELETE, [entry, entry]) == 1
        case "trim":
            kept = {each: offset for each, offset in stream.model.items() if each >= near}
            removed = stream.command(Command.STREAM_TRIM, Trim(None, near), await stream.scan().seek(near))
            assert removed == len(stream.model) - len(kept)
            stream.model = kept
        case "set":
            stream.last_id = max(stream.model, default=0) + rng.choice([0, 1 << 66])
            stream.command(Command.STREAM_SET_ID, stream.state.next_offset, stream.last_id, None, 0)
        case "restore":
            snapshot, stream.state = stream.state.snapshot(), PartitionState(is_queue=False)
            stream.state.restore(snapshot)
            assert stream.state.snapshot() == snapshot
    assert (stream.state.stream.length, stream.state.stream.last_id) == (len(stream.model), stream.last_id)
    scan, count, end = stream.scan(), rng.randint(1, 9), stream.state.next_offset
    offset, pairs = await scan.seek(near), list(stream.model.items())
    after, before = await scan.read(offset, end, count), await scan.read(0, offset, count, reverse=True)
    assert [each[:2] for each in after] == [each for each in pairs if each[0] >= near][:count]
    assert [each[:2] for each in before] == [each for each in reversed(pairs) if each[0] < near][:count]
    assert all(each.value == b"%d" % each.offset for each in after + before if each.value != b"x")
    assert stream.cache.size_bytes == sum(each.size_bytes for each in stream.blocks) <= entry_cache.CACHE_BYTES_MAX


@pytest.mark.parametrize("seed", [*range(8), *(pytest.param(n, marks=pytest.mark.verify) for n in range(8, 100))])
def test_stream_agrees_with_a_model(seed, monkeypatch):
    monkeypatch.setattr(stream_scan, "POSITIONS_MAX", 8)
    monkeypatch.setattr(stream_scan, "READ_BYTES", 1 if seed % 2 else 64 << 10)
    monkeypatch.setattr(entry_cache, "CACHE_BYTES_MAX", (0, 5_000, 1 << 20)[seed % 3])
    monkeypatch.setattr(entry_cache, "BLOCK_BYTES", 2_000)
    stream, rng = Stream(), random.Random(seed)

    async def run():
        for _ in range(120):
            await step(stream, rng)

    trio.run(run)


def test_topic_without_redis_writes_stores_no_stream_state():
    stream = Stream()
    stream.publish(3)
    assert stream.state.stream_marks.snapshot() == []
    assert stream.state.stream.last_id == implicit_id(stream.now_ms, 2)


def test_reader_that_continues_needs_no_search():
    stream = Stream()
    for _ in range(50):
        stream.publish(2)
    last = trio.run(stream.scan().read, 0, 100, 31)[-1]
    reads = stream.reads
    assert trio.run(stream.scan().seek, last.id + 1) == 31
    assert stream.reads == reads


def read(stream, first, count):
    return [each.offset for each in trio.run(stream.scan().read, first, stream.state.next_offset, count)]


def test_repeated_range_needs_no_disk_read():
    stream = Stream()
    for _ in range(50):
        stream.publish(7)
    for _ in range(2):
        reads = stream.reads
        offset = trio.run(stream.scan().seek, implicit_id(stream.now_ms, 101))
        assert read(stream, offset, 100) == list(range(101, 201))
    assert stream.reads == reads


def test_sequential_reader_reads_ahead():
    stream = Stream()
    stream.publish(2_000)
    assert [read(stream, offset, 1) for offset in range(2_000)] == [[offset] for offset in range(2_000)]
    assert stream.reads < 15


def test_damaged_batch_ahead_does_not_fail_a_read():
    stream = Stream()
    for _ in range(5):
        stream.publish(1)
    stream.entries[3] = Entry(1, 1, KIND_BATCH, 3, 1, stream.entries[3].payload[:-3] + b"\x7e" * 3)
    stream.cached_from_offset = lambda offset, max_bytes: stream.entries[offset:]
    assert (read(stream, 0, 2), read(stream, 2, 1)) == ([0, 1], [2])
    with pytest.raises(BatchInvalid):
        read(stream, 3, 1)


def test_streams_share_a_cache_that_fits_the_memory_limit():
    budget, streams = InputBudget(), [Stream() for _ in range(10)]
    budget.memory_bytes_max, cache = 100_000 * entry_cache.CACHE_SHARE, EntryCache(budget)
    for stream in streams:
        stream.cache = cache
        stream.publish(100)
        assert read(stream, 0, 100) == list(range(100))
    assert [len(each.blocks) for each in streams] == [0] * 7 + [1] * 3
    assert cache.size_bytes <= 100_000


async def test_concurrent_readers_cache_an_entry_once():
    stream = Stream()
    stream.publish(20)
    read_now = stream.read_from_offset

    async def read_later(*args):
        await trio.lowlevel.checkpoint()
        return await read_now(*args)

    stream.read_from_offset = read_later
    async with trio.open_nursery() as nursery:
        for first in (0, 5, 9):
            nursery.start_soon(stream.scan().read, first, 20, 10)
    assert [each.offset for each in await stream.scan().read(0, 20, 20)] == list(range(20))
    assert [each.offset for block in stream.blocks for each in block.entries] == list(range(20))
