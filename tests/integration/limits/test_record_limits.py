"""A record is either refused before it is acknowledged, or can be delivered in every way."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

import plait
from node.records.decompress import DECODED_BYTES_MAX, INLINE_BYTES_MAX
from node.records.validation import INLINE_HEADERS_MAX, check_batch
from plait.broker_process import BrokerProcess
from plait.client.publishing.accumulator import Compression
from plait.wire.batch import (
    CODECS,
    HEADER_BYTES,
    MAX_RECORD_BYTES,
    BatchBuilder,
    BatchLimits,
    iterate,
    read_header,
)
from plait.wire.batch.checks import HEADER_OVERHEAD_BYTES, RECORD_HEADERS_MAX
from plait.wire.batch.header import transactional
from plait.wire.errors import BatchInvalid, RecordTooLarge
from plait.wire.setting_limits import RECORD_BYTES_MAX
from tests.integration.nodes import batch_of, running_node

COMPRESSED = [codec for codec in CODECS if codec != "none"]


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with BrokerProcess(tmp_path_factory.mktemp("broker"), ["--max-record-bytes", str(RECORD_BYTES_MAX)]) as broker:
        yield broker.address


def with_headers(count: int, codec: str, records: int = 1) -> bytes:
    builder = BatchBuilder(1_000, codec)
    for _ in range(records):
        builder.append(b"", headers=[("", b"")] * count)
    return builder.build()


@pytest.mark.parametrize("kind", ["queue", "topic"])
@pytest.mark.parametrize("codec", COMPRESSED)
async def test_compression_bypasses_no_limit(tmp_path: Path, kind: str, codec: str) -> None:
    async with running_node(tmp_path) as node:
        await node.broker.admin.create(kind, "target", {}).wait()
        in_transaction = BatchBuilder(
            1_000, codec, *await node.broker.publisher.new_producer().wait(), base_sequence=0
        )
        in_transaction.append(bytes(MAX_RECORD_BYTES + 1))
        for batch, error, reason in [
            (batch_of(bytes(MAX_RECORD_BYTES + 1), compression=codec), RecordTooLarge, "the record has"),
            (transactional(in_transaction.build()), RecordTooLarge, "the record has"),
            (with_headers(RECORD_HEADERS_MAX + 1, codec), BatchInvalid, "16385 headers"),
        ]:
            with pytest.raises(error, match=reason):
                await node.broker.publisher.publish("target", 0, batch, "c").wait()
        largest = batch_of(bytes(MAX_RECORD_BYTES), compression=codec)
        assert (await node.broker.publisher.publish("target", 0, largest, "c").wait()).base_offset == 0
        if kind == "topic":
            (stored,) = (await node.broker.reader.fetch("target", 0, 0, 1, 0).wait()).batches
            assert stored[HEADER_BYTES:] == largest[HEADER_BYTES:]


@pytest.mark.parametrize("codec", COMPRESSED)
async def test_large_compressed_record_reaches_every_reader(address: str, codec: Compression) -> None:
    value = bytes((16 << 20) + 1)
    async with plait.connect(address, namespace=codec) as client:
        topic, queue = await client.topic("files", cleanup="compact"), await client.queue("jobs")
        for target in (topic, queue):
            async with target.producer(compression=codec) as producer:
                await producer.send(value, key=b"k")
        for reader in (
            topic.read(from_="beginning"),
            topic.read(from_="beginning", filter=plait.Filter(pattern="k")),
            topic.subscribe("copy", from_="beginning", shared=True),
            queue.consume(),
        ):
            async with reader:
                assert (await anext(reader)).value == value


@pytest.mark.verify
async def test_record_at_all_limits_survives_a_transaction_and_dead_lettering(address: str) -> None:
    headers = [("h", b"")] * RECORD_HEADERS_MAX
    value = bytes(RECORD_BYTES_MAX - RECORD_HEADERS_MAX * (1 + HEADER_OVERHEAD_BYTES))
    async with plait.connect(address) as client:
        dead = await client.queue("dead", max_record_bytes=100)
        queue = await client.queue("work", dead_letter="dead", lease_ms=600_000)
        with pytest.raises(RecordTooLarge):
            await queue.publish(value, key=b"k", headers=headers)
        async with client.transaction("largest") as transaction:
            await transaction.publish(queue, value, headers=headers)
        async with queue.consume() as consumer:
            await (await anext(consumer)).reject()
        async with dead.consume() as consumer:
            letter = await anext(consumer)
        assert letter.value == value
        assert letter.header_items[:RECORD_HEADERS_MAX] == headers
        assert letter.deaths[0].reason == "rejected"


async def test_record_with_too_many_headers_does_not_fail_its_batch(address: str) -> None:
    async with plait.connect(address) as client:
        topic = await client.topic("headers")
        async with topic.producer() as producer:
            await producer.send(b"before")
            with pytest.raises(BatchInvalid, match="16385 headers"):
                await producer.send(b"", headers=[("", b"")] * (RECORD_HEADERS_MAX + 1))
            await producer.send(b"after")
        assert [message.value async for message in topic.read(to_end=True)] == [b"before", b"after"]


@pytest.mark.verify
async def test_stored_records_over_the_limits_stay_readable(tmp_path: Path) -> None:
    builder = BatchBuilder(1_000, "zstd")
    builder.append(bytes(16 << 20), headers=[("", b"")] * (RECORD_HEADERS_MAX + 1))
    (tmp_path / "data").mkdir()
    async with running_node(tmp_path / "data") as node:
        await node.broker.admin.create("topic", "old", {"retention_ms": None}).wait()
        with patch(
            "node.broker.publisher.check_batch", lambda batch, *_, **__: batch
        ):  # older brokers stored it unchecked
            await node.broker.publisher.publish("old", 0, builder.build(), "c").wait()
    with BrokerProcess(tmp_path) as broker:
        async with plait.connect(broker.address) as client:
            topic = await client.topic("old")
            async with topic.subscribe("copy", from_="beginning", shared=True) as consumer:
                message = await anext(consumer)
    (record,) = iterate(builder.build())
    assert (message.value, message.header_items) == (record.value, list(record.headers))


def test_many_headers_are_not_validated_on_the_event_loop() -> None:
    batch = with_headers(100, "none", records=INLINE_HEADERS_MAX // 100 + 1)
    header = read_header(batch)
    with pytest.raises(BatchInvalid):
        check_batch(batch, header, BatchLimits(), INLINE_BYTES_MAX)
    assert check_batch(batch, header, BatchLimits(), DECODED_BYTES_MAX) is batch
