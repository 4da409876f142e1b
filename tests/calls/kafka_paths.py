"""Request paths of Kafka clients."""

import time
from itertools import count

from gateways.kafka.schemas.list_offsets import LIST_OFFSETS
from gateways.kafka.schemas.produce import INIT_PRODUCER_ID
from node.records.validation import INLINE_PARSE_RECORDS
from plait.client.publishing.sequencer import with_producer_fields
from plait.wire.batch import encode_batch
from tests.calls.measure import repeat, request_path
from tests.calls.native_paths import connect
from tests.integration.kafka.producing.produce_helpers import produce
from tests.integration.kafka.raw import RawClient

RECORDS = INLINE_PARSE_RECORDS + 1
"""The fewest that a thread checks. If that takes 50 ms, as when profiled, the WAL is sealed meanwhile."""


@request_path(calls_max=600, tasks_max=2)
def kafka_produce_batch(cluster):
    """The batch is built once. While a busy client builds one, the node's timers fire and add calls."""
    batch, sequences = encode_batch([b"x" * 100] * RECORDS, int(time.time() * 1_000)), count(0, RECORDS)
    with connect(cluster) as client, RawClient(f"127.0.0.1:{cluster.ports['kafka']}") as raw:
        client.topic("kafka-produce")
        producer_id = raw.call(INIT_PRODUCER_ID, 4).producer_id

        def request():
            stamped = with_producer_fields(batch, producer_id, 0, next(sequences))
            assert produce(raw, "kafka-produce", bytes(stamped)).error_code == 0

        yield repeat(2, request)


@request_path(calls_max=76)
def kafka_list_offsets_per_partition(cluster):
    partitions = [{"partition_index": number, "timestamp": -1} for number in range(50)]
    with connect(cluster) as client, RawClient(f"127.0.0.1:{cluster.ports['kafka']}") as raw:
        client.topic("kafka-offsets", partitions=len(partitions))

        def round_():
            (topic,) = raw.call(
                LIST_OFFSETS, 7, topics=[{"name": "kafka-offsets", "partitions": partitions}]
            ).topics
            assert [partition.offset for partition in topic.partitions] == [0] * len(partitions)
            return len(partitions)

        yield round_
