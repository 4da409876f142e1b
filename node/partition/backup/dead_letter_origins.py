"""Keeps dead letters redrivable to their source subscription after a backup and restore.

The producer id of a dead-letter batch encodes its source: OUTBOX_PRODUCERS + (subscription id << GROUP_BITS) + the
partition's Raft group (docs/decisions/0009-redrive-reopens-the-original-record.md). A restored cluster assigns
other ids. So a backup translates the ids into names, and a restore translates the names into the new ids.
"""

from __future__ import annotations

from dataclasses import replace

from node.partition.context import PartitionContext
from node.records.entries import batch_of
from node.state.dead_letter_outbox import GROUP_BITS, OUTBOX_PRODUCERS, is_outbox_of_queue, subscription_of
from plait.wire import Buffer
from plait.wire.backup.pages import SubscriptionOrigin
from plait.wire.batch.header import HEADER, checksum, read_header

_UNKNOWN_SUBSCRIPTION = OUTBOX_PRODUCERS + (1 << GROUP_BITS)
"""A producer id with a subscription id that the catalogue never assigns, and no Raft group."""


def origin_of(payload: Buffer, context: PartitionContext) -> SubscriptionOrigin | None:
    """Return the topic subscription that dead-lettered a batch entry, or None if the batch has another source.

    The subscription's name is empty if it has been deleted.
    """
    producer_id = read_header(batch_of(payload)).producer_id
    if producer_id < OUTBOX_PRODUCERS or context.dead_letter_router is None:
        return None
    subscription_id, group = subscription_of(producer_id)
    topic = context.topic(context.dead_letter_router.queue_name(group))
    if topic is None or topic.kind != "topic" or group not in topic.groups:
        return None
    partition = topic.groups.index(group)
    _, subscriptions = context.subscriptions(topic.topic_id)
    for name, subscription in subscriptions.items():
        if subscription.subscription_id == subscription_id:
            return SubscriptionOrigin(topic.name, partition, name)
    return SubscriptionOrigin(topic.name, partition, "")


def translate_origin(batch: memoryview, origin: SubscriptionOrigin | None, context: PartitionContext) -> None:
    """Rewrite a dead-letter batch's producer id, in place, with this cluster's ids for `origin`.

    If the source does not exist in this cluster, the batch gets an id that matches no partition.
    """
    header = read_header(batch)
    if header.producer_id < OUTBOX_PRODUCERS:
        return
    # This id is used if the source topic is unknown. It names no Raft group, but still tells whether the batch
    # came from a queue (subscription id 0) or from a topic's subscription.
    producer_id = OUTBOX_PRODUCERS if is_outbox_of_queue(header.producer_id) else _UNKNOWN_SUBSCRIPTION
    topic = context.topic(origin.topic) if origin is not None else None
    if origin is not None and topic is not None and origin.partition < len(topic.groups):
        group = topic.groups[origin.partition]
        _, subscriptions = context.subscriptions(topic.topic_id)
        subscription = subscriptions.get(origin.subscription)
        if subscription:
            producer_id = OUTBOX_PRODUCERS + (subscription.subscription_id << GROUP_BITS) + group
        else:
            producer_id = _UNKNOWN_SUBSCRIPTION + group
    header = replace(header, producer_id=producer_id)
    HEADER.pack_into(batch, 0, *header.on_wire())
    header = replace(header, crc=checksum(batch))  # the checksum covers the new producer id
    HEADER.pack_into(batch, 0, *header.on_wire())
