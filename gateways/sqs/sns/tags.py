"""Tags of topics. They are stored among the exchange's attributes."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from gateways.sqs.errors import AwsError
from gateways.sqs.failover import retrying
from gateways.sqs.request import Handlers, Params, Request, Result
from gateways.sqs.sns.resources import find_topic, invalid

TAG_PREFIX = "tag:"
TAGS_MAX = 50
KEY_CHARACTERS_MAX = 128
VALUE_CHARACTERS_MAX = 256


class Tag(Params):
    key: str
    value: str = ""


class ResourceParams(Params):
    resource_arn: str


class TagResource(ResourceParams):
    tags: list[Tag] = msgspec.field(default_factory=list)


class UntagResource(ResourceParams):
    tag_keys: list[str] = msgspec.field(default_factory=list)


def tag_attributes(tags: list[Tag], current: Mapping[str, str]) -> dict[str, str]:
    """Validate new tags for a topic that has the attributes `current`."""
    for tag in tags:
        if not 0 < len(tag.key) <= KEY_CHARACTERS_MAX or len(tag.value) > VALUE_CHARACTERS_MAX:
            raise invalid(
                f"Tags Reason: tag {tag.key:.128} needs a key of 1 to {KEY_CHARACTERS_MAX} characters and a value "
                f"of at most {VALUE_CHARACTERS_MAX}"
            )
    added = {TAG_PREFIX + tag.key: tag.value for tag in tags}
    if len(added) < len(tags):
        raise invalid("Duplicated keys are not allowed.")
    if sum(name.startswith(TAG_PREFIX) for name in {*current, *added}) > TAGS_MAX:
        raise AwsError("TagLimitExceeded", "Could not complete request: tag quota of per resource exceeded")
    return added


async def tag_resource(request: Request, params: TagResource) -> Result:
    name, attributes = await _find(request, params)
    await request.broker.fanouts.configure(name, tag_attributes(params.tags, attributes)).wait()
    return {}


async def untag_resource(request: Request, params: UntagResource) -> Result:
    name, attributes = await _find(request, params)
    removed = {TAG_PREFIX + key: None for key in params.tag_keys if TAG_PREFIX + key in attributes}
    await request.broker.fanouts.configure(name, removed).wait()
    return {}


async def list_tags(request: Request, params: ResourceParams) -> Result:
    _, attributes = await _find(request, params)
    names = [name for name in attributes if name.startswith(TAG_PREFIX)]
    return {"Tags": [{"Key": name.removeprefix(TAG_PREFIX), "Value": attributes[name]} for name in names]}


async def _find(request: Request, params: ResourceParams) -> tuple[str, Mapping[str, str]]:
    try:
        return await find_topic(request, params.resource_arn)
    except AwsError as error:
        if error.shape == "NotFound":
            raise AwsError("ResourceNotFound", "Resource does not exist") from None
        raise


HANDLERS: Handlers = {
    "TagResource": retrying(tag_resource),
    "UntagResource": retrying(untag_resource),
    "ListTagsForResource": retrying(list_tags),
}
