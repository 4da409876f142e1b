"""Two transactional producers whose batches alternate strictly. Real clients would need a round trip each."""

from gateways.kafka.errors import Code
from gateways.kafka.schemas.produce import PRODUCE
from plait.wire.batch import encode_batch
from plait.wire.batch.header import transactional
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.transactions.transactions_helpers import RawProducer

FLINK_TIMEOUT_MS = 3_600_000
TURNS_PER_REQUEST = 100


class Writers:
    """Writer N sends the values b"N:0", b"N:1" and so on to partition 0. `server` is a broker or a cluster."""

    def __init__(self, server, topic):
        self._nodes, self._topic = getattr(server, "nodes", [server]), topic
        self._producers = [RawProducer(None, f"{topic}-{number}", FLINK_TIMEOUT_MS) for number in range(2)]
        for producer in self._producers:
            self._at_coordinator(producer, lambda each: each.init() == Code.NONE)
            self._at_coordinator(producer, lambda each: each.add(0, topic=topic) == [Code.NONE])

    def take_turns(self, leader, turns):
        with leader.raw() as raw:
            for number in (0, 1):  # the first batch needs its transactional id, and a request has only one
                self._produce(raw, [self._batch(number, 0)], f"{self._topic}-{number}")
            for start in range(1, turns, TURNS_PER_REQUEST):
                part = range(start, min(turns, start + TURNS_PER_REQUEST))
                self._produce(raw, [self._batch(number, turn) for turn in part for number in (0, 1)])

    def _produce(self, raw, batches, transactional_id=None):
        topics = [{"name": self._topic, "partition_data": [{"index": 0, "records": each} for each in batches]}]
        fields = {"transactional_id": transactional_id, "acks": -1, "timeout_ms": 25_000, "topic_data": topics}
        (response,) = raw.call(PRODUCE, 9, **fields).responses
        assert {each.error_code for each in response.partition_responses} == {Code.NONE}, response

    def end(self, number, committed):
        """End a writer's transaction, and wait until the partition has applied that."""
        producer = self._producers[number]
        self._at_coordinator(producer, lambda each: each.end(committed) == Code.NONE)
        self._at_coordinator(producer, lambda each: each.describe().transaction_state.startswith("Complete"))

    def _batch(self, number, turn):
        held = self._producers[number].held
        return bytes(transactional(encode_batch([b"%d:%d" % (number, turn)], 1_000, base_sequence=turn, **held)))

    def _at_coordinator(self, producer, succeeds):
        def attempt(node):
            with node.raw() as producer.raw:
                return succeeds(producer)

        wait_until(lambda: any(attempt(node) for node in self._nodes if node.is_running))
