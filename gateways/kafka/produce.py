"""Produce. Each batch goes to the broker as received, and every `acks` value waits for a majority."""

from __future__ import annotations

from functools import partial
from typing import Any

import structlog

from cluster.model.topic_settings import stamps_append_time
from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.leader_hints import HINTED, add_hint
from gateways.kafka.schemas.produce import PRODUCE
from gateways.kafka.sequences import Publish, SequenceRuns
from gateways.kafka.session import Handlers, Request, Response, Session
from gateways.kafka.topics import Topics
from gateways.kafka.transactions import ABORTABLE_SINCE, PROTOCOL_2_SINCE
from node.broker import FlowControl, Published, TransactionKey
from plait.wire.batch import BatchHeader, checksum, read_header
from plait.wire.batch.checks import NO_KEY
from plait.wire.errors import BatchInvalid, NotFound, NotLeader, Overloaded, PlaitError, TransactionAborted
from replication.runtime.promise import Promise, rejected

_logger = structlog.get_logger("plait.gateways.kafka")

BATCHES_MAX = 10_000
"""Maximum batches in one request, which bounds the time that it blocks the event loop."""
RECORD_ERRORS_MAX = 10_000
"""Maximum invalid records that one response lists. Each of a batch's is listed, or none."""
TOPIC_IDS_SINCE = 13
_RETRIED = (Code.NOT_ENOUGH_REPLICAS, Code.NOT_LEADER_OR_FOLLOWER, Code.REQUEST_TIMED_OUT)
"""The errors after which clients send the batch again."""
_NO_KEY = f"the record {NO_KEY}; give every record a key"
_INVALID_TIMESTAMP = "the record's timestamp is out of range; correct it, or change message.timestamp.*.max.ms"


class _Producer:
    """The state of a connection that produces."""

    def __init__(self, session: Session) -> None:
        self.runs = SequenceRuns()
        """Keeps an idempotent producer's batches from overtaking one that was refused."""
        self.batches_pending = 0
        self._session = session
        self._is_disconnected = False

    def on_wait(self, _: PlaitError, stored: Promise[Any]) -> None:
        """Stop reading from the client while backpressure holds back one of its batches."""
        self._session.pause_until(stored)

    def on_disconnect(self) -> None:
        """Drop the batches that wait under backpressure, since the client will send them again."""
        if not self._is_disconnected:
            self._is_disconnected = True
            self._session.broker.publisher.client_gone(self._session.client)


