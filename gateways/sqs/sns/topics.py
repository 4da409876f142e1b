"""Actions that create, list, configure and delete topics. An SNS topic is stored as a fanout exchange."""

from __future__ import annotations

import re
from typing import Any

import msgspec

from gateways.sqs.addresses import ACCOUNT
from gateways.sqs.errors import SNS, AwsError
from gateways.sqs.failover import retrying
from gateways.sqs.queue import FIFO_SUFFIX
from gateways.sqs.queue_attributes import NO_DENY, NO_ENCRYPTION, has_deny
from gateways.sqs.queue_policy import allow_statement, split_statements
from gateways.sqs.request import Handlers, Params, Request, Result
from gateways.sqs.sns.notification import SIGNATURE_VERSIONS
from gateways.sqs.sns.resources import (
    SCOPE_CHANGED,
    THROUGHPUT_SCOPE,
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
    topic_name,
)
from gateways.sqs.sns.tags import TAG_PREFIX, Tag, tag_attributes
from plait.wire.errors import LimitReached, NotFound

NAME = re.compile(r"[\w-]{1,256}|[\w-]{1,251}\.fifo", re.ASCII)
MESSAGE_SIZES = range(1_024, (1 << 20) + 1)
STORED_ONLY = re.compile(
    "DisplayName|TracingConfig|(HTTP|SQS|Lambda|Firehose|Application)"
    "(SuccessFeedbackRoleArn|SuccessFeedbackSampleRate|FailureFeedbackRoleArn)"
)
"""Attributes that have no effect. Tools such as Terraform set them and expect to read them back."""
KMS_KEY = "KmsMasterKeyId"
HIDDEN = (KMS_KEY, SCOPE_CHANGED)
"""Stored attributes that clients do not see. Earlier releases stored the key, and encrypted nothing."""
DELIVERY_POLICY_DEFAULT = (
    '{"http":{"defaultHealthyRetryPolicy":{"minDelayTarget":20,"maxDelayTarget":20,"numRetries":3,'
    '"numMaxDelayRetries":0,"numNoDelayRetries":0,"numMinDelayRetries":0,"backoffFunction":"linear"},'
    '"disableSubscriptionOverrides":false,'
    '"defaultRequestPolicy":{"headerContentType":"text/plain; charset=UTF-8"}}}'
)
"""What AWS reports for every new topic. It concerns only HTTP endpoints, so it has no effect here."""
OWNER_ACTIONS = (
    "GetTopicAttributes",
    "SetTopicAttributes",
    "AddPermission",
    "RemovePermission",
    "DeleteTopic",
    "Subscribe",
    "ListSubscriptionsByTopic",
    "Publish",
)


class CreateTopic(Params):
    name: str
    attributes: dict[str, str] = msgspec.field(default_factory=dict)
    tags: list[Tag] = msgspec.field(default_factory=list)
    data_protection_policy: str = ""


class ListTopics(Params):
    next_token: str = ""


class SetTopicAttributes(TopicParams):
    attribute_name: str
    attribute_value: str = ""


class RemovePermission(TopicParams):
    label: str


class AddPermission(TopicParams):
    label: str
    accounts: list[str] = msgspec.field(default_factory=list, name="AWSAccountId")
    action_name: list[str] = msgspec.field(default_factory=list)


