"""TagQueue, UntagQueue and ListQueueTags.

Each tag is stored in the `attributes` of the queue's settings, under ATTRIBUTE_PREFIX + "tag." + its key.
`with_attributes` adds ATTRIBUTE_PREFIX itself, so only `tags_of`, which reads the tags, has to spell it out.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import field

from gateways.sqs.errors import AwsError
from gateways.sqs.failover import retrying
from gateways.sqs.queue import ATTRIBUTE_PREFIX, SqsQueue, find_queue, update_queue
from gateways.sqs.request import Handlers, QueueParams, Request, Result

TAGS_MAX = 50
KEY_CHARACTERS_MAX = 128
VALUE_CHARACTERS_MAX = 256
_PREFIX = "tag."


class TagQueue(QueueParams):
    tags: dict[str, str] = field(default_factory=dict)


class UntagQueue(QueueParams):
    tag_keys: list[str] = field(default_factory=list)


def tags_of(queue: SqsQueue) -> dict[str, str]:
    prefix = ATTRIBUTE_PREFIX + _PREFIX
    attributes = queue.settings.attributes or {}
    return {key.removeprefix(prefix): str(value) for key, value in attributes.items() if key.startswith(prefix)}


def with_tags(queue: SqsQueue, tags: Mapping[str, str]) -> dict[str, Any]:
    """Return the settings that add tags to a queue. Raises AwsError."""
    _check_keys(tags)
    if any(len(value) > VALUE_CHARACTERS_MAX for value in tags.values()):
        raise AwsError(
            "InvalidParameterValue", f"Tag values must be at most {VALUE_CHARACTERS_MAX} characters long."
        )
    if len(tags.keys() | tags_of(queue)) > TAGS_MAX:
        raise AwsError("InvalidParameterValue", f"Too many tags added for queue {queue.name}.")
    return queue.with_attributes({_PREFIX + key: value for key, value in tags.items()})


def _check_keys(keys: Iterable[str]) -> None:
    if not all(0 < len(key) <= KEY_CHARACTERS_MAX for key in keys):
        raise AwsError(
            "InvalidParameterValue", f"Tag keys must be between 1 and {KEY_CHARACTERS_MAX} characters in length."
        )


async def _tag(request: Request, params: TagQueue) -> Result:
    if not params.tags:
        raise AwsError("MissingParameter", "The request must contain the parameter Tags.")
    await update_queue(
        request.broker, request.queue_name(params.queue_url), lambda queue: with_tags(queue, params.tags)
    )
    return {}


async def _untag(request: Request, params: UntagQueue) -> Result:
    _check_keys(params.tag_keys or [""])  # an empty list gets the same error as an empty key
    removed = dict.fromkeys(_PREFIX + key for key in params.tag_keys)  # None removes an attribute
    await update_queue(
        request.broker, request.queue_name(params.queue_url), lambda queue: queue.with_attributes(removed)
    )
    return {}


async def _list(request: Request, params: QueueParams) -> Result:
    request.broker.topology.check_visible(request.queue_name(params.queue_url))
    tags = tags_of(await find_queue(request.broker, request.queue_name(params.queue_url), current=True))
    return {"Tags": tags} if tags else {}


HANDLERS: Handlers = {"TagQueue": retrying(_tag), "UntagQueue": retrying(_untag), "ListQueueTags": retrying(_list)}
