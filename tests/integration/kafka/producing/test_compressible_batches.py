"""A batch that is read in sections reaches every kind of reader."""

import pytest
import zstandard

import plait
from gateways.kafka.errors import Code
from plait.cli import app
from plait.wire.batch import HEADER_BYTES, encode_batch, read_header
from plait.wire.batch.sparse import _with_header
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.producing.compressible import assert_values, produce_one_batch, value
from tests.integration.kafka.producing.produce_helpers import produce
from tests.integration.kafka.transactions.transactions_helpers import read
from tests.integration.redis.broker import running_broker

COUNT = 4_000
"""Three sections."""


def with_zstd(batch, data):
    header = read_header(batch)
    header.attributes |= 4
    return _with_header(header, data, header.count)


@pytest.mark.verify
@pytest.mark.parametrize(
    "codec", ["zstd", *(pytest.param(each, marks=pytest.mark.verify) for each in ("gzip", "lz4", "snappy"))]
)
def test_topic_readers_get_every_record(broker, name, codec):
    with broker.native() as client:
        topic = client.topic(name)
        produce_one_batch(broker, name, COUNT, codec)
        assert read(broker, name) == [value(number) for number in range(COUNT)]
        with topic.read(from_="beginning") as reader:
            assert_values(reader, range(COUNT))
        tenth = plait.Filter(headers={"tenth": "yes"})
        with topic.read(from_="beginning", filter=tenth) as reader:
            assert_values(reader, range(0, COUNT, 10))
        with topic.subscribe("tenths", from_="beginning", shared=True, filter=tenth, prefetch=COUNT) as consumer:
            assert_values(consumer, range(0, COUNT, 10))


@pytest.mark.verify
def test_queue_redelivers_from_an_earlier_section(broker, name):
    with broker.native() as client:
        queue = client.queue(name)
        produce_one_batch(broker, name, COUNT)
        with queue.consume() as consumer:
            first = next(consumer)
            for number in range(1, COUNT):
                message = next(consumer)
                assert message.value == value(number)
                message.ack_soon()
            first.nack()
            assert_values(consumer, [0])


@pytest.mark.parametrize("level", [20, 22])
def test_zstd_stream_with_a_large_window_is_stored(broker, raw, name, level):
    """Java's client does not declare the size, so the level alone sets the window."""
    batch = encode_batch([b"value"], 1_000)
    parameters = zstandard.ZstdCompressionParameters(compression_level=1, window_log=level + 5)
    stream = zstandard.ZstdCompressor(compression_params=parameters).compressobj()
    data = stream.compress(batch[HEADER_BYTES:]) + stream.flush()
    assert zstandard.get_frame_parameters(data).window_size == 1 << level + 5
    with broker.native() as client:
        topic = client.topic(name)
        assert produce(raw, name, with_zstd(batch, data)).error_code == Code.NONE
        with topic.read(from_="beginning") as reader:
            assert next(reader).value == b"value"


@pytest.mark.parametrize("start", [b"", b"\xfe\xff\xff\xff\x07"], ids=["empty records", "a record of 1 GiB"])
def test_extreme_expansion_is_refused_in_its_first_section(broker, raw, name, start):
    stream = zstandard.ZstdCompressor().compressobj()
    data = b"".join(stream.compress(each) for each in (start, *[bytes(1 << 20)] * 64)) + stream.flush()
    with broker.native() as client:
        client.topic(name)
    refused = produce(raw, name, with_zstd(encode_batch([b""], 1_000), data))
    assert refused.error_code == Code.INVALID_RECORD
    assert "at byte 0" in refused.error_message


@pytest.mark.verify
def test_compaction_redis_and_a_backup_read_it(tmp_path):
    with running_broker(tmp_path / "old") as old, old.native() as client:
        client.topic("events")
        table = client.topic("table", cleanup="compact", compact_lag_ms=0)
        for name in ("events", "table"):
            produce_one_batch(old, name, COUNT, keys=COUNT - 100)
        wait_until(lambda: len(read(old, "table")) == COUNT - 100)
        with table.read(from_="beginning") as reader:
            assert_values(reader, range(100, COUNT))
        expected = [value(number) for number in range(COUNT)]
        assert [fields[b"data"] for _, fields in old.client().xrange("events")] == expected
        assert [fields[b"data"] for _, fields in old.client().xrevrange("events")] == expected[::-1]
        assert not app.run(["backup", str(tmp_path / "backup"), "--server", old.ready["native"]])
    with running_broker(tmp_path / "new") as new:
        assert not app.run(["restore", str(tmp_path / "backup"), "--server", new.ready["native"]])
        assert read(new, "events") == expected
        assert read(new, "table") == expected[100:]
