"""The mirror repeats the source's deletions, and deletes only copies."""

import time

from hypothesis import given
from hypothesis import strategies as st

from plait.tools.mirror.link import Item, Task
from plait.tools.mirror.logs.interface import Chunk, Partition
from plait.tools.mirror.logs.tombstones import DeletedKeys, Tombstones
from plait.tools.mirror.records import Record
from plait.wire.mirror import plans
from plait.wire.mirror.operations import ReturnPlan

PARTITION = Partition("users", 0)
HISTORY = st.lists(st.tuples(st.sampled_from([b"a", b"b", b"c"]), st.booleans()), max_size=12)


def task_of(retention_s=60.0):
    return Task(Item("users", is_queue=False), "users", tombstone_retention_s=retention_s)


def values(records):
    return {key: value for key, value in {each.key: each.value for each in records}.items() if value is not None}


@given(HISTORY, st.integers(0, 12), st.integers(1, 5))
def test_a_copy_of_a_compacted_log_ends_with_the_same_keys(history, copied_end, step):
    written = [
        Record(at, key, None if deletes else b"%d" % at, (), 1) for at, (key, deletes) in enumerate(history)
    ]
    latest = {each.key: each for each in written}
    source = [each for each in written if latest[each.key] is each and each.value is not None]
    copy = written[:copied_end]

    def find_deleted(task, partition):
        return DeletedKeys(len(written), dict.fromkeys(values(copy).keys() - values(source).keys(), 0))

    tombstones, task = Tombstones(find_deleted), task_of()
    for position in range(copied_end, len(written), step):
        end = min(position + step, len(written))
        chunk = Chunk([each for each in source if position <= each.offset < end], end)
        tombstones.fill(task, PARTITION, position, chunk)
        copy += chunk.records
    assert values(copy) == values(source)
    assert [each.offset for each in copy] == sorted({each.offset for each in copy})


def test_a_key_that_was_written_again_gets_no_tombstone():
    tombstones, task = Tombstones(lambda *_: DeletedKeys(1, {b"a": 0, b"b": 0})), task_of()
    first = Chunk([], end=1)
    tombstones.fill(task, PARTITION, 0, first)
    second = Chunk([Record(1, b"a", b"again", (), 1)], end=5)
    tombstones.fill(task, PARTITION, 1, second)
    assert values(first.records + second.records) == {b"a": b"again"}


def test_a_recent_gap_costs_no_comparison():
    """Each transaction leaves a gap."""
    compared = []
    tombstones = Tombstones(lambda *_: compared.append(True) or DeletedKeys(9))
    following = task_of()
    following.tombstones_seen_s[0] = time.time()
    tombstones.fill(following, PARTITION, 0, Chunk([], end=1))
    recent = Record(0, b"a", b"", (), round(time.time() * 1_000) - 1_000)
    tombstones.fill(task_of(), PARTITION, 0, Chunk([recent], end=2))
    assert not compared
    tombstones.fill(task_of(retention_s=1.0), PARTITION, 0, Chunk([recent], end=2))
    assert compared


@given(
    st.integers(0, 3),
    st.lists(st.tuples(st.integers(0, 2), st.integers(0, 2), st.integers(1, 3)), min_size=1, max_size=4),
    st.integers(0, 9),
)
def test_records_of_other_clients_are_no_copies(same_until, runs, target_start):
    """Each run follows some records of other clients in the target, and a gap in Plait."""
    is_copy = [True] * same_until
    source, anchors = same_until, []
    for foreign, gap, count in runs:
        is_copy += [False] * foreign
        anchors.append((source, len(is_copy)))
        if gap:
            source += gap
            anchors.append((source, len(is_copy)))
        is_copy += [True] * count
        source += count
    plan = ReturnPlan(1, same_until, anchors, source, len(is_copy))
    assert [plans.is_copy(plan, offset) for offset in range(len(is_copy))] == is_copy
    uncopied = [offset for offset, copied in enumerate(is_copy) if offset >= target_start and not copied]
    assert [offset for run in plans.uncopied_ranges(plan, target_start) for offset in run] == uncopied