async def create_topic(request: Request, params: CreateTopic) -> Result:
    name = request.stored_name(params.name)
    given = dict(params.attributes)
    request.context.regions.note_create(request.region)  # warns if several regions share the same names
    is_fifo = boolean("FifoTopic", given.pop("FifoTopic", "false")) == "true"
    if not NAME.fullmatch(params.name) or is_fifo != name.endswith(FIFO_SUFFIX):
        raise invalid("Topic Name")
    if params.data_protection_policy:
        raise invalid("DataProtectionPolicy Reason: data protection policies are not supported")
    with in_attributes():  # rewords errors as AWS does for a topic's `Attributes`
        attributes = {key: checked_attribute(name, key, value) for key, value in given.items()}
    tags = tag_attributes(params.tags, current={})
    try:
        await request.broker.fanouts.configure(name, attributes | tags, create=True).wait()
    except LimitReached as error:
        raise AwsError("TopicLimitExceeded", error.message) from None
    # `create=True` leaves an existing topic as it is, so compare what is stored with what was asked for.
    with_defaults = _attributes(request, name)
    stored = request.broker.fanouts.attributes(name)
    for key, text in attributes.items():
        # An empty value asks for the attribute to be absent.
        matches = is_same(with_defaults.get(key), text) if text else key not in stored
        if not matches:
            raise invalid("Attributes Reason: Topic already exists with different attributes")
    if not tags.items() <= stored.items():
        raise invalid("Tags Reason: Topic already exists with different tags")
    return {"TopicArn": request.arn(SNS, name)}


async def delete_topic(request: Request, params: TopicParams) -> Result:
    name = topic_name(request, params.topic_arn)
    await request.broker.topology.refresh().wait()  # brings this node's metadata up to date
    try:
        request.broker.fanouts.attributes(name)  # only checks that a fanout exchange has this name
    except NotFound:  # there is nothing to delete; an exchange of another type is not a topic, and stays
        return {}
    await request.broker.exchanges.delete(name).wait()
    return {}


async def list_topics(request: Request, params: ListTopics) -> Result:
    await request.broker.topology.refresh().wait()
    names, next_token_field = page(request.local_names(await request.broker.fanouts.names()), params.next_token)
    return {"Topics": [{"TopicArn": request.arn(SNS, name)} for name in names], **next_token_field}


async def get_topic_attributes(request: Request, params: TopicParams) -> Result:
    name, _ = await find_topic(request, params.topic_arn)
    return {"Attributes": _attributes(request, name)}


async def set_topic_attributes(request: Request, params: SetTopicAttributes) -> Result:
    name, stored = await find_topic(request, params.topic_arn)
    value = checked_attribute(name, params.attribute_name, params.attribute_value)
    changes = {params.attribute_name: value}
    if params.attribute_name == THROUGHPUT_SCOPE and value != stored.get(THROUGHPUT_SCOPE, "Topic"):
        changes[SCOPE_CHANGED] = str(request.env.clock.wall_ms())
    await request.broker.fanouts.configure(name, changes).wait()
    return {}


async def add_permission(request: Request, params: AddPermission) -> Result:
    name, _ = await find_topic(request, params.topic_arn)
    if not (params.accounts and params.action_name):
        raise invalid("AWSAccountId and ActionName must each have a value")
    if not set(params.action_name) <= {*OWNER_ACTIONS, "Receive"}:
        raise invalid("Policy statement action out of service scope!")
    statement = allow_statement(params.label, params.accounts, SNS, params.action_name, request.arn(SNS, name))
    document, labelled, others = _split_policy(request, name, params.label)
    if labelled == [statement]:  # an identical statement is accepted, so that a retry succeeds
        return await _set_policy(request, name, document=None)
    if labelled:
        raise invalid("Statement already exists")
    return await _set_policy(request, name, document | {"Statement": [*others, statement]})


async def remove_permission(request: Request, params: RemovePermission) -> Result:
    name, _ = await find_topic(request, params.topic_arn)
    document, labelled, others = _split_policy(request, name, params.label)
    if not labelled:
        return await _set_policy(request, name, document=None)
    return await _set_policy(request, name, document | {"Statement": others})


def _split_policy(request: Request, name: str, label: str) -> tuple[dict[str, Any], list[Any], list[Any]]:
    """Return a topic's policy, its statements with the label, and its other statements."""
    document = json_object(_attributes(request, name)["Policy"]) or {}
    return document, *split_statements(document, label)


