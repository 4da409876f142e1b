"""Creates, changes and deletes queues, topics and subscriptions."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from gateways.definitions.values import parse_units
from gateways.http.api.call import Call, Json, Params
from gateways.http.api.settings_schema import (
    GATEWAY_SETTINGS,
    QueueValues,
    SubscriptionChanges,
    SubscriptionValues,
    TopicValues,
)
from gateways.sqs.queue import FIFO_SUFFIX
from node.broker import TopicView
from node.broker.admin.previews import Preview
from node.broker.results import SubscriptionInfo, TopicInfo
from plait.wire.errors import SettingInvalid

Name = Annotated[str, Meta(min_length=1)]
ALL_PARTITIONS = -1


class CreateQueue(Params, frozen=True):
    name: Name
    settings: QueueValues = {}  # noqa: RUF012 - msgspec copies it


class CreateTopic(Params, frozen=True):
    name: Name
    settings: TopicValues = {}  # noqa: RUF012 - msgspec copies it


class CreateSubscription(Params, frozen=True):
    name: Name
    settings: SubscriptionValues = {}  # noqa: RUF012 - msgspec copies it


class ChangeQueue(Params, frozen=True):
    settings: QueueValues


class ChangeTopic(Params, frozen=True):
    settings: TopicValues


class ChangeSubscription(Params, frozen=True):
    settings: SubscriptionChanges


class DeleteSubscription(Params, frozen=True):
    kind: Literal["shared", "stream"] = "shared"


class Configured(Struct, frozen=True):
    name: str
    settings: Json
    warnings: list[str]


async def create(call: Call, *, kind: str) -> Configured:
    request = call.body(CreateQueue) if kind == "queue" else call.body(CreateTopic)
    return _configured(await call.broker.admin.create(kind, request.name, _offered(request.settings)).wait())


async def change(call: Call, name: str, *, kind: str) -> Configured:
    """Change settings. `partitions` and `replicas` change first, so that their refusal changes nothing."""
    settings, size = await _checked_change(call, name, kind)
    if settings and size:
        await call.broker.previews.of_settings(name, settings)  # raises if they are invalid
    admin = call.broker.admin
    results = []
    if size:
        replicas = size.get("replicas", 0)  # 0 keeps the current number
        if replicas is None:  # null asks for the cluster's default
            replicas = call.broker.topology.default_replicas()
        results.append(await admin.resize(name, size.get("partitions", 0), replicas).wait())
    if settings:
        results.append(await admin.change(name, settings).wait())
    if not results:
        results.append(await admin.describe(name, local=True).wait())
    return _configured(*results)


async def preview(call: Call, name: str, *, kind: str) -> Preview:
    settings, _ = await _checked_change(call, name, kind)
    return await call.broker.previews.of_settings(name, settings)


async def _checked_change(call: Call, name: str, kind: str) -> tuple[Json, Json]:
    """Validate a change. Return its ordinary settings, and separately its `partitions` and `replicas`."""
    view = await call.find(kind, name)
    # With no settings, this checks only the permission, so that its error comes before any about the body.
    call.broker.topology.check_settings(view.kind, name, {})
    request = call.body(ChangeQueue) if kind == "queue" else call.body(ChangeTopic)
    settings = _offered(request.settings)
    size: Json = {key: settings.pop(key) for key in ("partitions", "replicas") if key in settings}
    call.broker.topology.check_settings(view.kind, name, size)
    if size.get("partitions", view.partitions) < view.partitions:
        raise SettingInvalid(
            f"{name} has {view.partitions} partitions, and cannot have fewer; nothing was changed"
        )
    if view.partitions == 1 and size.get("partitions", 1) > 1:
        _check_divisible(view)
    return settings, size


async def delete(call: Call, name: str, *, kind: str) -> Json:
    await call.broker.admin.delete(name, (await call.find(kind, name)).topic_id).wait()
    return {}


async def create_subscription(call: Call, topic: str) -> Configured:
    request = call.body(CreateSubscription)
    await call.find("topic", topic)
    return _configured(
        await call.broker.subscriptions.subscribe(topic, request.name, parse_units(request.settings)).wait()
    )


async def change_subscription(call: Call, topic: str, name: str) -> Configured:
    settings = parse_units(call.body(ChangeSubscription).settings)
    await call.find("topic", topic)
    return _configured(await call.broker.subscriptions.change(topic, name, settings).wait())


async def delete_subscription(call: Call, topic: str, name: str) -> Json:
    is_shared = call.query(DeleteSubscription).kind == "shared"
    await call.find("topic", topic)
    await call.broker.subscriptions.unsubscribe(topic, name, is_shared).wait()
    return {}


async def pause_subscription(call: Call, topic: str, name: str, *, paused: bool) -> Json:
    call.body(Params)  # refuses a body that has fields
    await call.find("topic", topic)
    await call.broker.subscriptions.change(topic, name, {"paused": paused}).wait()
    return {"paused": paused, "warnings": []}


async def purge_subscription(call: Call, topic: str, name: str) -> Json:
    call.body(Params)  # refuses a body that has fields
    await call.find("topic", topic)
    # A purge is a seek to the end. The backlog just before it is reported as the number of purged messages.
    before = await call.broker.admin.subscriptions(topic, available=True).wait()
    await call.broker.subscriptions.seek(
        topic, name, shared=True, partition=ALL_PARTITIONS, start="end", start_ms=None
    ).wait()
    return {
        "purged": sum(
            subscription.backlog_records or 0 for subscription in before if subscription.subscription == name
        )
    }


def _check_divisible(view: TopicView) -> None:
    """Refuse more partitions for a queue or topic that needs exactly one, since they cannot be removed again."""
    if view.kind == "topic" and view.settings.rules.by_redis:
        raise SettingInvalid(
            "a Redis stream has one partition, and Redis clients could no longer use it with more"
        )
    if view.kind == "queue" and view.name.endswith(FIFO_SUFFIX):
        raise SettingInvalid("an SQS FIFO queue needs one partition, to keep its order and to deduplicate")


def _offered(settings: Json) -> Json:
    """Check that the API offers all the settings, and parse their units. Raises SettingInvalid or BadRequest."""
    for name in GATEWAY_SETTINGS:
        if name in settings:
            raise SettingInvalid(f"setting {name} belongs to a messaging protocol; leave it out")
    return parse_units(settings)


def _configured(*results: TopicInfo | SubscriptionInfo) -> Configured:
    """Build the response from the results of a change's steps: the warnings of all, and the last settings."""
    warnings: list[str] = []
    for result in results:
        warnings += getattr(result, "warnings", None) or ()
    if any(result.dead_letter_missing for result in results):
        warnings.append("the dead-letter queue does not exist yet; create it")
    last = results[-1]
    return Configured(
        last.name if isinstance(last, TopicInfo) else last.subscription, last.settings or {}, warnings
    )
