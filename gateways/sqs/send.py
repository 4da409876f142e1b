"""SendMessage and SendMessageBatch.

A handler returns a `Pending` response: usually a promise, which is cheaper than a task, or else a coroutine.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from msgspec import field

from gateways.sqs import fifo
from gateways.sqs.batches import batch_result, check_entry_ids, single_result
from gateways.sqs.errors import SQS, AwsError, invalid_parameter
from gateways.sqs.message_checks import (
    TRACE_HEADER,
    AttributeValue,
    check_range,
    checked_attributes,
    checked_body,
    checked_system_attributes,
    without_padding,
)
from gateways.sqs.pending import Pending, on_queue, result_of, when_done
from gateways.sqs.queue import SqsQueue
from gateways.sqs.request import Handlers, Params, Request, Result
from gateways.sqs.topics import check_can_send
from plait.wire.headers.delivery import DELAY
from plait.wire.mapping.sqs import Message, attributes_md5, body_md5, headers_of, size_of
from replication.runtime.promise import Promise, rejected

BATCH_BYTES_MAX = 1 << 20
DELAY_S_MAX = 900


class Content(Params, kw_only=True):
    message_body: str
    delay_seconds: int | None = None
    message_attributes: dict[str, AttributeValue] = field(default_factory=dict)
    message_system_attributes: dict[str, AttributeValue] = field(default_factory=dict)
    message_group_id: str | None = None
    message_deduplication_id: str | None = None


class SendMessage(Content, kw_only=True):
    queue_url: str


class SendEntry(Content, kw_only=True):
    id: str


class SendMessageBatch(Params):
    queue_url: str
    entries: list[SendEntry] = field(default_factory=list)


class Outgoing(NamedTuple):
    """A valid message, and the response to give once it is stored."""

    body: bytes
    headers: list[tuple[str, bytes | None]]
    result: Result


def send_message(request: Request, params: SendMessage) -> Pending:
    def send(queue: SqsQueue) -> Pending:
        check_can_send(queue)
        return _store(request, queue, [_prepare(request, queue, params)], single_result)

    return on_queue(request, params.queue_url, send)


def send_message_batch(request: Request, params: SendMessageBatch) -> Pending:
    def send(queue: SqsQueue) -> Pending:
        check_can_send(queue)
        ids = [entry.id for entry in params.entries]
        check_entry_ids(request, ids)
        size_bytes = sum(map(_requested_bytes, params.entries))
        if size_bytes > BATCH_BYTES_MAX:
            raise AwsError(
                "BatchRequestTooLong",
                f"Batch requests cannot be longer than {BATCH_BYTES_MAX} bytes. You have sent {size_bytes} bytes.",
            )
        messages: list[Outgoing | AwsError] = []
        for entry in params.entries:
            if queue.fifo:  # as in AWS, an entry with wrong ids fails the whole request
                try:
                    _ordering_headers(queue, entry, body=b"")  # only validates, so the body does not matter
                except AwsError as error:
                    raise invalid_parameter(SQS, error.message) from None
            try:
                messages.append(_prepare(request, queue, entry))
            except AwsError as error:
                messages.append(error)
        return _store(request, queue, messages, partial(batch_result, request, ids))

    return on_queue(request, params.queue_url, send)


def _requested_bytes(content: Content) -> int:
    """Return the size of a message that may be invalid."""
    size_bytes = len(content.message_body.encode())
    for name, value in content.message_attributes.items():
        size_bytes += len((name + value.data_type + (value.string_value or "")).encode())
        size_bytes += len(value.binary_value or b"")
    return size_bytes


def _prepare(request: Request, queue: SqsQueue, content: Content) -> Outgoing:
    """Validate and translate a message. Raises AwsError."""
    body = checked_body(content.message_body)
    check_range("DelaySeconds", content.delay_seconds, 0, DELAY_S_MAX)
    message = Message(request.context.new_id(), body, {}, request.principal.user, request.trace_header)
    message.group_id = content.message_group_id or ""
    message.dedup_id = content.message_deduplication_id or ""
    if queue.fifo:
        message.message_id = fifo.tagged_message_id(message.message_id, message.group_id)
    result: Result = {"MessageId": message.message_id, "MD5OfMessageBody": body_md5(body)}
    if content.message_attributes:
        attributes = checked_attributes(content.message_attributes)
        result["MD5OfMessageAttributes"] = attributes_md5(attributes)
        message.attributes = {name: without_padding(attribute) for name, attribute in attributes.items()}
    if content.message_system_attributes:
        system = checked_system_attributes(content.message_system_attributes)
        message.trace_header = system[TRACE_HEADER].value.decode()
        result["MD5OfMessageSystemAttributes"] = attributes_md5(system)
    if size_of(body, message.attributes) > queue.max_message_bytes:
        reason = f"Message must be shorter than {queue.max_message_bytes} bytes."
        raise invalid_parameter(SQS, f"One or more parameters are invalid. Reason: {reason}")
    headers = headers_of(message)
    # For a standard queue, `_ordering_headers` only validates the ids, and returns no headers.
    if queue.fifo or content.message_group_id is not None or message.dedup_id:
        headers += _ordering_headers(queue, content, body)
    if queue.topic and content.delay_seconds:
        raise invalid_parameter(SQS, f"{queue.name} is a topic, which cannot delay messages. Omit DelaySeconds.")
    # An explicit 0 also needs the header, to override the queue's own delay. FIFO queues and topics have no
    # per-message delays.
    if content.delay_seconds is not None and not (queue.fifo or queue.topic):
        headers.append((DELAY, b"%d" % (content.delay_seconds * 1_000)))
    return Outgoing(body, headers, result)


def _ordering_headers(queue: SqsQueue, content: Content, body: bytes) -> list[tuple[str, bytes]]:
    attributes = {
        "FifoQueue": str(queue.fifo).lower(),
        "ContentBasedDeduplication": str(queue.content_based_deduplication).lower(),
        "DeduplicationScope": "messageGroup" if queue.deduplicates_by_group else "queue",
    }
    ids = content.message_group_id, content.message_deduplication_id
    return fifo.ordering_headers(attributes, body, *ids, content.delay_seconds)


def _store(
    request: Request,
    queue: SqsQueue,
    messages: Sequence[Outgoing | AwsError],
    respond: Callable[[list[Result | Exception]], Result],
) -> Pending:
    """Publish the messages.

    A FIFO message's stored deduplication id depends on the queue's DeduplicationScope. If that may just have
    changed, a retried message must first get the id that its original has, or it would be stored twice.
    """
    scope_may_have_changed = queue.fifo and queue.changed_in_dedup_window(request.env.clock.wall_ms())
    if not scope_may_have_changed:
        return _publish(request, queue, messages, respond)

    async def after_matching() -> Result:
        unsent = [message.headers for message in messages if isinstance(message, Outgoing)]
        await fifo.match_earlier_scope(request.broker, queue, unsent)  # changes the headers in place
        return await result_of(_publish(request, queue, messages, respond))

    return after_matching()


def _publish(
    request: Request,
    queue: SqsQueue,
    messages: Sequence[Outgoing | AwsError],
    respond: Callable[[list[Result | Exception]], Result],
) -> Pending:
    """Publish the valid messages in order, then call `respond` with the outcome of each."""
    publish = request.broker.exchanges.publish
    client = f"sqs/{request.http.peer_host}"
    # Publishing goes through the default exchange (""), and gives the number of copies stored: 1, or 0 if the
    # queue is gone. `copies` has one promise per message, and that of an invalid message has already failed.
    copies: list[Promise[int]] = [
        rejected(message)
        if isinstance(message, AwsError)
        else publish("", queue.name, message.body, message.headers, client)
        for message in messages
    ]
    if not queue.fifo:
        return when_done(copies, lambda: respond(list(map(_outcome, messages, copies))))

    async def respond_with_originals() -> Result:
        """Respond with the stored MessageId and SequenceNumber: a duplicate must get those of its original."""
        # This only waits for all publishes. `when_done` needs a function that builds a result, so it gets `dict`.
        await when_done(copies, dict).wait()
        stored = [
            message
            for message, copy_count in zip(messages, copies, strict=True)
            if isinstance(message, Outgoing) and copy_count.value
        ]
        if stored:
            originals = await fifo.originals(request.broker, queue.name, [message.headers for message in stored])
            for message, (message_id, sequence_number) in zip(stored, originals, strict=True):
                message.result.update(MessageId=message_id, SequenceNumber=sequence_number)
        return respond(list(map(_outcome, messages, copies)))

    return respond_with_originals()


def _outcome(message: Outgoing | AwsError, copies: Promise[int]) -> Result | Exception:
    if isinstance(message, Outgoing) and copies.value:
        return message.result
    return copies.error or AwsError("QueueDoesNotExist", "The specified queue does not exist.")


HANDLERS: Handlers = {"SendMessage": send_message, "SendMessageBatch": send_message_batch}
