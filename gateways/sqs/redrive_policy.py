"""The queue attributes RedrivePolicy and RedriveAllowPolicy.

A RedrivePolicy is the settings `dead_letter` and `max_deliveries`. A RedriveAllowPolicy is stored as text.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Annotated, Any, Literal

import msgspec

from gateways.sqs.addresses import arn_resource
from gateways.sqs.errors import SQS, AwsError
from gateways.sqs.queue import FIFO_SUFFIX, SqsQueue, lookup
from gateways.sqs.request import Request

ALLOW_POLICY = "RedriveAllowPolicy"


class _Policy(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    dead_letter_target_arn: str
    max_receive_count: Annotated[int, msgspec.Meta(ge=1, le=1_000)]


class _AllowPolicy(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    redrive_permission: Literal["allowAll", "denyAll", "byQueue"]
    source_queue_arns: Annotated[list[str], msgspec.Meta(max_length=10)] = []


async def redrive_settings(request: Request, name: str, text: str) -> dict[str, Any]:
    """Check the RedrivePolicy of queue `name`, and return its settings. Empty text removes the policy."""
    if not text:
        return {"dead_letter": None, "max_deliveries": None}

    def invalid(reason: str) -> AwsError:
        return _invalid("RedrivePolicy", text, reason)

    try:
        policy = msgspec.json.decode(text, type=_Policy, strict=False)
    except msgspec.DecodeError as error:
        raise invalid(str(error))
    target = await queue_of_arn(request, policy.dead_letter_target_arn)
    if target is None:
        raise invalid("Dead letter target does not exist")
    if target.name == name:
        raise invalid("A queue cannot be its own dead-letter queue")
    if name.endswith(FIFO_SUFFIX) != target.fifo:
        raise invalid("Dead-letter queue must be same type of queue as the source")
    if not _allows(target, name):
        raise invalid(f"The RedriveAllowPolicy of {target.name} does not allow {name} to use it")
    return {"dead_letter": target.name, "max_deliveries": policy.max_receive_count}


def redrive_policy(request: Request, settings: Mapping[str, Any]) -> str | None:
    """Return the RedrivePolicy that a queue's settings amount to, if any."""
    target, count = settings.get("dead_letter"), settings.get("max_deliveries")
    if not (target and count):
        return None
    return json.dumps({"deadLetterTargetArn": request.arn(SQS, target), "maxReceiveCount": count})


def check_allow_policy(text: str) -> str:
    """Return a RedriveAllowPolicy unchanged, or raise AwsError. Empty text removes the policy."""
    if text:
        _parse_allow_policy(text)
    return text


async def queue_of_arn(request: Request, arn: str) -> SqsQueue | None:
    name = arn_resource(arn, SQS)
    await request.broker.topology.refresh().wait()
    return lookup(request.broker, name) if name else None


def _allows(target: SqsQueue, source: str) -> bool:
    text = target.attribute(ALLOW_POLICY)
    if not text:
        return True
    policy = _parse_allow_policy(text)
    listed = [arn_resource(arn, SQS) for arn in policy.source_queue_arns]
    return policy.redrive_permission == "allowAll" or source in listed


def _parse_allow_policy(text: str) -> _AllowPolicy:
    try:
        policy = msgspec.json.decode(text, type=_AllowPolicy)
    except msgspec.DecodeError as error:
        raise _invalid(ALLOW_POLICY, text, str(error))
    if (policy.redrive_permission == "byQueue") != bool(policy.source_queue_arns):
        raise _invalid(ALLOW_POLICY, text, "sourceQueueArns is required with byQueue, and not allowed otherwise")
    if not all(arn_resource(arn, SQS) for arn in policy.source_queue_arns):
        raise _invalid(ALLOW_POLICY, text, "sourceQueueArns must list the ARNs of queues")
    return policy


def _invalid(attribute: str, text: str, reason: str) -> AwsError:
    message = f"Value {text[:500]} for parameter {attribute} is invalid. Reason: {reason}."
    return AwsError("InvalidParameterValue", message)
