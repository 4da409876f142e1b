"""What test_fetch.py shares with other tests."""

import select

from gateways.kafka.schemas.api_versions import API_VERSIONS
from gateways.kafka.schemas.fetch import FETCH
from plait.wire.batch import iterate, read_header, split

LONG_MS = 60_000
"""Longer than the raw client's timeout, so a test fails if the broker waits it out."""


def body(name, *offsets, partition_bytes=1 << 20, epoch=-1, **fields):
    partitions = [
        {"partition": at, "fetch_offset": offset, "partition_max_bytes": partition_bytes}
        | {"current_leader_epoch": epoch}
        for at, offset in enumerate(offsets)
    ]
    key = "topic_id" if isinstance(name, bytes) else "topic"
    return {"topics": [{key: name, "partitions": partitions}], "min_bytes": 1, **fields}


def fetch(raw, *args, version=12, **fields):
    return raw.call(FETCH, version, **body(*args, **fields)).responses[0].partitions


def values(partition):
    batches = [batch for batch in split(partition.records) if not read_header(batch).is_control]
    return [record.value and bytes(record.value) for batch in batches for record in iterate(batch)]


def start_waiting(broker, raw, *args, **fields):
    raw.send(FETCH, 12, **body(*args, max_wait_ms=LONG_MS, **fields))
    assert_waiting(broker, raw)


def assert_waiting(broker, raw):
    with broker.raw() as other:  # a round trip gives the broker the chance to respond
        other.call(API_VERSIONS, 0)
        other.call(API_VERSIONS, 0)
    assert not select.select([raw.socket], [], [], 0)[0]


def finish_waiting(raw):
    return raw.receive(FETCH, 12).responses[0].partitions


def store(transaction):
    """Store the publishes of a transaction, which the SDK otherwise holds back until the commit."""
    transaction._portal.call(transaction._inner._prepare)
