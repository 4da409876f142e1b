"""Publish and PublishBatch. A message is acknowledged once every matching queue has stored its copy.

`subscriber.topic` is the subscribed Plait queue or topic, not the SNS topic. A notification has a `dedup_id` only
if its SNS topic is a FIFO topic.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from gateways.sqs import fifo
from gateways.sqs.batches import batch_result, check_entry_ids, single_result
from gateways.sqs.errors import SNS, AwsError
from gateways.sqs.pending import when_done
from gateways.sqs.queue import FIFO_SUFFIX
from gateways.sqs.request import Context, Handlers, Request, Result
from gateways.sqs.sns.deduplication import EarlierIds, fifo_headers, find_earlier_ids
from gateways.sqs.sns.filter_policy import compile_policy
from gateways.sqs.sns.notification import Content, Notification, notification_of
from gateways.sqs.sns.partial_publishes import Attempt, PartialPublishes
from gateways.sqs.sns.resources import TopicParams, find_topic, invalid, subscription_arn, topic_name
from gateways.sqs.sns.subscriptions import BODY_SCOPE, SCOPE
from node.broker import through_failover
from node.broker.access.fanouts import Orphan, Subscriber
from node.broker.exchanges.sns import FILTER, RAW
from plait.common.plural import plural
from plait.wire.batch.builder import Headers
from plait.wire.errors import NotFound, PlaitError
from plait.wire.mapping.sqs import Message, headers_of
from replication.runtime.promise import Promise, rejected

MESSAGE_BYTES_DEFAULT = 256 << 10
SEQUENCE_NUMBERS_PER_MS = 100_000


class Publish(Content, kw_only=True):
    topic_arn: str | None = None
    target_arn: str = ""
    phone_number: str = ""


class Entry(Content, kw_only=True):
    id: str


class PublishBatch(TopicParams):
    publish_batch_request_entries: list[Entry] = msgspec.field(default_factory=list)


class Topic(NamedTuple):
    name: str
    attributes: Mapping[str, str]
    subscribers: list[Subscriber]
    orphans: list[Orphan]
    """The subscriptions whose queue does not exist. Their messages go to their dead-letter queue, if any."""

    @property
    def max_message_bytes(self) -> int:
        return int(self.attributes.get("MaximumMessageSize", MESSAGE_BYTES_DEFAULT))


class SequenceNumbers:
    """Rising sequence numbers for FIFO topics. A topic has no log, so they follow this node's clock."""

    def __init__(self, context: Context) -> None:
        self._clock = context.env.clock
        self._last = 0

    def next(self) -> str:
        self._last = max(self._last + 1, self._clock.wall_ms() * SEQUENCE_NUMBERS_PER_MS)
        return fifo.sequence_number(self._last)


async def publish(request: Request, params: Publish) -> Result:
    if params.phone_number:
        raise invalid("PhoneNumber Reason: SMS is not supported; publish to a topic")
    if params.topic_arn is None and not params.target_arn:
        raise invalid("TopicArn or TargetArn Reason: no value for required parameter")
    if ":endpoint/" in params.target_arn:  # mobile push
        raise invalid("TargetArn Reason: No endpoint found for the target arn specified")
    topic = await _topic(request, params.topic_arn or params.target_arn)
    if params.size_bytes > topic.max_message_bytes:
        raise invalid("Message too long")
    return single_result(await _send_all(request, topic, [notification_of(params, topic.name, topic.attributes)]))


async def publish_batch(request: Request, params: PublishBatch) -> Result:
    topic = await _topic(request, params.topic_arn)
    entries = params.publish_batch_request_entries
    ids = [entry.id for entry in entries]
    check_entry_ids(request, ids)
    if sum(entry.size_bytes for entry in entries) > topic.max_message_bytes:
        raise AwsError(
            "BatchRequestTooLong", "The length of all the messages put together is more than the limit."
        )
    notifications = [  # unlike in SQS, an invalid entry fails the whole request
        notification_of(entry, topic.name, topic.attributes, f"publishBatchRequestEntries.{number}.member.")
        for number, entry in enumerate(entries, start=1)
    ]
    return batch_result(request, ids, await _send_all(request, topic, notifications))


async def _topic(request: Request, arn: str) -> Topic:
    name = topic_name(request, arn)
    fanouts = request.broker.fanouts
    try:
        attributes = fanouts.attributes(name)
    except NotFound:  # this node may not have heard of it yet
        _, attributes = await through_failover(request.env.clock, lambda: find_topic(request, arn))
    orphans = fanouts.orphans(name)
    if orphans:  # this node may not have heard that a queue is back
        _, attributes = await through_failover(request.env.clock, lambda: find_topic(request, arn))
        orphans = fanouts.orphans(name)
    return Topic(name, attributes, fanouts.subscribers(name), orphans)


