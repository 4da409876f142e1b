"""Blocked, retried and overflowing publishes on a single node."""

from __future__ import annotations

from pathlib import Path
from threading import current_thread, main_thread

import pytest
import trio

from node.partition import publish as publishing
from node.partition.dead_letters.movers import Movers
from node.partition.publish import Publish
from node.records.decompress import INLINE_BYTES_MAX
from node.records.delivery_options import OptionRun
from plait.wire import Buffer
from plait.wire.batch import BatchBuilder, read_header, records
from plait.wire.batch.compression import decompress
from plait.wire.errors import NotFound, NotLeader, Overloaded, PlaitError, SequenceOutOfOrder
from replication.runtime.promise import Promise
from tests.integration.nodes import batch_of, consume, crashing_node, idempotent, running_node
from tests.integration.single_node.node_helpers import read_all


async def test_publishes_that_are_stored_together_are_not_counted_twice(tmp_path: Path) -> None:
    mebibyte = batch_of(b"x" * 1_000_000)
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {"max_backlog_records": 12, "overflow": "refuse"}).wait()
        promises = [broker.publisher.publish("jobs", 0, mebibyte, f"c{number}") for number in range(12)]
        with trio.fail_after(60):
            for promise in promises:  # more than may be in flight at once, and not more than the queue takes
                await promise.wait()


async def test_overflow_never_drops_the_incoming_record(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "rolling", {"max_backlog_records": 2, "overflow": "drop-oldest"}).wait()
        await broker.publisher.publish("rolling", 0, batch_of(b"a", b"b"), "c").wait()
        holder, attachment = await consume(broker, "rolling")
        await holder.wait_for(2)
        attachment.pause()
        await broker.publisher.publish("rolling", 0, batch_of(b"c"), "c").wait()
        await broker.publisher.publish("rolling", 0, batch_of(b"d"), "c").wait()
        other, _ = await consume(broker, "rolling")
        await other.wait_for(1)
        assert other.values == [b"d"]


async def test_rejected_batch_evicts_nothing(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "rolling", {"max_backlog_records": 2, "overflow": "drop-oldest"}).wait()
        producer = await broker.publisher.new_producer().wait()
        await broker.publisher.publish("rolling", 0, idempotent(producer, 0, b"a", b"b"), "c").wait()
        with pytest.raises(SequenceOutOfOrder):
            await broker.publisher.publish("rolling", 0, idempotent(producer, 7, b"x"), "c").wait()
        inbox, _ = await consume(broker, "rolling")
        await inbox.wait_for(2)
        assert inbox.values == [b"a", b"b"]


