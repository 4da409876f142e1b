"""What SNS's actions share. A topic is a fanout exchange, and a subscription is its binding to a queue."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from hashlib import sha256
from typing import Any, TypeVar

import msgspec

from gateways.sqs.addresses import arn_region
from gateways.sqs.errors import SNS, AwsError
from gateways.sqs.request import Params, Request, Result
from plait.wire.errors import NotFound
from plait.wire.mapping.sqs import format_id

PAGE_SIZE = 100
T = TypeVar("T")
THROUGHPUT_SCOPE = "FifoThroughputScope"
"""Whether a FIFO topic's deduplication ids hold in the whole "Topic", or in one "MessageGroup"."""
SCOPE_CHANGED = "ScopeChangedMs"
"""Plait's own attribute: when THROUGHPUT_SCOPE last changed, in Unix milliseconds."""


class TopicParams(Params):
    topic_arn: str


class _InvalidParameter(AwsError):
    def __init__(self, reason: str) -> None:
        super().__init__("InvalidParameter", f"Invalid parameter: {reason}")
        self.reason = reason


def invalid(reason: str) -> AwsError:
    return _InvalidParameter(reason)


def no_such_topic() -> AwsError:
    return AwsError("NotFound", "Topic does not exist")


def topic_name(request: Request, arn: str) -> str:
    name = resource_of(request, "TopicArn", arn)
    regions = request.context.regions
    # `regions.home` is the value of --sqs-region. If it is set, the ARN must be of the request's own region.
    if regions.home and not regions.are_same(arn_region(arn), request.region):
        raise invalid("TopicArn")
    return name


def resource_of(request: Request, parameter: str, arn: str) -> str:
    """Return the stored name for an SNS ARN. Raises AwsError."""
    count = arn.count(":") + 1
    if count < 6:
        raise invalid(f"{parameter} Reason: An ARN must have at least 6 elements, not {count}")
    resource = request.resource(arn, SNS)
    if resource is None:
        raise invalid(f"{parameter} Reason: {arn:.300} is not of the form arn:aws:sns:REGION:ACCOUNT:NAME")
    return resource


async def find_topic(request: Request, arn: str) -> tuple[str, Mapping[str, str]]:
    """Return a topic's name and current attributes."""
    name = topic_name(request, arn)
    await request.broker.topology.refresh().wait()
    try:
        return name, request.broker.fanouts.attributes(name)
    except NotFound:
        raise no_such_topic() from None


def subscription_id(topic: str, queue: str) -> str:
    """Derive a subscription's id from its names, so that concurrent and retried Subscribe requests agree on it."""
    return format_id(int.from_bytes(sha256(f"{topic}:{queue}".encode()).digest()[:16]))


def subscription_arn(request: Request, topic: str, queue: str) -> str:
    return request.arn(SNS, f"{topic}:{subscription_id(topic, queue)}")


def page(items: Sequence[T], token: str) -> tuple[Sequence[T], Result]:
    """Return one page of a listing, and the result's NextToken field if more follow."""
    is_index = token.isascii() and token.isdigit() and len(token) < 10  # a token is the index of the next item
    if token and not is_index:
        raise invalid(f"NextToken Reason: {token:.100} is not from an earlier response")
    start = int(token or 0)
    end = start + PAGE_SIZE
    next_token: Result = {"NextToken": str(end)} if end < len(items) else {}
    return items[start:end], next_token


@contextmanager
def in_attributes() -> Iterator[None]:
    """Word the errors of attribute checks as AWS does for the `Attributes` of a new topic or subscription."""
    try:
        yield
    except AwsError as error:
        reason = error.reason if isinstance(error, _InvalidParameter) else error.message
        raise invalid(f"Attributes Reason: {reason}") from None


def boolean(name: str, value: str) -> str:
    if value.lower() not in ("true", "false"):
        raise invalid(f"{name}: Invalid value [{value:.100}]. Must be true or false.")
    return value.lower()


def one_of(name: str, value: str, *choices: str) -> str:
    if value not in choices:
        raise invalid(f"{name}: Invalid value [{value:.100}]. Please use either {' or '.join(choices)}")
    return value


def json_object(text: str) -> dict[str, Any] | None:
    """Parse a JSON object. Return None if the text is anything else."""
    try:
        value = msgspec.json.decode(text)
    except (ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None


def is_same(current: str | None, given: str | None) -> bool:
    """Compare two values of an attribute. Policies that differ only in spacing or key order are the same."""
    return _comparable(current) == _comparable(given)


def _comparable(text: str | None) -> object:
    if not text:
        return None
    return json_object(text) or text


def policy(name: str, value: str) -> str:
    """Check that a policy is empty or a JSON object."""
    if value and json_object(value) is None:
        raise invalid(f"{name}: failed to parse JSON. It must be an object.")
    return value
