"""Actions that subscribe queues to topics, and list, configure and remove subscriptions.

An SNS topic is stored as a fanout exchange, and a subscription as a binding from it to a queue.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

import msgspec

from cluster.model.names import check_queue_name
from gateways.sqs.addresses import ACCOUNT
from gateways.sqs.errors import SNS, SQS, AwsError
from gateways.sqs.failover import retrying
from gateways.sqs.queue import FIFO_SUFFIX
from gateways.sqs.request import Handlers, Params, Request, Result
from gateways.sqs.sns.filter_policy import PolicyInvalid, compile_policy
from gateways.sqs.sns.resources import (
    TopicParams,
    boolean,
    find_topic,
    in_attributes,
    invalid,
    is_same,
    json_object,
    one_of,
    page,
    policy,
    resource_of,
    subscription_arn,
    subscription_id,
)
from node.broker.access.fanouts import DEAD_LETTER
from node.broker.exchanges.admin import BindingInfo
from node.broker.exchanges.sns import FILTER, RAW
from plait.wire.errors import LimitReached, NotFound
from replication.runtime.pacing import ITEMS_PER_CHECK

SCOPE = "FilterPolicyScope"
REDRIVE = "RedrivePolicy"
BODY_SCOPE = "MessageBody"
ATTRIBUTES_SCOPE = "MessageAttributes"
ENDPOINT = "Endpoint"
"""Stored if the queue's ARN names another region or account, so that the client reads back what it sent."""
OTHER_PROTOCOLS = ("application", "email", "email-json", "firehose", "http", "https", "lambda", "sms")


class Subscribe(TopicParams):
    protocol: str
    endpoint: str = ""
    attributes: dict[str, str] = msgspec.field(default_factory=dict)


class SubscriptionParams(Params):
    subscription_arn: str | None = None


class SetSubscriptionAttributes(SubscriptionParams):
    attribute_name: str = ""
    attribute_value: str = ""


class ListSubscriptions(Params):
    next_token: str = ""


class ListSubscriptionsByTopic(TopicParams):
    next_token: str = ""


async def subscribe(request: Request, params: Subscribe) -> Result:
    topic, _ = await find_topic(request, params.topic_arn)
    with in_attributes():
        given = checked_attributes(params.attributes, current={})
    if params.protocol in OTHER_PROTOCOLS:
        raise invalid(f"Protocol Reason: {params.protocol} is not supported; subscribe a queue with sqs")
    if params.protocol != SQS:
        raise invalid(f"Amazon SNS does not support this protocol string: {params.protocol:.100}")
    queue = request.resource(params.endpoint, SQS)
    if queue is None:
        raise invalid("SQS endpoint ARN")
    if request.broker.topology.topic(queue) is None:  # a queue may be subscribed before it exists
        check_queue_name(queue)
    if queue.endswith(FIFO_SUFFIX) and not topic.endswith(FIFO_SUFFIX):
        raise invalid(
            "Invalid parameter: Endpoint Reason: FIFO SQS Queues can not be subscribed to standard SNS topics"
        )
    attributes = {
        RAW: "false",  # SNS's default for a new subscription
        ENDPOINT: None if params.endpoint == request.arn(SQS, queue) else params.endpoint,  # None stores nothing
        "SubscriptionPrincipal": f"arn:aws:iam::{ACCOUNT}:user/{request.principal.user or 'anonymous'}",
        **given,
        **_dead_letter(request, topic, queue, given),
    }
    try:
        await request.broker.fanouts.configure(topic, attributes, queue=queue, create=True).wait()
    except LimitReached as error:
        raise AwsError("SubscriptionLimitExceeded", error.message) from None
    # `create` leaves an existing subscription as it is, so compare what is stored with what was asked for.
    implied = {RAW: "true", SCOPE: ATTRIBUTES_SCOPE}  # how a binding without these attributes behaves
    current = {**implied, **request.broker.fanouts.bindings(topic).get(queue, {})}
    if not all(is_same(current.get(name), value) for name, value in given.items()):
        raise invalid("Attributes Reason: Subscription already exists with different attributes")
    return {"SubscriptionArn": subscription_arn(request, topic, queue)}


async def unsubscribe(request: Request, params: SubscriptionParams) -> Result:
    subscription = await _lookup(request, params)
    if subscription:
        topic, queue, _ = subscription
        await request.broker.exchanges.unbind(BindingInfo(topic, queue)).wait()
    return {}


async def list_subscriptions(request: Request, params: ListSubscriptions) -> Result:
    await request.broker.topology.refresh().wait()
    pacer = request.broker.topology.pacer()
    subscriptions: list[_Subscription] = []
    readable_topics = await request.broker.fanouts.names(rights=["read"])
    for topic in request.local_names(readable_topics):
        with suppress(NotFound):  # it may have been deleted meanwhile
            of_topic = _subscriptions_of(request, topic)
            subscriptions += of_topic
            await pacer.admit(1 + len(of_topic))
    return _listing(request, subscriptions, params.next_token)


async def list_subscriptions_by_topic(request: Request, params: ListSubscriptionsByTopic) -> Result:
    topic, _ = await find_topic(request, params.topic_arn)
    await request.broker.topology.pacer().admit(ITEMS_PER_CHECK)  # may let other tasks run before a long listing
    return _listing(request, _subscriptions_of(request, topic), params.next_token)


