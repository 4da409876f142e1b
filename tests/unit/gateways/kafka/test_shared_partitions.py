"""Concurrent Metadata requests share work, but never an outdated answer."""

from unittest.mock import Mock

from gateways.kafka.shared_partitions import ChunkKey, SharedPartitions

KEY = ChunkKey(version=12, topic_id=1, partitions=range(64))


def test_concurrent_requests_read_a_chunk_once():
    shared, read = SharedPartitions(), Mock()
    with shared.reading() as first, shared.reading() as second:
        assert shared.get(first, KEY, read) is shared.get(second, KEY, read)
    assert read.call_count == 1


def test_a_request_never_gets_a_leader_from_before_it_began():
    shared = SharedPartitions()
    with shared.reading() as first, shared.reading():
        shared.get(first, KEY, lambda: "old leader")
        with shared.reading() as later:
            assert shared.get(later, KEY, lambda: "new leader") == "new leader"
