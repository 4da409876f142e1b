"""Commands that find and delete keys of any type."""

from __future__ import annotations

from collections.abc import Iterable
from zlib import crc32

import trio

from gateways.redis.arguments import integer
from gateways.redis.errors import SYNTAX, RedisError, text
from gateways.redis.key_names import key_of
from gateways.redis.keys import Keys, is_created_by_redis, type_of
from gateways.redis.limits import DATABASES
from gateways.redis.replies import OK, Reply, Status
from gateways.redis.session import Request
from gateways.redis.table import Command, Handlers
from node.broker import BrokerSession, ChangeKeys, KeyState, compile_glob

KEYS_PER_STEP = 500
"""Keys handled without yielding to other tasks, and strings deleted by one catalogue command."""
SCAN_PAGES_MAX = 16
"""SCAN raises COUNT to finish in about this many calls, because each call reads all names."""
SCAN_COUNT_DEFAULT = 10


async def delete(request: Request) -> Reply:
    return await _delete(request.broker, dict(await _existing(request)))


async def exists(request: Request) -> Reply:
    return len(await _existing(request))


async def type_(request: Request) -> Reply:
    found = await _existing(request)
    return Status(type_of(found[0][1] if found else None))


async def keys(request: Request) -> Reply:
    pattern = compile_glob(request.args[1])
    return [key for key, _, _ in await _all_keys(request) if pattern.fullmatch(key)]


async def dbsize(request: Request) -> Reply:
    return len(await _all_keys(request))


async def scan(request: Request) -> Reply:
    """Iterate in the order of the keys' checksums, so that a cursor is valid on every node and after changes."""
    cursor, *options = request.args[1:]
    if not (cursor.isdigit() and len(cursor) <= 20 and (start := int(cursor)) < 2**64):
        raise RedisError("ERR invalid cursor")
    names = [name.upper() for name in options[::2]]
    if len(options) % 2 or not {*names} <= {b"MATCH", b"COUNT", b"TYPE"}:
        raise RedisError(SYNTAX)
    given = dict(zip(names, options[1::2], strict=True))
    count = integer(given[b"COUNT"]) if b"COUNT" in given else SCAN_COUNT_DEFAULT
    if count < 1:
        raise RedisError(SYNTAX)
    pattern, wanted_type = compile_glob(given.get(b"MATCH", b"*")), given.get(b"TYPE")
    checksums, matches = [], []
    for key, _, state in await _all_keys(request):
        checksums.append(checksum := crc32(key))
        if pattern.fullmatch(key) and (wanted_type is None or text(wanted_type).lower() == type_of(state)):
            matches.append((checksum, key))
    count = max(count, len(checksums) // SCAN_PAGES_MAX)
    ahead = sorted({checksum for checksum in checksums if checksum >= start})
    end = ahead[count] if count < len(ahead) else 0
    return [b"%d" % end, [key for checksum, key in matches if start <= checksum < (end or 2**32)]]


async def flushdb(request: Request) -> Reply:
    return await _flush(request, [request.session.database])


async def flushall(request: Request) -> Reply:
    return await _flush(request, range(DATABASES))


async def _flush(request: Request, databases: Iterable[int]) -> Reply:
    if [option.upper() for option in request.args[1:]] not in ([], [b"SYNC"], [b"ASYNC"]):
        raise RedisError(SYNTAX)
    found = {name: state for _, name, state in await _all_keys(request, *databases) if is_created_by_redis(state)}
    await _delete(request.broker, found)
    return OK


async def _existing(request: Request) -> list[tuple[str, KeyState]]:
    """Return the name and current state of each argument that is a key."""
    resolver, found = Keys(request.session), []
    await resolver.refresh()
    for number, key in enumerate(request.args[1:], 1):
        if (state := resolver.peek(key)) and type_of(state) != "none":
            found.append((resolver.name(key), state))
        if number % KEYS_PER_STEP == 0:
            await trio.lowlevel.checkpoint()
    return found


async def _all_keys(request: Request, *databases: int) -> list[tuple[bytes, str, KeyState]]:
    """Return each key that the user may see, with its name. The default is the selected database."""
    await request.broker.keys.refresh().wait()
    wanted, found = databases or (request.session.database,), []
    for number, (name, state) in enumerate(request.broker.keys.local_keys(), 1):
        database, key = key_of(name)
        if key is not None and database in wanted and type_of(state) != "none":
            found.append((key, name, state))
        if number % KEYS_PER_STEP == 0:
            await trio.lowlevel.checkpoint()
    return found


async def _delete(broker: BrokerSession, found: dict[str, KeyState]) -> int:
    """Delete keys by name and return how many still existed. Deletes none unless the user may delete all."""
    for name, state in found.items():
        broker.keys.require("configure" if state.topic else "write", name)
    deleted, items = 0, list(found.items())
    for start in range(0, len(items), KEYS_PER_STEP):
        step = items[start : start + KEYS_PER_STEP]
        topics = [broker.keys.delete_topic(name, state.topic.topic_id) for name, state in step if state.topic]
        if strings := [name for name, state in step if not state.topic]:
            deleted += (await broker.keys.change(ChangeKeys("delete", strings)).wait()).matched
        deleted += sum([await each.wait() for each in topics])
    return deleted


HANDLERS: Handlers = {
    "DEL": Command(delete, -2),
    "UNLINK": Command(delete, -2),
    "EXISTS": Command(exists, -2),
    "TYPE": Command(type_, 2),
    "KEYS": Command(keys, 2),
    "SCAN": Command(scan, -2),
    "DBSIZE": Command(dbsize, 1),
    "FLUSHDB": Command(flushdb, -1),
    "FLUSHALL": Command(flushall, -1),
}
