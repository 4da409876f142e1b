"""What test_list_offsets.py shares with other tests."""

from gateways.kafka.schemas.list_offsets import DELETE_RECORDS, LIST_OFFSETS

LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED = -1, -2, -3, -4, -5


def list_offset(raw, name, timestamp, version=11, **fields):
    topics = [{"name": name, "partitions": [{"timestamp": timestamp}]}]
    (found,) = raw.call(LIST_OFFSETS, version, topics=topics, **fields).topics[0].partitions
    return found.error_code or (found.offset, found.timestamp)


def delete_records(raw, name, offset):
    topics = [{"name": name, "partitions": [{"offset": offset}]}]
    (result,) = raw.call(DELETE_RECORDS, 2, topics=topics).topics[0].partitions
    return result.error_code, result.low_watermark