@pytest.mark.parametrize("kind", ["queue", "topic"])
async def test_large_batches_are_decompressed_in_threads_and_stay_in_order(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened: dict[str, set[str]] = {}

    def noted(codec: str, data: Buffer, max_bytes: int) -> list[bytes]:
        found = decompress(codec, data, max_bytes)
        if len(found) > INLINE_BYTES_MAX:
            opened.setdefault("thread" if current_thread() is not main_thread() else "loop", set()).add(codec)
        return [found]

    monkeypatch.setattr(records, "decompress_chunks", noted)
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create(kind, "jobs", {"cleanup": "compact"} if kind == "topic" else {}).wait()
        large = BatchBuilder(compression="gzip")
        large.append(b"x" * 4 * INLINE_BYTES_MAX, key=b"k", timestamp_ms=1)
        small = BatchBuilder()
        small.append(b"y", key=b"k", timestamp_ms=1)
        batches = [(large, "c"), (small, "c"), (small, "other"), (large, "c"), (small, "c")]
        promises = [broker.publisher.publish("jobs", 0, batch.build(), client) for batch, client in batches]
        with trio.fail_after(20):
            offsets = [(await promise.wait()).base_offset for promise in promises]
        assert offsets == [1, 2, 0, 3, 4], "another client does not wait"
    assert opened == {"thread": {"gzip"}}


async def test_term_change_during_validation_requires_a_retry(tmp_path: Path) -> None:
    """The client's earlier publishes may have been lost with the previous term."""
    async with running_node(tmp_path) as node:
        await node.broker.admin.create("queue", "jobs", {}).wait()
        (partition,) = (each for each in node.replicas.all_partitions() if each.topic.name == "jobs")
        group, term = partition.topic.groups[0], partition.group.term
        for meanwhile in (1, 0):
            batch = batch_of(b"x")
            publish = Publish(batch, read_header(batch), "c")
            looked: Promise[list[OptionRun]] = Promise()
            looked.resolve([])
            node.replicas._on_validated(group, partition, term - meanwhile, publish, looked)
            if meanwhile:
                assert isinstance(publish.promise.error, NotLeader)
            else:
                assert (await publish.promise.wait()).base_offset == 0


async def test_retry_of_blocked_batch_is_stored_once_and_both_are_acknowledged(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "patient", {"max_backlog_records": 1, "overflow": "block"}).wait()
        producer = await broker.publisher.new_producer().wait()
        await broker.publisher.publish("patient", 0, idempotent(producer, 0, b"a"), "c").wait()
        first = broker.publisher.publish("patient", 0, idempotent(producer, 1, b"b"), "c")
        again = broker.publisher.publish("patient", 0, idempotent(producer, 1, b"b"), "c")
        inbox, attachment = await consume(broker, "patient")
        await inbox.wait_for(1)
        await attachment.settle(0, "ack", 0, [(inbox.items[0][1], 0, 0)]).wait()
        await inbox.wait_for(2)
        with trio.fail_after(60):
            assert ((await first.wait()).base_offset, (await first.wait()).duplicate) == (1, False)
            await attachment.settle(0, "ack", 0, [(inbox.items[1][1], 1, 1)]).wait()
            assert ((await again.wait()).base_offset, (await again.wait()).duplicate) == (1, True)
        assert inbox.values == [b"a", b"b"]


async def test_abandoned_publishes_are_skipped(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "patient", {"max_backlog_records": 1, "overflow": "block"}).wait()
        await broker.publisher.publish("patient", 0, batch_of(b"a"), "c").wait()
        gone = [
            broker.publisher.publish("patient", 0, batch_of(b"x"), f"gone{number % 40}") for number in range(1_000)
        ]
        last = broker.publisher.publish("patient", 0, batch_of(b"b"), "c")
        inbox, attachment = await consume(broker, "patient")
        await inbox.wait_for(1)
        for promise in gone:
            promise.abandoned = True
        await attachment.settle(0, "ack", 0, [(inbox.items[0][1], 0, 0)]).wait()
        with trio.fail_after(60):
            assert (await last.wait()).base_offset == 1


async def test_idempotent_producer_sticks_to_its_broker_chosen_partition(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("topic", "events", {"partitions": 4}).wait()
        producer = await broker.publisher.new_producer().wait()
        stored = [
            await broker.publisher.publish("events", -1, idempotent(producer, number, b"x" * 20_000), "c").wait()
            for number in range(10)
        ]
        again = await broker.publisher.publish("events", -1, idempotent(producer, 9, b"x" * 20_000), "c").wait()
        assert len({each.partition for each in stored}) == 1
        assert (again.duplicate, again.base_offset) == (True, stored[9].base_offset)


async def test_large_dead_letters_move_in_batches_that_stay_small(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "dead", {}).wait()
        settings = {"max_backlog_records": 1, "overflow": "dead-letter", "dead_letter": "dead"}
        await broker.admin.create("queue", "small", settings).wait()
        big = b"x" * 700_000
        for number in range(6):
            await broker.publisher.publish("small", 0, batch_of(b"%d" % number + big), "c").wait()
        dead, _ = await consume(broker, "dead")
        await dead.wait_for(5)
        assert [value[:1] for value in dead.values] == [b"0", b"1", b"2", b"3", b"4"]


async def test_dead_letters_arrive_once_after_a_crash_before_confirmation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = {"max_backlog_records": 2, "overflow": "dead-letter", "dead_letter": "dead"}
    with monkeypatch.context() as patch:
        patch.setattr(Movers, "_dead_lettered", lambda self, moved: Promise())
        async with crashing_node(tmp_path) as node:
            await node.broker.admin.create("queue", "dead", {}).wait()
            await node.broker.admin.create("queue", "small", settings).wait()
            for value in (b"a", b"b", b"c", b"d", b"e"):
                await node.broker.publisher.publish("small", 0, batch_of(value), "c").wait()
            dead, _ = await consume(node.broker, "dead")
            await dead.wait_for(1)
    async with running_node(tmp_path) as node:
        await node.broker.publisher.publish("small", 0, batch_of(b"f"), "c").wait()
        dead, _ = await consume(node.broker, "dead")
        await dead.wait_for(4)
        assert sorted(dead.values) == [b"a", b"b", b"c", b"d"]
        rest, _ = await consume(node.broker, "small")
        await rest.wait_for(2)
        assert rest.values == [b"e", b"f"]
        detail = (await node.broker.admin.describe("dead").wait()).partitions_detail[0]
        assert detail.end == 4


async def test_dead_letters_arrive_once_when_the_target_is_resized(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = {"max_backlog_records": 1, "overflow": "dead-letter", "dead_letter": "dead"}
    with monkeypatch.context() as patch:
        patch.setattr(Movers, "_dead_lettered", lambda self, moved: Promise())
        async with crashing_node(tmp_path) as node:
            await node.broker.admin.create("queue", "dead", {}).wait()
            await node.broker.admin.create("queue", "small", settings).wait()
            for value in (b"a", b"b"):
                await node.broker.publisher.publish("small", 0, batch_of(value), "c").wait()
            dead, _ = await consume(node.broker, "dead")
            await dead.wait_for(1)
            await node.broker.admin.resize("dead", 3, 0).wait()
    async with running_node(tmp_path) as node:
        dead, _ = await consume(node.broker, "dead")
        await node.broker.publisher.publish("small", 0, batch_of(b"c"), "c").wait()
        await dead.wait_for(2)
        await node.broker.admin.resize("dead", 5, 0).wait()
        await node.broker.publisher.publish("small", 0, batch_of(b"d"), "c").wait()
        await dead.wait_for(3)
        assert sorted(dead.values) == [b"a", b"b", b"c"]


async def test_dead_letters_wait_for_their_queue(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        settings = {"max_backlog_records": 1, "overflow": "dead-letter", "dead_letter": "later"}
        await broker.admin.create("queue", "small", settings).wait()
        for value in (b"a", b"b", b"c"):
            await broker.publisher.publish("small", 0, batch_of(value), "c").wait()
        await broker.admin.create("queue", "later", {}).wait()
        dead, _ = await consume(broker, "later")
        await dead.wait_for(2)
        assert dead.values == [b"a", b"b"]


async def test_blocked_dead_letters_eventually_fill_the_source_queue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publishing, "OUTBOX_RECORDS_MIN", 3)
    async with running_node(tmp_path) as node:
        broker = node.broker
        settings = {"max_backlog_records": 1, "overflow": "dead-letter", "dead_letter": "later"}
        await broker.admin.create("queue", "small", settings).wait()
        for value in (b"a", b"b", b"c", b"d"):
            await broker.publisher.publish("small", 0, batch_of(value), "c").wait()
        with pytest.raises(Overloaded, match="dead-letter queue") as refused:
            await broker.publisher.publish("small", 0, batch_of(b"e"), "c").wait()
        assert refused.value.details["reason"] == "dead-letters"
        await broker.admin.create("queue", "later", {}).wait()
        dead, _ = await consume(broker, "later")
        await dead.wait_for(3)
        await broker.publisher.publish("small", 0, batch_of(b"e"), "c").wait()


async def test_queue_deletion_resolves_in_flight_publishes(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "patient", {"max_backlog_records": 1, "overflow": "block"}).wait()
        await broker.publisher.publish("patient", 0, batch_of(b"a"), "c").wait()
        waiting = broker.publisher.publish("patient", 0, batch_of(b"b"), "c")
        deleted = broker.admin.delete("patient")
        with trio.fail_after(60):
            await deleted.wait()
            with pytest.raises(PlaitError):
                await waiting.wait()
        assert (node.pressure.wait_budget.size_bytes, node.pressure.in_flight_bytes) == (0, 0)


async def test_concurrent_create_and_delete_both_complete(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        for _ in range(5):
            created = broker.admin.create("topic", "events", {"partitions": 8})
            deleted = broker.admin.delete("events")
            again = broker.admin.create("topic", "events", {"partitions": 8})
            with trio.fail_after(60):
                for promise in (created, deleted, again):
                    try:
                        await promise.wait()
                    except NotFound:
                        continue
                await broker.admin.create("topic", "events", {"partitions": 8}).wait()
                await broker.publisher.publish("events", 3, batch_of(b"a"), "c").wait()
                await broker.admin.delete("events").wait()
        assert list(node.replicas.all_partitions()) == []


async def test_many_partitions_are_served_again_after_a_restart(tmp_path: Path) -> None:
    async with crashing_node(tmp_path) as node:
        await node.broker.admin.create("topic", "events", {"partitions": 50}).wait()
        for number in range(50):
            await node.broker.publisher.publish("events", number, batch_of(b"a"), "c").wait()
    async with running_node(tmp_path) as node:
        assert await read_all(node.broker, "events") == [b"a"]
        found = await node.broker.admin.describe("events").wait()
        assert [each.end for each in found.partitions_detail] == [1] * 50
