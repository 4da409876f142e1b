"""Describes and alters the configs of a group."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cluster.catalogue.group_configs import CONFIGS
from gateways.kafka.admin_requests import AdminRequest
from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.schemas.configs import ALTER_CONFIGS
from gateways.kafka.session import Request
from gateways.kafka.topic_configs import Type
from plait.wire.errors import NameInvalid, PermissionDenied

GROUP_SOURCE, DEFAULT_SOURCE = 8, 5
SET, DELETE = 0, 1


def describe(request: Request, group: str) -> Iterator[tuple[str, Type, list[tuple[str, int]]]]:
    """Yield each config's name, type, and (value, source) pairs in order of precedence."""
    try:
        overrides = request.broker.share_groups.configs(group).overrides
    except PermissionDenied as error:
        raise KafkaError(Code.GROUP_AUTHORIZATION_FAILED, request.message(error)) from None
    for name, (default, _, _) in sorted(CONFIGS.items()):
        kind = Type.INT if default.isdigit() else Type.BOOLEAN if default == "true" else Type.STRING
        yield (
            name,
            kind,
            [*([(overrides[name], GROUP_SOURCE)] if name in overrides else []), (default, DEFAULT_SOURCE)],
        )


async def alter(request: Request, admin: AdminRequest, resource: Any) -> None:
    groups, group = request.broker.share_groups, resource.resource_name
    values: dict[str, str | None] = dict.fromkeys(CONFIGS) if request.api is ALTER_CONFIGS else {}
    for each in resource.configs:
        operation = getattr(each, "config_operation", SET)
        if operation != DELETE and (operation != SET or each.value is None):
            raise KafkaError(Code.INVALID_CONFIG, f"config {each.name!r:.100} can only be set or deleted")
        values[each.name] = None if operation == DELETE else each.value.strip()
    try:
        groups.check_configs(group, values)
        if not request.body.validate_only:
            await admin.call(lambda: groups.configure(group, values))
    except PermissionDenied as error:
        raise KafkaError(Code.GROUP_AUTHORIZATION_FAILED, request.message(error)) from None
    except NameInvalid as error:
        raise KafkaError(Code.INVALID_GROUP_ID, request.message(error)) from None
