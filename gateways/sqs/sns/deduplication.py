"""The headers with which each subscribed queue orders and deduplicates a FIFO topic's messages.

Each queue deduplicates for the topic, so a retry after a partial failure stores only the missing copies. The id by
which it does so depends on the topic's FifoThroughputScope and on the queue's DeduplicationScope. After a change
of either, a retry must get the id that its original has.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import sha256

from cluster.model.topic_settings import QueueSettings
from gateways.sqs import fifo
from gateways.sqs.queue import ATTRIBUTE_PREFIX, CHANGE_MARGIN_MS, FIFO_SUFFIX, SqsQueue
from gateways.sqs.request import Request
from gateways.sqs.sns.notification import Notification
from gateways.sqs.sns.resources import SCOPE_CHANGED, THROUGHPUT_SCOPE
from node.broker.access.fanouts import Subscriber
from plait.wire.headers import delivery

EarlierIds = dict[tuple[int, str, str], str]
"""The id under which a queue remembers a message, by (the queue's id, MessageGroupId, MessageDeduplicationId)."""


def fifo_headers(
    topic: str,
    attributes: Mapping[str, str],
    subscriber: Subscriber,
    notification: Notification,
    earlier: EarlierIds,
) -> list[tuple[str, bytes]]:
    """Return the ordering and deduplication headers for one copy of a FIFO topic's message."""
    group_id = notification.group_id or ""
    dedup_id = notification.dedup_id or ""
    by_group = attributes.get(THROUGHPUT_SCOPE) == "MessageGroup"
    is_fifo_queue = subscriber.topic.name.endswith(FIFO_SUFFIX)
    queue_attributes = subscriber.topic.settings.attributes or {}
    queue_is_by_group = queue_attributes.get(ATTRIBUTE_PREFIX + "DeduplicationScope") == "messageGroup"
    # A FIFO queue gets the same id as from a direct send, unless that would narrow the topic's scope.
    if is_fifo_queue and not queue_is_by_group:
        stored_id = dedup_id
    elif is_fifo_queue and by_group:
        stored_id = fifo.id_in_group(group_id, dedup_id)
    else:
        stored_id = _id_in_topic(topic, group_id if by_group else "", dedup_id)
    stored_id = earlier.get((subscriber.topic.topic_id, group_id, dedup_id), stored_id)
    headers = [(delivery.GROUP, group_id.encode())] if is_fifo_queue else []
    return [*headers, (delivery.DEDUP, stored_id.encode())]


async def find_earlier_ids(
    request: Request,
    topic: str,
    attributes: Mapping[str, str],
    subscribers: Sequence[Subscriber],
    notifications: Sequence[Notification],
) -> EarlierIds:
    """Find the messages that the subscribers remember under any scope, if a scope has recently changed."""
    now_ms = request.env.clock.wall_ms()
    earlier: EarlierIds = {}
    for subscriber in subscribers:
        if not _may_have_changed(attributes, subscriber, now_ms):
            continue
        candidates = [
            (each.group_id or "", each.dedup_id or "", stored_id)
            for each in notifications
            for stored_id in _ids_in_any_scope(topic, subscriber, each.group_id or "", each.dedup_id or "")
        ]
        stored_ids = [stored_id for _, _, stored_id in candidates]
        remembered = await request.broker.fanouts.originals(topic, subscriber, stored_ids).wait()
        for group_id, dedup_id, stored_id in candidates:
            _, message_id = remembered.get(stored_id, (0, ""))
            # Tagging an id again leaves it unchanged only if it already has this group's hash.
            if message_id == fifo.tagged_message_id(message_id, group_id):
                earlier[subscriber.topic.topic_id, group_id, dedup_id] = stored_id
    return earlier


def _may_have_changed(attributes: Mapping[str, str], subscriber: Subscriber, now_ms: int) -> bool:
    queue = subscriber.topic
    if now_ms < int(attributes.get(SCOPE_CHANGED, 0)) + queue.settings.dedup_window_ms + CHANGE_MARGIN_MS:
        return True
    if not (queue.name.endswith(FIFO_SUFFIX) and isinstance(queue.settings, QueueSettings)):
        return False
    as_sqs = SqsQueue(queue.name, queue.topic_id, len(queue.groups), queue.settings, queue.created_ms)
    return as_sqs.changed_in_dedup_window(now_ms)


def _ids_in_any_scope(topic: str, subscriber: Subscriber, group_id: str, dedup_id: str) -> list[str]:
    ids = [_id_in_topic(topic, "", dedup_id), _id_in_topic(topic, group_id, dedup_id)]
    if subscriber.topic.name.endswith(FIFO_SUFFIX):
        ids += [dedup_id, fifo.id_in_group(group_id, dedup_id)]
    return ids


def _id_in_topic(topic: str, group_id: str, dedup_id: str) -> str:
    return sha256(f"{topic} {group_id} {dedup_id}".encode()).hexdigest()