class _Produce:
    """One request, which is answered when all of its batches have a result.

    In its methods, `key` identifies a topic: by name, or from version TOPIC_IDS_SINCE on by id.
    """

    def __init__(self, request: Request) -> None:
        self.response: Promise[Response | None] = Promise()
        self._request = request
        self._producer = request.session.state(_Producer)
        self._topics = request.session.state(Topics)
        self._response_body: Response = {"responses": []}
        self._pending = 1
        """The batches without a result, plus one until all batches are submitted."""
        self._throttle_ms = 0
        self._last_error_message = ""
        self._record_errors_left = RECORD_ERRORS_MAX
        self._adds_partitions = request.body.transactional_id and request.version >= PROTOCOL_2_SINCE[PRODUCE.key]
        """Whether the request itself adds its partitions to the transaction, as in KIP-890."""

    def start(self) -> None:
        body = self._request.body
        for topic in body.topic_data:
            key = topic.topic_id if self._request.version >= TOPIC_IDS_SINCE else topic.name
            results: list[Response] = []
            self._response_body["responses"].append(
                {"name": topic.name, "topic_id": topic.topic_id, "partition_responses": results}
            )
            for partition in topic.partition_data:
                result = {"index": partition.index}
                results.append(result)
                self._pending += 1
                self._producer.batches_pending += 1
                self._submit(key, partition.index, partition.records or b"", result)
        # With acks=0, a client may disconnect right after its last request, and its batches must still be stored.
        if body.acks:
            self.response.when_abandoned(self._producer.on_disconnect)
        self._count_down()

    def _submit(self, key: str | bytes, partition: int, batch: memoryview | bytes, result: Response) -> None:
        try:
            header = self._check(batch)
        except (KafkaError, PlaitError) as error:
            promise: Promise[Published] = rejected(error)
        else:
            joins = bool(self._request.body.transactional_id) and header.is_transactional
            publish: Publish = partial(self._publish, key, partition, batch, result, has_joined=joins)
            if joins:
                publish = partial(self._join, key, partition, header, publish)
            # `runs` calls `publish` now or later, unless the batch would overtake an earlier one that was refused.
            promise = self._producer.runs.submit((key, partition), header, publish)
        self.response.when_abandoned(promise.abandon)
        promise.then(partial(self._on_result, key, batch, result))

    def _check(self, batch: memoryview | bytes) -> BatchHeader:
        acks = self._request.body.acks
        if acks not in (-1, 0, 1):
            raise KafkaError(Code.INVALID_REQUIRED_ACKS, f"acks must be 0, 1 or -1 (all), not {acks}")
        header = read_header(batch)
        if header.timestamp_type == "append":
            raise KafkaError(Code.INVALID_TIMESTAMP, "only the broker may mark a batch as LogAppendTime")
        return header

    def _join(self, key: str | bytes, partition: int, header: BatchHeader, publish: Publish) -> Promise[Published]:
        """Prepare the partition for the producer's transaction, and then publish."""
        transaction = TransactionKey(
            self._request.body.transactional_id, header.producer_id, header.producer_epoch
        )
        try:
            topic = self._topics.find(key, "write")
            self._topics.check_leader(topic, partition)
            # `is_added` means that the client has already sent AddPartitionsToTxn for this partition.
            preparing = self._request.broker.producers.join_partition(
                transaction, topic.name, partition, is_added=not self._adds_partitions
            )
        except (KafkaError, PlaitError) as error:
            return rejected(error)
        if preparing is None:  # nothing to prepare: the transaction is certainly open in this partition
            return publish()
        promise: Promise[Published] = Promise()

        def on_published(published: Promise[Published]) -> None:
            # `preparing` resolves to True if the partition may have lost the preparation, as when its leader
            # changes. TransactionAborted may then be wrong, so the client gets a retriable error instead.
            resend_if_refused = preparing.value
            if resend_if_refused and isinstance(published.error, TransactionAborted):
                promise.reject(NotLeader("the transaction could not open here; nothing was stored; try again"))
            else:
                promise.complete_from(published)

        def on_prepared(_: Promise[bool]) -> None:
            if preparing.error is not None:
                promise.reject(preparing.error)
            elif not promise.abandoned:
                published = publish()
                promise.when_abandoned(published.abandon)
                published.then(on_published)

        preparing.then(on_prepared)
        return promise

    def _publish(
        self, key: str | bytes, partition: int, batch: memoryview | bytes, result: Response, has_joined: bool
    ) -> Promise[Published]:
        """A batch that `has_joined` its transaction on this node is forwarded, if the leader has moved since."""
        request = self._request
        try:
            topic = self._topics.find(key, "write")
            exists = 0 <= partition < len(topic.groups)  # each partition has one Raft group
            if not exists or (not has_joined and self._needs_leader(batch)):
                # This raises if the partition is unknown, or if the client must go to another node.
                self._topics.check_leader(topic, partition)
            if self._adds_partitions:
                header = read_header(batch)
                if header.is_transactional and header.base_sequence != 0:
                    # Not the transaction's first batch here, so the partition must already know this producer.
                    request.broker.producers.check_continues(header, topic.name, partition)
            wait_ms = max(request.body.timeout_ms, 0) if request.body.acks else -1  # -1: the broker's default
            flow = FlowControl(self._producer.on_wait, unacknowledged=not request.body.acks)
            promise = request.broker.publisher.publish(
                topic.name, partition, batch, request.session.client, wait_ms, flow
            )
        except (KafkaError, PlaitError) as error:
            return rejected(error)
        if stamps_append_time(topic.settings):
            promise.then(partial(_report_append_time, result))
        return promise

    def _needs_leader(self, batch: memoryview | bytes) -> bool:
        """Return whether to send the client to the partition's leader, instead of forwarding the batch.

        A producer with acks=0 is never redirected, since it cannot retry. An idempotent producer always is.
        Redirecting any other producer could reorder its batches. So that happens only if this node seems cut off
        from the cluster, and this is the connection's only pending batch.
        """
        if not self._request.body.acks:
            return False
        if read_header(batch).producer_id >= 0:  # only an idempotent producer has an id
            return True
        return self._producer.batches_pending == 1 and self._topics.seems_cut_off()

    def _on_result(
        self, key: str | bytes, batch: memoryview | bytes, result: Response, promise: Promise[Published]
    ) -> None:
        self._producer.batches_pending -= 1
        if promise.error is None:
            published = promise.result()
            result["base_offset"] = published.base_offset
            result["log_start_offset"] = published.start_offset
            self._throttle_ms = max(self._throttle_ms, published.throttle_ms)
        else:
            result["error_code"] = self._code(promise.error, batch)
            result["error_message"] = self._last_error_message = self._request.message(promise.error)
            if isinstance(promise.error, BatchInvalid):
                result["record_errors"] = self._record_errors(promise.error)
            if result["error_code"] in _RETRIED:
                is_idempotent = read_header(batch).producer_id >= 0
                if not is_idempotent:
                    # The producer's unread requests would overtake its retry. After a disconnect, it resends them
                    # all in order.
                    self._request.session.close_after_responses()
                elif result["error_code"] in HINTED:
                    # Name the new leader (KIP-951). That is safe for an idempotent producer, whose later batches
                    # cannot overtake those still in flight here.
                    add_hint(self._request, self._response_body, key, result["index"], result)
        self._count_down()

    def _record_errors(self, error: BatchInvalid) -> list[Response]:
        """List the records that made a batch fail (KIP-467), so that the client can send the others again."""
        without_key = error.without_key or []
        with_invalid_timestamp = error.with_invalid_timestamp or []
        count = len(without_key) + len(with_invalid_timestamp)
        if count > self._record_errors_left:
            return []  # the client would take the records that a partial list omits for valid ones
        self._record_errors_left -= count
        messages = dict.fromkeys(without_key, _NO_KEY) | dict.fromkeys(with_invalid_timestamp, _INVALID_TIMESTAMP)
        # librdkafka needs them in order.
        return [{"batch_index": index, "batch_index_error_message": messages[index]} for index in sorted(messages)]

    def _code(self, error: Exception, batch: memoryview | bytes) -> Code:
        if isinstance(error, Overloaded):
            return Code.NOT_ENOUGH_REPLICAS  # every client retries it, and knows that nothing was stored
        if isinstance(error, BatchInvalid) and _is_corrupt(batch):
            return Code.CORRUPT_MESSAGE
        if isinstance(error, TransactionAborted) and self._request.version >= ABORTABLE_SINCE[PRODUCE.key]:
            return Code.TRANSACTION_ABORTABLE
        if isinstance(error, NotFound) and error.producer_id is not None:
            return Code.INVALID_PRODUCER_ID_MAPPING
        return self._request.code(error)

    def _count_down(self) -> None:
        self._pending -= 1
        if self._pending:
            return
        session = self._request.session
        session.throttle(self._throttle_ms)
        if self._request.body.acks:
            self._response_body["throttle_time_ms"] = self._throttle_ms
            self.response.resolve(self._response_body)
            return
        # With acks=0, there is no response in which to report an error.
        if self._last_error_message and session.closing:
            _logger.warning(
                "records with acks=0 were dropped", client=session.client, error=self._last_error_message
            )
        elif self._last_error_message:  # the only way to tell the client, which then refreshes its metadata
            session.disconnect(f"a Produce request with acks=0 failed: {self._last_error_message}")
        self.response.resolve(None)


def _report_append_time(result: Response, promise: Promise[Published]) -> None:
    if promise.value is not None:
        result["log_append_time_ms"] = promise.value.timestamp_ms


def _is_corrupt(batch: memoryview | bytes) -> bool:
    """Return whether the buffer is one batch whose checksum is wrong."""
    try:
        header = read_header(batch)
    except BatchInvalid:
        return False
    return header.size_bytes == len(batch) and header.crc != checksum(batch)


def produce(request: Request) -> Promise[Any]:
    count = sum(len(topic.partition_data) for topic in request.body.topic_data)
    if count > BATCHES_MAX:
        raise KafkaError(Code.INVALID_REQUEST, f"it has {count:,} batches, and the limit is {BATCHES_MAX:,}")
    running = _Produce(request)
    running.start()
    return running.response


HANDLERS: Handlers = {PRODUCE: produce}