async def _set_policy(request: Request, name: str, document: dict[str, Any] | None) -> Result:
    """Store a topic's policy. With None, keep the current one, and only check the user's permission."""
    changes = {} if document is None else {"Policy": msgspec.json.encode(document).decode()}
    await request.broker.fanouts.configure(name, changes).wait()
    return {}


def checked_attribute(topic: str, name: str, value: str) -> str | None:
    """Return an attribute's value as it is stored, or None to remove it."""
    if name in ("ContentBasedDeduplication", THROUGHPUT_SCOPE) and not topic.endswith(FIFO_SUFFIX):
        if name == "ContentBasedDeduplication" and boolean(name, value) == "false":
            return None
        raise invalid(f"{name} can only be set for FIFO topics")
    if name == "ContentBasedDeduplication":
        return boolean(name, value)
    if name == THROUGHPUT_SCOPE:
        return one_of(name, value, "Topic", "MessageGroup")
    if name == "SignatureVersion":
        return one_of(name, value, *SIGNATURE_VERSIONS) if value else None
    if name == "MaximumMessageSize":
        if not (re.fullmatch("[0-9]{1,7}", value) and int(value) in MESSAGE_SIZES):
            raise invalid(f"{name} is {value:.20}, not {MESSAGE_SIZES[0]} to {MESSAGE_SIZES[-1]}")
        return value
    if name in ("Policy", "DeliveryPolicy"):
        checked = policy(name, value)  # raises unless it is empty or a JSON object
        if name == "Policy" and has_deny(json_object(checked) or {}):
            raise invalid(f"{name} Reason: {NO_DENY}")
        return msgspec.json.encode(json_object(checked)).decode() if checked else None
    if name == KMS_KEY:
        if value:
            raise invalid(f"{name} Reason: {NO_ENCRYPTION}")
        return None
    if name == "ArchivePolicy":
        if json_object(value or "{}") == {}:
            return None
        raise invalid("AttributeName Reason: ArchivePolicy is not supported")
    if not STORED_ONLY.fullmatch(name):
        raise invalid("AttributeName")
    return value or None


def _attributes(request: Request, name: str) -> dict[str, str]:
    arn = request.arn(SNS, name)
    fanouts = request.broker.fanouts
    attributes = {
        "TopicArn": arn,
        "Owner": ACCOUNT,
        "DisplayName": "",
        "Policy": _default_policy(arn),
        "EffectiveDeliveryPolicy": fanouts.attributes(name).get("DeliveryPolicy", DELIVERY_POLICY_DEFAULT),
        "SubscriptionsConfirmed": str(fanouts.binding_count(name)),
        "SubscriptionsPending": "0",
        "SubscriptionsDeleted": "0",
    }
    if name.endswith(FIFO_SUFFIX):
        attributes |= {"FifoTopic": "true", "ContentBasedDeduplication": "false"}
    return attributes | {
        key: value
        for key, value in fanouts.attributes(name).items()
        if not key.startswith(TAG_PREFIX) and key not in HIDDEN
    }


def _default_policy(arn: str) -> str:
    """Return AWS's default policy, because Terraform parses every topic's policy. It does not decide access."""
    statement = {
        "Sid": "__default_statement_ID",
        "Effect": "Allow",
        "Principal": {"AWS": "*"},
        "Action": [f"SNS:{action}" for action in OWNER_ACTIONS],
        "Resource": arn,
        "Condition": {"StringEquals": {"AWS:SourceOwner": ACCOUNT}},
    }
    document = {"Version": "2008-10-17", "Id": "__default_policy_ID", "Statement": [statement]}
    return msgspec.json.encode(document).decode()


HANDLERS: Handlers = {
    "AddPermission": retrying(add_permission),
    "RemovePermission": retrying(remove_permission),
    "CreateTopic": retrying(create_topic),
    "DeleteTopic": retrying(delete_topic),
    "ListTopics": retrying(list_topics),
    "GetTopicAttributes": retrying(get_topic_attributes),
    "SetTopicAttributes": retrying(set_topic_attributes),
}
