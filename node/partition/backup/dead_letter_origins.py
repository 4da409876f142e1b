"""Carries the origin of a subscription's dead letters through a backup.

A redrive finds their partition and subscription from the ids in the batch's producer id
(docs/decisions/0009-redrive-reopens-the-original-record.md). A restored cluster assigns other ids.
"""

from __future__ import annotations

from dataclasses import astuple, replace

from node.partition.context import PartitionContext
from node.records.entries import batch_of
from node.state.dead_letter_outbox import GROUP_BITS, OUTBOX_PRODUCERS, is_outbox_of_queue, subscription_of
from plait.backup_protocol.pages import SubscriptionOrigin
from plait.wire import Buffer
from plait.wire.batch.header import HEADER, checksum, read_header

_UNKNOWN_SUBSCRIPTION = OUTBOX_PRODUCERS + (1 << GROUP_BITS)
"""A producer id with a subscription id that the catalogue never assigns, and no Raft group."""


def origin_of(payload: Buffer, context: PartitionContext) -> SubscriptionOrigin | None:
    """Name the subscription that dead-lettered a batch entry. The name is empty if it has been deleted."""
    producer_id = read_header(batch_of(payload)).producer_id
    if producer_id < OUTBOX_PRODUCERS or context.dead_letter_router is None:
        return None
    subscription_id, group = subscription_of(producer_id)
    topic = context.topic(context.dead_letter_router.queue_name(group))
    if topic is None or topic.kind != "topic" or group not in topic.groups:
        return None
    subscriptions = context.subscriptions(topic.topic_id)[1]
    name = next((name for name, each in subscriptions.items() if each.subscription_id == subscription_id), "")
    return SubscriptionOrigin(topic.name, topic.groups.index(group), name)


def translate_origin(batch: memoryview, origin: SubscriptionOrigin | None, context: PartitionContext) -> None:
    """Replace the ids in a dead-letter batch, in place. Without a source here, they name no partition."""
    header = read_header(batch)
    if header.producer_id < OUTBOX_PRODUCERS:
        return
    producer_id = OUTBOX_PRODUCERS if is_outbox_of_queue(header.producer_id) else _UNKNOWN_SUBSCRIPTION
    topic = context.topic(origin.topic) if origin is not None else None
    if origin is not None and topic is not None and origin.partition < len(topic.groups):
        producer_id = _UNKNOWN_SUBSCRIPTION + topic.groups[origin.partition]
        if found := context.subscriptions(topic.topic_id)[1].get(origin.subscription):
            producer_id = OUTBOX_PRODUCERS + (found.subscription_id << GROUP_BITS) + topic.groups[origin.partition]
    header = replace(header, producer_id=producer_id)
    HEADER.pack_into(batch, 0, *astuple(header))
    HEADER.pack_into(batch, 0, *astuple(replace(header, crc=checksum(batch))))
