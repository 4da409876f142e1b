"""Reads messages, their history and their leases without consuming anything."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Annotated, Literal

from msgspec import Meta

from gateways.http.api.call import Call, Json, Params, fields_of
from gateways.http.api.connections import add_holders
from gateways.http.api.message_format import peeked_json, record_json
from node.broker import PeekQuery, PendingQuery, TraceQuery
from plait.wire import Buffer
from plait.wire.batch import iterate
from plait.wire.errors import BadRequest, NotFound
from plait.wire.headers.delivery import PRIORITY_MAX

PAGE_MESSAGES_MAX = 200
PAGE_PARTITIONS_MAX = 64
"""Partitions that one request reads before it returns a cursor."""
SHOWN_BYTES_MAX = 1 << 20
"""Maximum bytes shown of one key or value."""
PAGE_BYTES = 1 << 20
"""Message bytes after which a page ends."""
FETCH_BYTES = 256 << 10
OFFSET_MAX = (1 << 63) - 1

Page = tuple[list[Json], int | None]
"""Items of one partition, and the offset to continue at, or None at its end."""


class PageQuery(Params, frozen=True):
    limit: Annotated[int, Meta(ge=1, le=PAGE_MESSAGES_MAX)] = 20
    after: str = ""
    partition: Annotated[int, Meta(ge=0)] | None = None


class TopicQuery(PageQuery, frozen=True):
    offset: Annotated[int, Meta(ge=-OFFSET_MAX, le=OFFSET_MAX)] = 0
    max_bytes: Annotated[int, Meta(ge=0, le=SHOWN_BYTES_MAX)] = 4_096


class QueueQuery(TopicQuery, frozen=True):
    offset: Annotated[int, Meta(ge=0, le=OFFSET_MAX)] = 0
    state: Literal["", "ready", "waiting", "leased", "delayed", "held", "dead-letter"] = ""
    header: str = ""


async def peek(call: Call, name: str, subscription: str = "") -> Json:
    query = call.query(QueueQuery)
    read = partial(_peek, call, name, subscription, query)
    return await _scan(call, "topic" if subscription else "queue", name, query, query.offset, "messages", read)


async def pending(call: Call, name: str, subscription: str = "") -> Json:
    async def read(partition: int, offset: int, limit: int) -> Page:
        query = PendingQuery(subscription, offset, limit, "", 0)
        page = await call.broker.reader.pending(name, partition, query).wait()
        ranges = [{"partition": partition} | fields_of(each) for each in page.ranges]
        return ranges, None if page.after is None else page.after[1]

    found = await _scan(call, "topic" if subscription else "queue", name, call.query(PageQuery), 0, "ranges", read)
    await add_holders(call, name, subscription, found["ranges"])
    return found


async def read_topic(call: Call, name: str) -> Json:
    query = call.query(TopicQuery)
    read = partial(_fetch, call, name, query.max_bytes)
    return await _scan(call, "topic", name, query, query.offset, "messages", read)


async def queue_message(call: Call, name: str, partition: str, offset: str) -> Json:
    await call.find("queue", name)
    return await _trace(call, name, "", _number("partition", partition), _number("offset", offset))


async def subscription_message(call: Call, name: str, subscription: str, partition: str, offset: str) -> Json:
    await call.find("topic", name)
    return await _trace(call, name, subscription, _number("partition", partition), _number("offset", offset))


async def topic_message(call: Call, name: str, partition: str, offset: str) -> Json:
    await call.find("topic", name)
    wanted = _number("offset", offset)
    messages, _ = await _fetch(call, name, SHOWN_BYTES_MAX, _number("partition", partition), wanted, 1)
    if not messages or messages[0]["offset"] != wanted:
        raise NotFound(f"partition {partition} of {name} has no message at offset {wanted}")
    return {"message": messages[0]}


async def _scan(
    call: Call,
    kind: str,
    name: str,
    query: PageQuery,
    first_offset: int,
    field: str,
    read: Callable[[int, int, int], Awaitable[Page]],
) -> Json:
    """Read partitions in turn, each from `first_offset`. The cursor is PARTITION, or PARTITION:OFFSET."""
    partitions = (await call.find(kind, name)).partitions
    last = partitions - 1 if query.partition is None else query.partition
    first, colon, resume = query.after.partition(":")
    partition = _number("after", first) if query.after else query.partition or 0
    offset = _number("after", resume) if colon else first_offset
    if max(partition, last) >= partitions:
        raise NotFound(f"{name} has the partitions 0 to {partitions - 1}, not {max(partition, last)}")
    items: list[Json] = []
    size_bytes = 0
    for _ in range(PAGE_PARTITIONS_MAX):
        found, next_offset = await read(partition, offset, query.limit - len(items))
        items += found
        size_bytes += sum(map(_shown_bytes, found))
        if next_offset is not None:
            return {field: items, "after": f"{partition}:{next_offset}"}
        if partition >= last:
            return {field: items, "after": None}
        partition, offset = partition + 1, first_offset
        if len(items) >= query.limit or size_bytes >= PAGE_BYTES:
            break
    return {field: items, "after": str(partition)}


async def _peek(
    call: Call, name: str, subscription: str, query: QueueQuery, partition: int, offset: int, limit: int
) -> Page:
    header, equals, value = query.header.partition("=")
    filters = (query.state, header, value.encode() if equals else None, -1, OFFSET_MAX)
    request = PeekQuery(subscription, "offset", PRIORITY_MAX, offset, limit, *filters)
    page = await call.broker.reader.peek(name, partition, request).wait()
    messages = [peeked_json(each, partition, query.max_bytes) for each in page.messages]
    return messages, None if page.after is None else page.after[1]


async def _trace(call: Call, name: str, subscription: str, partition: int, offset: int) -> Json:
    trace = await call.broker.reader.trace(name, partition, TraceQuery(subscription, offset)).wait()
    found, _ = await _peek(call, name, subscription, QueueQuery(max_bytes=SHOWN_BYTES_MAX), partition, offset, 1)
    message = next((each for each in found if each["offset"] == offset), None)
    events = [fields_of(each) for each in trace.events]
    await add_holders(call, name, subscription, [message or {}, *events])
    return {"message": message} | fields_of(trace) | {"events": events}


async def _fetch(call: Call, name: str, max_bytes: int, partition: int, offset: int, limit: int) -> Page:
    """Read a topic's partition. A negative offset counts back from the end."""
    reader = call.broker.reader
    bounds = await reader.locate(name, partition, "start").wait()
    offset = min(max(offset if offset >= 0 else bounds.end + offset, bounds.start), bounds.end)
    fetched = await reader.fetch(name, partition, offset, FETCH_BYTES, 0).wait()
    decode = partial(_decode, fetched.batches, partition, offset, limit, max_bytes)
    messages, stopped_at = await call.env.tasks.offload("http", decode)  # one batch can be large
    next_offset = fetched.next_offset if stopped_at is None else stopped_at
    return messages, next_offset if offset < next_offset < fetched.end_offset else None


def _decode(batches: Sequence[Buffer], partition: int, offset: int, limit: int, max_bytes: int) -> Page:
    messages: list[Json] = []
    size_bytes = 0
    for batch in batches:
        for record in iterate(batch):
            if len(messages) >= limit or size_bytes >= PAGE_BYTES:
                return messages, record.offset
            if record.offset >= offset:
                messages.append(record_json(record, partition, max_bytes))
                size_bytes += _shown_bytes(messages[-1])
    return messages, None


def _shown_bytes(item: Json) -> int:
    headers = item.get("headers", ())
    parts = (item.get("key"), item.get("value"), *(each["value"] for each in headers))
    return sum(len(part["data"]) for part in parts if part) + sum(len(each["name"]) for each in headers)


def _number(what: str, text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 20 and int(text) <= OFFSET_MAX):
        raise BadRequest(f"{what} must be a whole number that is not negative, got {text!r:.100}")
    return int(text)