async def get_subscription_attributes(request: Request, params: SubscriptionParams) -> Result:
    topic, queue, stored = await _find(request, params)
    attributes = {"PendingConfirmation": "false", "ConfirmationWasAuthenticated": "true", RAW: "true"}
    # DEAD_LETTER is Plait's own attribute, and SCOPE is shown only together with a filter.
    attributes |= {name: value for name, value in stored.items() if name not in (DEAD_LETTER, SCOPE)}
    if FILTER in stored:
        attributes[SCOPE] = stored.get(SCOPE, ATTRIBUTES_SCOPE)
    return {"Attributes": _summary(request, topic, queue, stored) | attributes}


async def set_subscription_attributes(request: Request, params: SetSubscriptionAttributes) -> Result:
    topic, queue, stored = await _find(request, params)
    changes = checked_attributes({params.attribute_name: params.attribute_value}, stored)
    changes |= _dead_letter(request, topic, queue, changes)
    await request.broker.fanouts.configure(topic, changes, queue=queue).wait()
    return {}


def checked_attributes(given: Mapping[str, str], current: Mapping[str, str]) -> dict[str, str | None]:
    """Return attributes as they are stored. None removes one."""
    changes: dict[str, str | None] = {}
    for name, value in given.items():
        if name == RAW:
            changes[name] = boolean(name, value)
        elif name == SCOPE:
            changes[name] = one_of(name, value, BODY_SCOPE, ATTRIBUTES_SCOPE)
        elif name in ("DeliveryPolicy", REDRIVE):
            changes[name] = policy(name, value) or None
        elif name in ("ReplayPolicy", "SubscriptionRoleArn"):
            raise invalid(f"AttributeName Reason: {name} is not supported")
        elif name != FILTER:  # the filter is checked below, together with its scope
            raise invalid("AttributeName")
    merged = {**current, **given}
    try:
        compiled = compile_policy(merged.get(FILTER, ""))
    except PolicyInvalid as error:
        raise invalid(f"{FILTER}: {error}") from None
    if compiled is not None and compiled.is_nested and merged.get(SCOPE) != BODY_SCOPE:
        raise invalid(f"Filter policy scope {ATTRIBUTES_SCOPE} does not support nested filter policy")
    if FILTER in given:
        changes[FILTER] = None if compiled is None else given[FILTER]
    return changes


def _dead_letter(
    request: Request, topic: str, subscriber: str, changes: Mapping[str, str | None]
) -> dict[str, str | None]:
    """Check a RedrivePolicy among `changes`, and return the attribute that names its queue."""
    if REDRIVE not in changes:
        return {}
    document = json_object(changes[REDRIVE] or "")
    if not document:
        return {DEAD_LETTER: None}
    queue = request.resource(str(document.get("deadLetterTargetArn")), SQS)
    if queue is None:
        raise invalid(f"{REDRIVE}: deadLetterTargetArn is an invalid arn")
    if subscriber.endswith(FIFO_SUFFIX) and not queue.endswith(FIFO_SUFFIX):
        raise invalid(f"{REDRIVE}: must use a FIFO queue as DLQ for a FIFO Subscription to a FIFO Topic.")
    if queue.endswith(FIFO_SUFFIX) and not topic.endswith(FIFO_SUFFIX):
        raise invalid(f"{REDRIVE}: {queue} is a FIFO queue; use a standard queue for a standard topic")
    return {DEAD_LETTER: queue}


async def _lookup(request: Request, params: SubscriptionParams) -> _Subscription | None:
    """Return a subscription's topic, queue and stored attributes."""
    if params.subscription_arn is None:
        raise invalid("SubscriptionArn Reason: no value for required parameter")
    # A subscription's ARN ends with "TOPIC:ID".
    topic, _, wanted_id = resource_of(request, "SubscriptionArn", params.subscription_arn).rpartition(":")
    if not topic:
        raise invalid("SubscriptionId")
    await request.broker.topology.refresh().wait()
    with suppress(NotFound):
        for queue, attributes in request.broker.fanouts.bindings(topic).items():
            if subscription_id(topic, queue) == wanted_id:
                return _Subscription(topic, queue, attributes)
    return None


async def _find(request: Request, params: SubscriptionParams) -> _Subscription:
    subscription = await _lookup(request, params)
    if subscription is None:
        raise AwsError("NotFound", "Subscription does not exist")
    return subscription


class _Subscription(NamedTuple):
    topic: str
    queue: str
    attributes: Mapping[str, str]


def _subscriptions_of(request: Request, topic: str) -> list[_Subscription]:
    return [
        _Subscription(topic, queue, attributes)
        for queue, attributes in request.broker.fanouts.bindings(topic).items()
    ]


def _listing(request: Request, subscriptions: list[_Subscription], token: str) -> Result:
    on_page, next_token_field = page(subscriptions, token)
    return {"Subscriptions": [_summary(request, *subscription) for subscription in on_page], **next_token_field}


def _summary(request: Request, topic: str, queue: str, stored: Mapping[str, str]) -> dict[str, str]:
    return {
        "SubscriptionArn": subscription_arn(request, topic, queue),
        "Owner": ACCOUNT,
        "Protocol": SQS,
        ENDPOINT: stored.get(ENDPOINT) or request.arn(SQS, queue),
        "TopicArn": request.arn(SNS, topic),
    }


HANDLERS: Handlers = {
    "Subscribe": retrying(subscribe),
    "Unsubscribe": retrying(unsubscribe),
    "ListSubscriptions": retrying(list_subscriptions),
    "ListSubscriptionsByTopic": retrying(list_subscriptions_by_topic),
    "GetSubscriptionAttributes": retrying(get_subscription_attributes),
    "SetSubscriptionAttributes": retrying(set_subscription_attributes),
}