async def _send_all(request: Request, topic: Topic, notifications: list[Notification]) -> list[Result | Exception]:
    """Publish the messages in order, and return the outcome of each."""
    earlier: EarlierIds = {}
    if topic.name.endswith(FIFO_SUFFIX):
        earlier = await find_earlier_ids(request, topic.name, topic.attributes, topic.subscribers, notifications)
    sent: list[Promise[Result]] = []
    for notification in notifications:
        try:
            sent.append(_send(request, topic, notification, earlier))
        except (AwsError, PlaitError) as error:
            sent.append(rejected(error))
    await when_done(sent, dict).wait()  # only waits: the result is an unused empty dict
    return [promise.error or promise.result() for promise in sent]


def _send(request: Request, topic: Topic, notification: Notification, earlier: EarlierIds) -> Promise[Result]:
    """Store a copy of a message in each subscribed queue whose filter accepts it.

    If only some copies are stored, those queues are remembered, and the SDK's retry of the same call skips
    them.
    """
    # AWS's SDKs send the same invocation id with every retry of a call.
    invocation = request.http.headers.get(b"amz-sdk-invocation-id", b"").hex()
    partial_publishes = request.context.state(PartialPublishes)
    call = (request.principal.user, topic.name, invocation)  # identifies the call across its retries
    # A retry continues the earlier attempt, with its id, its time and the queues that have `stored` a copy.
    earlier_attempt = partial_publishes.take(call, notification)
    attempt = earlier_attempt or Attempt(request.context.new_id(), request.env.clock.wall_ms())
    notification.message_id = attempt.message_id
    notification.time_ms = attempt.time_ms
    result = {"MessageId": notification.message_id}
    if notification.dedup_id:
        result["SequenceNumber"] = notification.sequence_number = request.context.state(SequenceNumbers).next()
    orphans = [orphan for orphan in topic.orphans if _accepts(orphan, notification)]
    receivers = [subscriber for subscriber in topic.subscribers if _accepts(subscriber, notification)]
    # An orphan's copy goes to its dead-letter queue.
    receivers += [
        Subscriber(name, dead_letter, attributes) for name, dead_letter, attributes in orphans if dead_letter
    ]
    receivers = [subscriber for subscriber in receivers if subscriber.topic.topic_id not in attempt.stored]
    copies = [_copy(request, topic, notification, subscriber, earlier) for subscriber in receivers]
    publishes = request.broker.fanouts.publish(topic.name, copies, f"sqs/{request.http.peer_host}")
    for orphan in orphans:
        request.context.metrics.undeliverable["dead-lettered" if orphan.dead_letter else "dropped"] += 1

    def finish() -> Result:
        error = next((copy.error for copy in publishes if copy.error is not None), None)
        if error is None:
            return result
        # A publish's `value` is nonzero only if it has stored its copy.
        queues_with_copy = attempt.stored | {
            subscriber.topic.topic_id for subscriber, copy in zip(receivers, publishes, strict=True) if copy.value
        }
        if queues_with_copy and invocation:
            partial_publishes.remember(call, notification, attempt._replace(stored=queues_with_copy))
        if queues_with_copy and isinstance(error, PlaitError):
            raise type(error)(
                f"{plural(len(queues_with_copy), 'queue has its', 'queues have their')} copy. "
                f"One that has not: {error.message}",
                **error.details,
            )
        raise error

    return when_done(publishes, finish)


def _accepts(subscriber: Subscriber | Orphan, notification: Notification) -> bool:
    policy = compile_policy(subscriber.attributes.get(FILTER, ""))
    if policy is None:
        return True
    reads_body = subscriber.attributes.get(SCOPE) == BODY_SCOPE
    return policy.matches(notification.body_document if reads_body else notification.attributes_document)


def _copy(
    request: Request, topic: Topic, notification: Notification, subscriber: Subscriber, earlier: EarlierIds
) -> tuple[Subscriber, bytes, Headers]:
    message = Message(request.context.new_id(), notification.body, notification.attributes)
    if notification.dedup_id:
        message.message_id = fifo.tagged_message_id(message.message_id, notification.group_id or "")
    message.sender = request.principal.user
    message.trace_header = request.trace_header
    # The group id and the deduplication id are passed on, except from a FIFO topic to a standard queue.
    if subscriber.topic.name.endswith(FIFO_SUFFIX) or not notification.dedup_id:
        message.group_id = notification.group_id or ""
        message.dedup_id = notification.dedup_id or ""
    if subscriber.attributes.get(RAW) == "false":  # without raw delivery, the body is SNS's JSON envelope
        arns = request.arn(SNS, topic.name), subscription_arn(request, topic.name, subscriber.name)
        message.body = notification.envelope(
            *arns, request.endpoint, topic.attributes.get("SignatureVersion", "1")
        )
        message.attributes = {}
    headers = headers_of(message)
    if notification.dedup_id:
        headers += fifo_headers(topic.name, topic.attributes, subscriber, notification, earlier)
    return subscriber, message.body, headers


HANDLERS: Handlers = {"Publish": publish, "PublishBatch": publish_batch}
