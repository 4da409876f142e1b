"""What SNS's actions share. A topic is a fanout exchange, and a subscription is its binding to a queue."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import Any, TypeVar

import msgspec

from gateways.sqs.addresses import arn_resource
from gateways.sqs.errors import SNS, AwsError
from gateways.sqs.message import format_id
from gateways.sqs.request import Params, Request, Result
from plait.wire.errors import NotFound

PAGE_SIZE = 100
T = TypeVar("T")


class TopicParams(Params):
    topic_arn: str


def invalid(reason: str) -> AwsError:
    return AwsError("InvalidParameter", f"Invalid parameter: {reason}")


def no_such_topic() -> AwsError:
    return AwsError("NotFound", "Topic does not exist")


def topic_name(arn: str) -> str:
    name = arn_resource(arn, SNS)
    if name is None:
        raise invalid(f"TopicArn Reason: {arn:.300} is not of the form arn:aws:sns:REGION:ACCOUNT:NAME")
    return name


async def find_topic(request: Request, arn: str) -> tuple[str, Mapping[str, str]]:
    """Return a topic's name and current attributes."""
    name = topic_name(arn)
    await request.broker.topology.refresh().wait()
    try:
        return name, request.broker.fanouts.attributes(name)
    except NotFound:
        raise no_such_topic() from None


def subscription_id(topic: str, queue: str) -> str:
    """The id is derived, so that concurrent and retried Subscribe requests agree on it."""
    return format_id(int.from_bytes(sha256(f"{topic}:{queue}".encode()).digest()[:16]))


def subscription_arn(request: Request, topic: str, queue: str) -> str:
    return request.arn(SNS, f"{topic}:{subscription_id(topic, queue)}")


def page(items: Sequence[T], token: str) -> tuple[Sequence[T], Result]:
    """Return one page of a listing, and the result's NextToken field if more follow."""
    if token and not (token.isascii() and token.isdigit() and len(token) < 10):
        raise invalid(f"NextToken Reason: {token:.100} is not from an earlier response")
    start = int(token or 0)
    end = start + PAGE_SIZE
    return items[start:end], {"NextToken": str(end)} if end < len(items) else {}


def boolean(name: str, value: str) -> str:
    if value.lower() not in ("true", "false"):
        raise invalid(f"Attributes Reason: {name}: Invalid value [{value:.100}]. Must be true or false.")
    return value.lower()


def one_of(name: str, value: str, *choices: str) -> str:
    if value not in choices:
        raise invalid(f"Attributes Reason: {name}: Invalid value [{value:.100}]. Use {' or '.join(choices)}.")
    return value


def json_object(text: str) -> dict[str, Any] | None:
    """Return None if the text is anything else."""
    try:
        value = msgspec.json.decode(text)
    except (ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None


def policy(name: str, value: str) -> str:
    """Check that a policy is empty or a JSON object."""
    if value and json_object(value) is None:
        raise invalid(f"Attributes Reason: {name}: failed to parse JSON. It must be an object.")
    return value
