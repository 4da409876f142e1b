"""XGROUP. In `args`, the subcommand is at 1, the key at 2, the group at 3, and the ID or the consumer at 4."""

from __future__ import annotations

import structlog

from cluster.model.topic_settings import TopicSettings
from gateways.redis.arguments import integer
from gateways.redis.errors import RedisError, text
from gateways.redis.group_access import GroupAccess
from gateways.redis.keys import Keys
from gateways.redis.replies import OK, Reply
from gateways.redis.session import Request
from gateways.redis.stream_commands import stream_command
from gateways.redis.stream_ids import parse_id, parse_range_start
from gateways.redis.table import Handlers
from node.broker import TopicView
from node.broker.redis.stream_groups import StreamGroupHandle

_logger = structlog.get_logger("plait.gateways.redis")

NO_KEY = (
    "The XGROUP subcommand requires the key to exist. "
    "Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically."
)


async def create(request: Request) -> Reply:
    args = request.args
    make_stream, entries_read = _options(args, allows_make_stream=True)
    try:
        last_id = _first_position(args)
    except RedisError:  # Redis reports a missing key before invalid arguments
        if await Keys(request.session).find(args[2]) is None and not make_stream:
            raise RedisError(NO_KEY) from None
        raise
    is_new = await _access(request).run(lambda group: group.create(last_id, entries_read), create=make_stream)
    if not is_new:
        raise RedisError("Consumer Group name already exists", "BUSYGROUP")
    _warn_of_retention(Keys(request.session).cached(args[2]), args[3])
    return OK


def _first_position(args: list[bytes]) -> int | None:
    """Return the ID that CREATE gives its group. None is the end of the stream."""
    _check_length(args, 5, 6, 7, 8)
    return None if args[4] == b"$" else parse_id(args[4])


def _keys(args: list[bytes]) -> list[bytes]:
    return args[2:3]


def _created_key(args: list[bytes]) -> bytes | None:
    make_stream, _ = _options(args, allows_make_stream=True)
    _first_position(args)  # raises for an invalid one
    return args[2] if make_stream else None


def _warn_of_retention(stream: TopicView | None, group: bytes) -> None:
    """Log a warning if the topic removes entries by itself, which a Redis client does not expect."""
    if stream is None or not isinstance(stream.settings, TopicSettings):
        return
    settings = stream.settings
    limits = {"retention_ms": settings.retention_ms, "retention_bytes": settings.retention_bytes}
    # Retention applies unless the topic only compacts. Every `cleanup` but "delete" includes compaction.
    active_limits = {name: limit for name, limit in limits.items() if limit and settings.cleanup != "compact"}
    compacts = settings.cleanup != "delete"
    if active_limits or compacts:
        _logger.warning(
            "a Redis group reads a topic that removes entries, even unread and pending ones",
            topic=stream.name,
            group=text(group),
            cleanup=settings.cleanup,
            fix="plait topic set TOPIC retention_ms=none retention_bytes=none cleanup=delete",
            **active_limits,
        )


async def set_id(request: Request) -> Reply:
    args = request.args
    access = _access(request)
    _, entries_read = _options(args, allows_make_stream=False)
    # Redis reports a missing key or group before invalid arguments. So if this block raises, `parsing` first asks
    # the broker whether the group exists.
    async with access.parsing():
        _check_length(args, 5, 7)
        # Unlike CREATE, SETID accepts "-" and "+", the lowest and the highest possible ID.
        parse = parse_range_start if args[4] in (b"-", b"+") else parse_id
        last_id = None if args[4] == b"$" else parse(args[4])
    await access.run(lambda group: group.set_id(last_id, entries_read))
    _audit(request, "seek")
    return OK


async def destroy(request: Request) -> Reply:
    request.broker.stream_groups.check_may_destroy(request.args[3])
    existed = await _access(request).run(StreamGroupHandle.destroy)
    if existed:
        _audit(request, "delete group")
    return int(existed)


async def create_consumer(request: Request) -> Reply:
    return int(await _access(request).run(lambda group: group.create_consumer(request.args[4])))


async def delete_consumer(request: Request) -> Reply:
    pending = await _access(request).run(lambda group: group.delete_consumer(request.args[4]))
    if pending:
        _audit(request, "delete a consumer with pending entries")
    return pending


def _audit(request: Request, action: str) -> None:
    """Record what has been done."""
    key = request.broker.names.qualify(text(request.args[2]))
    request.broker.audit(action, key, group=text(request.args[3])).end()


def _access(request: Request) -> GroupAccess:
    key, name = request.args[2:4]
    no_group = f"No such consumer group '{text(name)}' for key name '{text(key)}'"
    return GroupAccess(request, key, name, NO_KEY, no_group, no_key_code="ERR")


def _options(args: list[bytes], allows_make_stream: bool) -> tuple[bool, int | None]:
    """Return whether MKSTREAM is given, and the value of ENTRIESREAD, or None if it is absent or -1 (unknown)."""
    make_stream = False
    entries_read = -1
    rest = iter(args[5:])
    for option in map(bytes.upper, rest):
        if option == b"MKSTREAM" and allows_make_stream:
            make_stream = True
        elif option == b"ENTRIESREAD":
            value = next(rest, None)
            if value is None:
                raise _syntax_error(args)
            entries_read = integer(value)
            if entries_read < -1:
                raise RedisError("value for ENTRIESREAD must be positive or -1")
        else:
            raise _syntax_error(args)
    return make_stream, None if entries_read < 0 else entries_read


def _check_length(args: list[bytes], *allowed: int) -> None:
    if len(args) not in allowed:
        raise _syntax_error(args)


def _syntax_error(args: list[bytes]) -> RedisError:
    return RedisError(f"unknown subcommand or wrong number of arguments for '{text(args[1])}'. Try XGROUP HELP.")


# The numbers are Redis arities, which count the command's words too. -5 means at least five.
HANDLERS: Handlers = {
    "XGROUP CREATE": stream_command(create, -5, keys_of=_keys, creates=_created_key),
    "XGROUP SETID": stream_command(set_id, -5, keys_of=_keys),
    "XGROUP DESTROY": stream_command(destroy, 4, keys_of=_keys),
    "XGROUP CREATECONSUMER": stream_command(create_consumer, 5, keys_of=_keys),
    "XGROUP DELCONSUMER": stream_command(delete_consumer, 5, keys_of=_keys),
}
