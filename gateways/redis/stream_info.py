"""XINFO. A reply is built from several reads of the leader, between which other clients can change the stream."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from gateways.redis.arguments import integer
from gateways.redis.entry import entry_reply
from gateways.redis.errors import RedisError, text
from gateways.redis.keys import Keys
from gateways.redis.replies import Reply
from gateways.redis.session import Request
from gateways.redis.stream_ids import format_id
from gateways.redis.table import Command, Handlers, Sharing
from node.broker.redis.stream_groups import GroupInfo, GroupMissing, PendingQuery
from node.broker.redis.streams import ID_MAX

Describe = Callable[[Request, str], Awaitable[Reply]]
FULL_COUNT = 10
FULL_COUNT_MAX = 10_000
"""Maximum items of each list in XINFO STREAM FULL. Its entries are also limited to one page."""
NODE_ENTRIES = 100
"""Plait has no radix tree. XINFO reports the size of one with this many entries per key, Redis's default."""


def on_stream(describe: Describe, request: Request) -> Reply:
    """Check the rights before returning, so that a transaction is refused before anything runs."""
    keys = Keys(request.session)
    if keys.has_stream(request.args[2]) and describe is stream:
        request.broker.keys.require("read", keys.name(request.args[2]))
    return _on_stream(describe, request)


async def _on_stream(describe: Describe, request: Request) -> Reply:
    reply = await Keys(request.session).run(request.args[2], lambda topic: describe(request, topic.name))
    if reply is None:
        raise RedisError("no such key")
    return reply


async def stream(request: Request, name: str) -> Reply:
    broker, count = request.broker, _parse_full(request.args)
    info = await broker.streams.describe(name).wait()
    idempotence = await broker.stream_admin.describe_idempotence(name).wait()
    stream_groups = (await broker.stream_groups.describe(name)).groups
    tree_keys = -(-info.length // NODE_ENTRIES)
    reply: dict[str, Reply] = {
        "length": info.length,
        "radix-tree-keys": tree_keys,
        "radix-tree-nodes": tree_keys + 1,
        "last-generated-id": format_id(info.last_id),
        "max-deleted-entry-id": format_id(info.max_deleted_id),
        "entries-added": info.entries_added,
        "recorded-first-entry-id": format_id(info.first.id if info.first else 0),
        "idmp-duration": idempotence.duration_s,
        "idmp-maxsize": idempotence.max_size,
        "pids-tracked": idempotence.producers,
        "iids-tracked": idempotence.tokens,
        "iids-added": idempotence.added,
        "iids-duplicates": idempotence.duplicates,
    }
    if count is None:
        reply["groups"] = len(stream_groups)
        reply["first-entry"] = info.first and entry_reply(info.first)
        reply["last-entry"] = info.last and entry_reply(info.last)
        return reply
    page = await broker.streams.read(name, 0, ID_MAX, count).wait()
    reply["entries"], reply["groups"] = list(map(entry_reply, page.entries)), []
    for group in stream_groups:
        try:
            reply["groups"].append(await _full_group(request, name, group, count))
        except GroupMissing:  # destroyed meanwhile
            continue
    return reply


async def groups(request: Request, name: str) -> Reply:
    return [
        {"name": group.name, "consumers": len(group.consumers), "pending": group.pending, **_position(group)}
        for group in (await request.broker.stream_groups.describe(name)).groups
    ]


async def consumers(request: Request, name: str) -> Reply:
    key, wanted = request.args[2:]
    now_ms, found = await request.broker.stream_groups.describe(name)
    group = next((each for each in found if each.name == wanted), None)
    if group is None:
        raise RedisError(f"No such consumer group '{text(wanted)}' for key name '{text(key)}'", "NOGROUP")
    return [
        {
            "name": consumer.name,
            "pending": consumer.pending,
            "idle": max(0, now_ms - consumer.seen_ms),
            "inactive": -1 if consumer.active_ms < 0 else max(0, now_ms - consumer.active_ms),
        }
        for consumer in group.consumers
    ]


def _parse_full(args: list[bytes]) -> int | None:
    """Return the COUNT of XINFO STREAM FULL, or None without FULL."""
    match [each.upper() for each in args[3:]]:
        case []:
            return None
        case [b"FULL"]:
            return FULL_COUNT
        case [b"FULL", b"COUNT", value]:
            count = integer(value)
            return FULL_COUNT if count < 0 else min(count or FULL_COUNT_MAX, FULL_COUNT_MAX)
    raise RedisError(f"unknown subcommand or wrong number of arguments for '{text(args[1])}'. Try XINFO HELP.")


def _position(group: GroupInfo) -> dict[str, Reply]:
    return {"last-delivered-id": format_id(group.last_id), "entries-read": group.entries_read, "lag": group.lag}


async def _full_group(request: Request, name: str, group: GroupInfo, count: int) -> Reply:
    handle, members = request.broker.stream_groups.open(name, group.name), []
    for consumer in group.consumers:
        query = PendingQuery(0, ID_MAX, count, consumer.name)
        own = (await handle.pending(query)).rows if consumer.pending else []
        members.append(
            {
                "name": consumer.name,
                "seen-time": consumer.seen_ms,
                "active-time": consumer.active_ms,
                "pel-count": consumer.pending,
                "pending": [[format_id(row.id), row.delivered_ms, row.deliveries] for row in own],
            }
        )
    rows = (await handle.pending(PendingQuery(0, ID_MAX, count))).rows
    return {
        "name": group.name,
        **_position(group),
        "pel-count": group.pending,
        "nacked-count": group.pending - sum(consumer.pending for consumer in group.consumers),
        "pending": [[format_id(row.id), row.consumer or b"", row.delivered_ms, row.deliveries] for row in rows],
        "consumers": members,
    }


HANDLERS: Handlers = {
    "XINFO STREAM": Command(partial(on_stream, stream), -3, Sharing.IN_TRANSACTION),
    "XINFO GROUPS": Command(partial(on_stream, groups), 3, Sharing.IN_TRANSACTION),
    "XINFO CONSUMERS": Command(partial(on_stream, consumers), 4),
}
