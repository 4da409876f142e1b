"""What test_offsets.py shares with other tests."""

from gateways.kafka.schemas.offsets import OFFSET_COMMIT, OFFSET_FETCH


def commit(raw, group, topic, *offsets, version=9, **member):
    """Commit (partition, offset, metadata) rows and return their error codes."""
    rows = [
        {
            "partition_index": number,
            "committed_offset": at,
            "committed_metadata": text,
            "committed_leader_epoch": 3,
        }
        for number, at, text in offsets
    ]
    response = raw.call(OFFSET_COMMIT, version, group_id=group, topics=[{**topic, "partitions": rows}], **member)
    return [each.error_code for each in response.topics[0].partitions]


def fetch(raw, group, topic=None, partitions=(0, 1), version=9, **options):
    """Return a (partition, offset, metadata, error code) row for each partition."""
    topics = None if topic is None else [{**topic, "partition_indexes": partitions}]
    if version >= 8:
        (found,) = raw.call(
            OFFSET_FETCH, version, groups=[{"group_id": group, "topics": topics}], **options
        ).groups
    else:
        topics = topics and [{"name": topic["name"], "partition_indexes": partitions}]
        found = raw.call(OFFSET_FETCH, version, group_id=group, topics=topics)
    return [
        (each.partition_index, each.committed_offset, each.metadata, each.error_code)
        for topic in found.topics
        for each in topic.partitions
    ]
