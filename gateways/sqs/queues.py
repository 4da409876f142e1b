"""Actions that create, list, configure and delete queues.

The name TOPIC:NAME stands for a topic's shared subscription, which is consumed like a queue. PurgeQueue and
DeleteQueue act on a queue or such a subscription, and never on a topic: `check_can_receive` refuses that.
`cooldowns` imitates AWS's waits after those two actions, if `--sqs-cooldowns` is on.

A lookup with `current=True` first brings this node's copy of the cluster's metadata up to date.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace
from typing import Any

from msgspec import field

from cluster.model.topic_settings import QueueSettings
from gateways.sqs import queue_policy, queue_tags
from gateways.sqs.cooldowns import COOLDOWN_S
from gateways.sqs.errors import SQS, AwsError
from gateways.sqs.failover import retrying
from gateways.sqs.queue import (
    FIFO_SUFFIX,
    MODIFIED,
    SqsQueue,
    find_queue,
    is_known,
    list_queues,
    lookup,
    no_such_queue,
    update_queue,
)
from gateways.sqs.queue_attributes import (
    RETENTION_S_DEFAULT,
    SETTABLE,
    Attributes,
    describe,
    parse_attributes,
    unknown_attribute,
)
from gateways.sqs.request import Handlers, Params, QueueParams, Request, Result
from gateways.sqs.topics import SEPARATOR, check_can_receive, find_any, parent_topic
from node.broker import through_failover
from plait.wire.errors import AlreadyExists, NotFound

NAME_CHARACTERS_MAX = 80
PAGE_QUEUES_MAX = 1_000

_NAME = re.compile(r"[A-Za-z0-9_-]+")
_COUNTS = (
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesNotVisible",
    "ApproximateNumberOfMessagesDelayed",
)
_READABLE = SETTABLE | {"All", "CreatedTimestamp", "QueueArn", MODIFIED, *_COUNTS}


class GetQueueUrl(Params):
    queue_name: str


class CreateQueue(Params):
    queue_name: str
    attributes: dict[str, str] = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict, name="tags")  # lower case on the wire, unlike the others


class ListQueues(Params):
    queue_name_prefix: str = ""
    next_token: str = ""
    max_results: int | None = None


class GetQueueAttributes(QueueParams):
    attribute_names: list[str] = field(default_factory=list)


class SetQueueAttributes(QueueParams):
    attributes: dict[str, str]


async def _create(request: Request, params: CreateQueue) -> Result:
    name = request.stored_name(params.queue_name)
    broker = request.broker
    request.context.regions.note_create(request.region)  # warns if several regions share the same names
    if SEPARATOR in name:
        await broker.topology.refresh().wait()
        parent = parent_topic(broker, name)
        if parent:
            topic, subscription = parent
            return await _subscribe(request, params, topic.name, subscription)
    fifo = params.attributes.get("FifoQueue", "").lower() == "true"
    _check_name(params.queue_name, fifo)
    # Start from a blank queue. Applying the request's tags and attributes to it gives the new queue's settings.
    new = SqsQueue(name, id=0, partitions=1, settings=QueueSettings(), created_ms=0)
    attributes = await parse_attributes(request, new, params.attributes)
    if not is_known(broker, name):
        await broker.topology.refresh().wait()
    existing = lookup(broker, name)
    if existing is None:
        if request.context.cooldowns and request.context.cooldowns.is_running("delete", name):
            raise AwsError(
                "QueueDeletedRecently",
                f"You must wait {COOLDOWN_S} seconds after deleting a queue before you can create another with "
                "the same name.",
            )
        tagged_settings = replace(new.settings, **queue_tags.with_tags(new, params.tags))
        new = replace(new, settings=tagged_settings)
        settings = {"max_age_ms": RETENTION_S_DEFAULT * 1_000} | attributes.settings(new)
        try:
            await broker.admin.create("queue", name, settings).wait()
        except AlreadyExists:  # a concurrent request created it, or a topic has the name
            await broker.topology.refresh().wait()
            existing = lookup(broker, name)
            if existing is None:
                raise
    if existing is not None:
        _check_same(existing, attributes, params.tags)
    return {"QueueUrl": request.queue_url(name)}


async def _subscribe(request: Request, params: CreateQueue, topic: str, subscription: str) -> Result:
    if params.attributes or params.tags:
        message = f"{params.queue_name} is a subscription, and takes no attributes or tags."
        raise AwsError("InvalidParameterValue", f"{message} Use `plait subscription set`.")
    await request.broker.subscriptions.subscribe(topic, subscription, {}).wait()
    return {"QueueUrl": request.queue_url(request.stored_name(params.queue_name))}


def _check_name(name: str, fifo: bool) -> None:
    stem = name.removesuffix(FIFO_SUFFIX) if fifo else name
    suffix_matches_type = fifo == name.endswith(FIFO_SUFFIX)
    if _NAME.fullmatch(stem) and len(name) <= NAME_CHARACTERS_MAX and suffix_matches_type:
        return
    message = (
        f"Can only include alphanumeric characters, hyphens, or underscores. 1 to {NAME_CHARACTERS_MAX} in length"
    )
    if fifo or name.endswith(FIFO_SUFFIX):
        message += (
            f". A FIFO queue needs both a name that ends with {FIFO_SUFFIX} and the attribute FifoQueue=true."
        )
    elif SEPARATOR in name:
        message += f". A name of the form TOPIC{SEPARATOR}SUBSCRIPTION needs an existing topic."
    raise AwsError("InvalidParameterValue", message)


def _check_same(queue: SqsQueue, attributes: Attributes, tags: dict[str, str]) -> None:
    different = [f"attribute {name}" for name in attributes.differences(queue)]
    has_all_tags = tags.items() <= queue_tags.tags_of(queue).items()
    if not has_all_tags:
        different.append("tags")
    if different:
        message = f"A queue already exists with the same name and a different value for {', '.join(different)}"
        raise AwsError("QueueNameExists", message)


async def _get_url(request: Request, params: GetQueueUrl) -> Result:
    name = request.stored_name(params.queue_name)
    must_refresh_metadata = not is_known(request.broker, name)
    queue = await find_any(request.broker, name, current=must_refresh_metadata)
    return {"QueueUrl": request.queue_url(queue.name)}


async def _list(request: Request, params: ListQueues) -> Result:
    limit = PAGE_QUEUES_MAX if params.max_results is None else params.max_results
    if not 1 <= limit <= PAGE_QUEUES_MAX:
        raise AwsError("InvalidParameterValue", f"MaxResults must be from 1 to {PAGE_QUEUES_MAX}, not {limit}.")
    try:
        # The token is the previous page's last name, in hex.
        after = bytes.fromhex(params.next_token).decode()
    except ValueError:
        raise AwsError("InvalidParameterValue", "NextToken is not one that ListQueues returned.") from None
    await request.broker.topology.refresh().wait()
    prefix = request.stored_name(params.queue_name_prefix)
    names = request.local_names(queue.name for queue in await list_queues(request.broker, containing=prefix))
    names = [name for name in names if name > after and name.startswith(prefix)]
    result: Result = {"QueueUrls": [request.queue_url(name) for name in names[:limit]]} if names else {}
    if params.max_results is not None and len(names) > limit:
        result["NextToken"] = names[limit - 1].encode().hex()
    return result


async def _get_attributes(request: Request, params: GetQueueAttributes) -> Result:
    queue = await find_any(request.broker, request.queue_name(params.queue_url), current=True)
    request.broker.topology.check_visible(queue.topic or queue.name)
    wanted = set(params.attribute_names)
    unknown = wanted - _READABLE
    if unknown:
        raise unknown_attribute(min(unknown))
    created = str(queue.created_ms // 1_000)
    values = describe(request, queue) | {
        "QueueArn": request.arn(SQS, queue.name),
        "CreatedTimestamp": created,
        MODIFIED: queue.attribute(MODIFIED) or created,
    }
    if not wanted.isdisjoint(("All", *_COUNTS)):  # only the counts need the partition's leader
        for name, count in zip(_COUNTS, await _counts(request, queue), strict=True):
            values[name] = str(count)
    values = {name: text for name, text in values.items() if name in wanted or "All" in wanted}
    return {"Attributes": values} if values else {}


async def _counts(request: Request, queue: SqsQueue) -> tuple[int, int, int]:
    """Return the numbers of visible, not visible and delayed messages, in the order of `_COUNTS`."""
    if queue.subscription:
        for subscription in await request.broker.admin.subscriptions(queue.topic).wait():
            if (subscription.kind, subscription.subscription) == ("shared", queue.subscription):
                leased = subscription.leased or 0
                return (subscription.backlog_records or 0) - leased, leased, 0
    elif status := await request.broker.declared.status(queue.name, client="").wait():
        # Messages on their way to the dead-letter queue count as not visible.
        return status.deliverable, status.leased + status.dead_letters, status.delayed
    raise no_such_queue()  # the subscription or queue was deleted meanwhile


async def _set_attributes(request: Request, params: SetQueueAttributes) -> Result:
    queue = await find_queue(request.broker, request.queue_name(params.queue_url), current=True)
    attributes = await parse_attributes(request, queue, params.attributes)

    def change(before: SqsQueue) -> dict[str, Any]:
        settings = attributes.settings(before)
        after = replace(before, settings=replace(before.settings, **settings))
        if describe(request, after) != describe(request, before):  # only a real change sets the modified time
            settings |= after.with_attributes({MODIFIED: str(request.env.clock.wall_ms() // 1_000)})
        return settings

    await update_queue(request.broker, queue.name, change)
    return {}


async def _purge(request: Request, params: QueueParams) -> Result:
    queue = await find_any(request.broker, request.queue_name(params.queue_url), current=True)
    check_can_receive(queue)
    cooldowns = request.context.cooldowns
    identity = (queue.id, queue.subscription_id)
    if cooldowns and cooldowns.is_running("purge", identity):
        _, name = request.context.regions.split(queue.name)
        message = f"Only one PurgeQueue operation on {name} is allowed every {COOLDOWN_S} seconds."
        raise AwsError("PurgeQueueInProgress", message)
    if queue.subscription:
        # Move the shared subscription to the end of all partitions.
        await request.broker.subscriptions.seek(
            *queue.source, shared=True, partition=-1, start="end", start_ms=None
        ).wait()
    else:
        if queue.fifo:
            await request.broker.queues.forget_dedup_ids(queue.name)
        await request.broker.queues.purge(queue.name, leased=True, before=None, topic_id=queue.id).wait()
    if cooldowns:
        cooldowns.start("purge", identity)
    return {}


async def _delete(request: Request, params: QueueParams) -> Result:
    broker = request.broker
    name = request.queue_name(params.queue_url)
    queue = await through_failover(request.env.clock, lambda: find_any(broker, name, current=True))
    check_can_receive(queue)
    with suppress(NotFound):  # an earlier attempt, or another request, deleted it
        if queue.subscription:
            await through_failover(
                request.env.clock,
                lambda: broker.subscriptions.unsubscribe(*queue.source, shared=True, unmoved="wait").wait(),
            )
        else:
            await through_failover(
                request.env.clock, lambda: broker.admin.delete(name, queue.id, unmoved="wait").wait()
            )
    if request.context.cooldowns:
        request.context.cooldowns.start("delete", name)
    return {}


HANDLERS: Handlers = {
    "CreateQueue": retrying(_create),
    "DeleteQueue": _delete,
    "GetQueueAttributes": retrying(_get_attributes),
    "GetQueueUrl": retrying(_get_url),
    "ListQueues": retrying(_list),
    "PurgeQueue": retrying(_purge),
    "SetQueueAttributes": retrying(_set_attributes),
    **queue_tags.HANDLERS,
    **queue_policy.HANDLERS,
}
