"""Requests that change something: publish, pause, purge and redrive."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from gateways.definitions.values import parse_units
from gateways.http.api.call import INTEGER_MAX, Call, Json, Params, fields_of
from node.broker import NO_LIMIT, RedriveProgress, RedriveSpec
from plait.wire.batch import BatchBuilder
from plait.wire.errors import BadRequest
from plait.wire.headers.delivery import NAME_BYTES_MAX, PRIORITY_MAX, Delivery
from plait.wire.partitioning import partition_for_key, partitioning_key

Count = Annotated[int, Meta(ge=0, le=INTEGER_MAX)]
Milliseconds = Count | Annotated[str, Meta(description="A duration such as 1h30m.")]


class Content(Params, frozen=True):
    value: str | None = None
    value_base64: bytes | None = None
    key: str | None = None
    headers: dict[str, str] = {}  # noqa: RUF012 - msgspec copies it
    delay_ms: Milliseconds | None = None
    ttl_ms: Milliseconds | None = None
    priority: Annotated[int, Meta(ge=0, le=PRIORITY_MAX)] = 0
    group: str = ""

    def encode(self) -> tuple[bytes, bytes | None, list[tuple[str, bytes]]]:
        """Return the value, key and headers. Raises BadRequest."""
        if (self.value is None) == (self.value_base64 is None):
            raise BadRequest("a message needs either value or value_base64; nothing was stored")
        if (size_bytes := len(self.group.encode())) > NAME_BYTES_MAX:
            raise BadRequest(f"group must be at most {NAME_BYTES_MAX} bytes, got {size_bytes}; nothing was stored")
        durations = parse_units({"delay_ms": self.delay_ms, "ttl_ms": self.ttl_ms})
        options = Delivery(**durations, priority=self.priority, group=self.group)
        headers = options.headers() + [(name, text.encode()) for name, text in self.headers.items()]
        value = self.value_base64 or (self.value or "").encode()
        return value, None if self.key is None else self.key.encode(), headers


class Publish(Content, frozen=True):
    partition: Annotated[int, Meta(ge=0)] | None = None


class PublishToExchange(Content, frozen=True):
    routing_key: str = ""


class Purge(Params, frozen=True):
    leased: bool = False
    before: (
        Annotated[list[tuple[Count, Count]], Meta(description="From the preview. Later messages stay.")] | None
    ) = None


class Redrive(Params, frozen=True):
    to: str = ""
    limit: Annotated[int, Meta(ge=1, le=INTEGER_MAX)] | None = None


async def publish(call: Call, name: str, *, kind: str) -> Json:
    message = call.body(Publish)
    value, key, headers = message.encode()
    partitions = (await call.find(kind, name)).partitions
    partition = message.partition
    if partition is None:
        placed_by = partitioning_key(key, headers)
        partition = -1 if placed_by is None else partition_for_key(placed_by, partitions)
    builder = BatchBuilder(call.env.clock.wall_ms())
    builder.append(value, key, headers)
    stored = await call.broker.publisher.publish(name, partition, builder.build(), call.client).wait()
    return {"partition": stored.partition, "offset": stored.base_offset}


async def publish_to_exchange(call: Call, name: str) -> Json:
    message = call.body(PublishToExchange)
    value, key, headers = message.encode()
    routed = call.broker.exchanges.publish(name, message.routing_key, value, headers, call.client, key=key)
    return {"routed": await routed.wait()}


async def set_paused(call: Call, name: str, *, paused: bool) -> Json:
    call.body(Params)
    await call.find("queue", name)
    changed = await call.broker.admin.change(name, {"paused": paused}).wait()
    return {"paused": changed.settings["paused"], "warnings": changed.warnings or []}


async def purge(call: Call, name: str) -> Json:
    request = call.body(Purge)
    before = None if request.before is None else dict(request.before)
    queue = await call.find("queue", name)
    started_ms = call.env.clock.wall_ms()
    purged = await call.broker.queues.purge(name, request.leased, before, queue.topic_id).wait()
    return {"purged": purged, "started_ms": started_ms}


async def redrive(call: Call, name: str) -> Json:
    request = call.body(Redrive)
    await call.find("queue", name)
    spec = RedriveSpec(f"{call.env.random.getrandbits(128):032x}", request.to, limit=request.limit or NO_LIMIT)
    return _progress(await call.broker.queues.redrive(name, spec).wait())


async def redrive_progress(call: Call, name: str, *, stop: bool) -> Json:
    await call.find("queue", name)
    return _progress(await call.broker.queues.redrives(name, stop).wait())


def _progress(partitions: list[RedriveProgress]) -> Json:
    rows = [{name.removesuffix("_"): value for name, value in fields_of(each).items()} for each in partitions]
    return {"partitions": rows}
