"""ReceiveMessage. A received message is a record leased to the request, for the visibility timeout."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from hashlib import blake2s

from msgspec import field

from gateways.sqs import fifo
from gateways.sqs.addresses import ACCOUNT
from gateways.sqs.errors import SQS, AwsError, invalid_parameter
from gateways.sqs.message_checks import TRACE_HEADER, VISIBILITY_S_MAX, check_range
from gateways.sqs.pending import Pending, on_queue, when_done
from gateways.sqs.queue import SqsQueue
from gateways.sqs.receipts import Receipt, encode_receipt
from gateways.sqs.request import Handlers, QueueParams, Request, Result
from gateways.sqs.topics import check_can_receive
from node.broker import COUNTED_REQUEST, ReceivedRecords, ReceiveOptions, Settled
from plait.wire.batch import Record, iterate_run
from plait.wire.errors import Closed, PlaitError
from plait.wire.headers.dead_letters import read_deaths
from plait.wire.mapping.sqs import Attribute, Message, attributes_md5, body_md5, format_id, message_of
from replication.runtime.promise import Promise

MESSAGES_MAX = 10
WAIT_S_MAX = 20
NAMES_MAX = 500
FAILED_POLL_PAUSE_NS = 1_000_000_000
BRIEF_LEASE_MS = 1_000
"""The lease of a message received with a visibility timeout of 0, which is requeued before the response."""


class ReceiveMessage(QueueParams):
    max_number_of_messages: int = 1
    visibility_timeout: int | None = None
    wait_time_seconds: int | None = None
    attribute_names: list[str] = field(default_factory=list)
    message_system_attribute_names: list[str] = field(default_factory=list)
    message_attribute_names: list[str] = field(default_factory=list)
    receive_request_attempt_id: str | None = None


def receive_message(request: Request, params: ReceiveMessage) -> Pending:
    return on_queue(request, params.queue_url, partial(_receive, request, params))


def _receive(request: Request, params: ReceiveMessage, queue: SqsQueue) -> Pending:
    check_can_receive(queue)
    check_range("MaxNumberOfMessages", params.max_number_of_messages, 1, MESSAGES_MAX)
    check_range("VisibilityTimeout", params.visibility_timeout, 0, VISIBILITY_S_MAX)
    check_range("WaitTimeSeconds", params.wait_time_seconds, 0, WAIT_S_MAX)
    names = params.attribute_names, params.message_system_attribute_names, params.message_attribute_names
    count = sum(map(len, names))
    if count > NAMES_MAX:
        raise invalid_parameter(SQS, f"The request names {count} attributes, the limit is {NAMES_MAX}. Use All.")
    attempt_id = params.receive_request_attempt_id if queue.fifo else None
    request_id = fifo.attempt_request_id(attempt_id) if attempt_id else f"{request.env.random.getrandbits(96):x}"
    visibility_ms = queue.visibility_ms if params.visibility_timeout is None else params.visibility_timeout * 1_000
    wait_s = queue.wait_s if params.wait_time_seconds is None else params.wait_time_seconds
    options = ReceiveOptions(
        request_id=COUNTED_REQUEST + request_id,  # with this prefix, every timeout counts toward maxReceiveCount
        # Each retry of a request needs a higher attempt number than the last, so the time serves as that number.
        attempt=request.env.clock.wall_ms() if attempt_id else 0,
        max_records=params.max_number_of_messages,
        lease_ms=visibility_ms or BRIEF_LEASE_MS,
        wait_ms=wait_s * 1_000,
        client=f"sqs/{request.http.peer_host}",
        whole_groups=queue.fifo,  # may get several messages of one message group
        mergeable=not queue.fifo,  # the broker may combine it with concurrent requests
    )
    receiving = request.broker.receiver.receive(*queue.source, options)

    def respond() -> Result | Promise[Result]:
        # A failure that the client should survive: it is temporary, or the receive was ended (Closed).
        if isinstance(receiving.error, PlaitError) and (
            receiving.error.retriable or isinstance(receiving.error, Closed)
        ):
            if wait_s == 0:  # a short poll
                # Use this code even for an overload, because Celery's kombu does not retry a throttling error.
                raise AwsError("ServiceUnavailable", receiving.error.message)
            return _empty_after_pause(request)
        received = receiving.result()
        if not received.runs:
            return {}
        messages = _messages(request, params, queue, received)
        entries = _by_group(list(messages)) if queue.fifo else [entry for _group_id, _is_retry, entry in messages]
        result = {"Messages": entries}
        if visibility_ms and not attempt_id:
            return result
        # Two cases remain. A visibility timeout of 0 requeues the messages now. A request with an attempt id may
        # be a retry, which gets the same messages again and must restart their timeout.
        action = "extend" if visibility_ms else "return"
        return when_done(_settle_all(request, queue, received, action, visibility_ms), lambda: result)

    return when_done([receiving], respond)


def _by_group(messages: Sequence[tuple[str, bool, Result]]) -> list[Result]:
    """Order the results of `_messages` so that those of one message group are adjacent."""
    groups: dict[str, list[Result]] = {}
    for group_id, _, message in messages:
        groups.setdefault(group_id, []).append(message)
    retried_groups = dict.fromkeys(group_id for group_id, is_retry, _ in messages if is_retry)  # an ordered set
    for group_id in retried_groups:  # as on AWS, these follow the groups that were waiting
        groups[group_id] = groups.pop(group_id)  # moves it to the end
    return [message for group in groups.values() for message in group]


def _empty_after_pause(request: Request) -> Promise[Result]:
    """Answer a long poll with no messages after a temporary failure.

    Any error response would stop a Celery worker's polling for good.
    """
    promise: Promise[Result] = Promise()
    clock = request.env.clock

    async def pause() -> None:
        await clock.sleep_until(clock.monotonic_ns() + FAILED_POLL_PAUSE_NS)
        promise.resolve({})

    request.context.node.tasks.spawn("sqs poll pause", pause)
    return promise


def _settle_all(
    request: Request, queue: SqsQueue, received: ReceivedRecords, action: str, span_ms: int
) -> list[Promise[Settled]]:
    expected_ids = request.broker.cluster_id, received.topic_id
    settled = []
    for partition, runs in received.runs.items():
        items = [(leased.lease_id, leased.run.first_offset, leased.run.last_offset) for leased in runs]
        settled.append(
            request.broker.receiver.settle(*queue.source, expected_ids, partition, action, span_ms, items)
        )
    return settled


def _messages(
    request: Request, params: ReceiveMessage, queue: SqsQueue, received: ReceivedRecords
) -> Iterator[tuple[str, bool, Result]]:
    """Yield (message group id, whether it was received before, its entry in the response) for each message."""
    cluster_id = request.broker.cluster_id
    system_names = {*params.attribute_names, *params.message_system_attribute_names}
    for partition, runs in received.runs.items():
        for leased, times in zip(runs, received.times[partition], strict=True):
            for record in iterate_run(leased.run):
                receipt = Receipt(received.topic_id, partition, record.offset, leased.lease_id, times.leased_ms)
                message = message_of(record, fallback_id="")
                message.message_id = message.message_id or _derived_id(cluster_id, receipt)
                result: Result = {
                    "MessageId": message.message_id,
                    "ReceiptHandle": encode_receipt(receipt, queue.receipt_scope(cluster_id)),
                    "MD5OfBody": body_md5(message.body),
                    "Body": message.body.decode(),
                }
                if system_names:
                    system = _system_attributes(
                        request, queue, record, message, leased.deliveries, times.first_delivery_ms
                    )
                    if "All" not in system_names:
                        system = {name: value for name, value in system.items() if name in system_names}
                    if system:
                        result["Attributes"] = system
                chosen = None
                if message.attributes:
                    chosen = _chosen(message.attributes, params.message_attribute_names)
                if chosen:
                    result["MD5OfMessageAttributes"] = attributes_md5(chosen)
                    result["MessageAttributes"] = {
                        name: _attribute_value(attribute) for name, attribute in chosen.items()
                    }
                yield message.group_id, leased.deliveries > 1, result


def _derived_id(cluster_id: str, receipt: Receipt) -> str:
    """Return the id of a message from another protocol, which is the same for each of its deliveries."""
    position = f"{cluster_id} {receipt.topic_id} {receipt.partition} {receipt.offset}"
    return format_id(int.from_bytes(blake2s(position.encode(), digest_size=16).digest()))


def _system_attributes(
    request: Request, queue: SqsQueue, record: Record, message: Message, deliveries: int, first_delivery_ms: int
) -> dict[str, str]:
    attributes = {
        "SenderId": message.sender or ACCOUNT,
        "SentTimestamp": str(record.timestamp_ms),
        "ApproximateReceiveCount": str(deliveries),
        "ApproximateFirstReceiveTimestamp": str(first_delivery_ms),
        "MessageGroupId": message.group_id,
        "MessageDeduplicationId": message.dedup_id,
        TRACE_HEADER: message.trace_header,
    }
    if queue.fifo:
        attributes["SequenceNumber"] = fifo.sequence_number(record.offset)
    deaths = read_deaths(record.headers, request.broker.names.name)
    if deaths:  # the message has been dead-lettered
        attributes["DeadLetterQueueSourceArn"] = request.arn(SQS, deaths[0].queue)
        attributes["ApproximateReceiveCount"] = str(deliveries + sum(death.deliveries for death in deaths))
        if queue.fifo:  # a FIFO dead letter reports its id for deduplication, and when it was dead-lettered
            attributes["MessageDeduplicationId"] = message.message_id
            attributes["SentTimestamp"] = str(deaths[0].time_ms)
    return {name: value for name, value in attributes.items() if value}


def _chosen(attributes: Mapping[str, Attribute], names: Sequence[str]) -> Mapping[str, Attribute]:
    """Select attributes by name, by `prefix.*`, or all by `All`, `.*` or `*`."""
    wanted = set(names)
    if not wanted.isdisjoint(("All", "*")):
        return attributes
    # ".*" gives the empty prefix, which every name has.
    prefixes = tuple(name.removesuffix(".*") for name in wanted if name.endswith(".*"))
    return {
        name: attribute for name, attribute in attributes.items() if name in wanted or name.startswith(prefixes)
    }


def _attribute_value(attribute: Attribute) -> Result:
    if attribute.is_binary:
        return {"DataType": attribute.data_type, "BinaryValue": attribute.value}
    return {"DataType": attribute.data_type, "StringValue": attribute.value.decode()}


HANDLERS: Handlers = {"ReceiveMessage": receive_message}
