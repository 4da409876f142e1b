"""The queue attributes RedrivePolicy and RedriveAllowPolicy.

Both are stored as AWS returns them: compact JSON with the keys in order. A RedrivePolicy takes effect through the
settings `dead_letter` and `max_deliveries`, which other protocols can change too.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated, Any, Literal

import msgspec

from gateways.sqs.addresses import arn_resource
from gateways.sqs.errors import SQS, AwsError
from gateways.sqs.queue import FIFO_SUFFIX, SqsQueue, lookup
from gateways.sqs.request import Request

REDRIVE_POLICY = "RedrivePolicy"
ALLOW_POLICY = "RedriveAllowPolicy"
_NONE = {"dead_letter": None, "max_deliveries": None}


class _Policy(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    dead_letter_target_arn: str
    max_receive_count: Annotated[int, msgspec.Meta(ge=1, le=1_000)]

    def settings(self, request: Request, source: str) -> dict[str, Any]:
        """A queue may be its own dead-letter queue, and then keeps its messages."""
        target = request.resource(self.dead_letter_target_arn, SQS)
        return _NONE if target == source else {"dead_letter": target, "max_deliveries": self.max_receive_count}


class _AllowPolicy(msgspec.Struct, rename="camel", forbid_unknown_fields=True, omit_defaults=True):
    redrive_permission: Literal["allowAll", "denyAll", "byQueue"]
    source_queue_arns: Annotated[list[str], msgspec.Meta(max_length=10)] = []


async def redrive_settings(request: Request, name: str, text: str) -> dict[str, Any]:
    """Check the RedrivePolicy of queue `name`, and return its settings. Empty text removes the policy."""
    if not text:
        return _NONE

    def invalid(reason: str) -> AwsError:
        return _invalid(REDRIVE_POLICY, text, reason)

    policy = _parse_policy(text)
    target = await queue_of_arn(request, policy.dead_letter_target_arn)
    if target is None:
        raise invalid("Dead letter target does not exist")
    if name.endswith(FIFO_SUFFIX) != target.fifo:
        raise invalid("Dead-letter queue must be same type of queue as the source")
    if not _allows(request, target, name):
        raise invalid(f"The RedriveAllowPolicy of {target.name} does not allow {name} to use it")
    return policy.settings(request, name)


def redrive_policy(request: Request, queue: SqsQueue) -> str | None:
    """Return the RedrivePolicy that a queue's settings amount to, if any, with the ARN as the client gave it."""
    target, count = queue.settings.dead_letter, queue.settings.max_deliveries
    if text := queue.attribute(REDRIVE_POLICY):
        with suppress(AwsError):
            if _parse_policy(text).settings(request, queue.name) == {
                "dead_letter": target,
                "max_deliveries": count,
            }:
                return text
    return msgspec.json.encode(_Policy(request.arn(SQS, target), count)).decode() if target and count else None


def canonical_policy(name: str, text: str) -> str:
    """Return a RedrivePolicy or RedriveAllowPolicy as AWS spells it. Raises AwsError."""
    return msgspec.json.encode(_parse_allow_policy(text) if name == ALLOW_POLICY else _parse_policy(text)).decode()


async def queue_of_arn(request: Request, arn: str) -> SqsQueue | None:
    name = request.resource(arn, SQS)
    await request.broker.topology.refresh().wait()
    return lookup(request.broker, name) if name else None


def _allows(request: Request, target: SqsQueue, source: str) -> bool:
    text = target.attribute(ALLOW_POLICY)
    if not text:
        return True
    policy = _parse_allow_policy(text)
    listed = [request.resource(arn, SQS) for arn in policy.source_queue_arns]
    return policy.redrive_permission == "allowAll" or source in listed


def _parse_policy(text: str) -> _Policy:
    try:
        return msgspec.json.decode(text, type=_Policy, strict=False)
    except msgspec.DecodeError as error:
        raise _invalid(REDRIVE_POLICY, text, str(error))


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
