"""Commands that find and delete keys of any type.

A key is a string, or a stream, which is a topic with one partition. No command here deletes a queue or any
other topic, and FLUSHDB and FLUSHALL also keep the streams that Redis clients did not create. Deleting a stream
needs the configure right, and deleting a string the write right.

DEL, EXISTS and TYPE each have two paths. Normally `submit` batches their `Operation` with the connection's other
commands on strings, and a lambda turns its outcome into the reply. If a key names a topic or queue, or if there
are very many keys, `submit` instead runs the command on its own, by calling its `alone` function. The operation
"stat" looks strings up without reading their values.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Container, Iterator
from typing import NamedTuple

import trio

from gateways.redis.arguments import integer
from gateways.redis.errors import SYNTAX, RedisError
from gateways.redis.keys import Keys, is_created_by_redis, type_of
from gateways.redis.limits import DATABASES
from gateways.redis.replies import OK, Reply, Status
from gateways.redis.session import Context, Request
from gateways.redis.string_calls import run_now, submit
from gateways.redis.table import Command, Handlers, Sharing
from node.broker import KeyState, compile_glob
from node.broker.redis.strings import Operation
from plait.wire.mapping.redis_keys import key_of

KEYS_PER_STEP = 1_000
"""Keys handled without yielding to other tasks."""
SCAN_COUNT_MIN = 100
"""SCAN looks at this many keys even if COUNT is lower, because each call may be a request to another node."""
STRING_CURSORS = 1 << 16
"""A scan lists streams and then strings, and the size of its cursor shows which it has reached.

Among streams, the cursor is the next topic id times this number. Among strings, it is below this number.
"""


class _Key(NamedTuple):
    key: bytes
    """As the client spells it. DEL leaves it empty, because deleting needs only `name`."""
    name: str
    """The broker's name for the key, which also encodes its database."""
    stream: KeyState | None
    """None for a string."""


def delete(request: Request) -> Reply:
    names = Keys(request.session).names(request.args[1:])

    def deletable() -> list[_Key]:
        # `peek` finds only topics and queues, so a name without a state may be a string. Delete those and the
        # streams, and ignore queues and other topics.
        states = {name: request.broker.keys.peek(name) for name in names}
        keys = [
            _Key(b"", name, state) for name, state in states.items() if not state or type_of(state) == "stream"
        ]
        _require_delete(request, keys)
        return keys

    async def alone() -> Reply:
        return await _delete(request, deletable())

    if not request.may_block:  # a refusal must come before any command of the transaction runs
        deletable()
    return submit(request, Operation("delete", names), lambda outcome, _: outcome.matched, alone)


def exists(request: Request) -> Reply:
    names = Keys(request.session).names(request.args[1:])

    async def alone() -> Reply:
        states = [(name, request.broker.keys.peek(name)) for name in names]
        strings = await run_now(request, Operation("stat", [name for name, state in states if state is None]))
        return strings.matched + sum(type_of(state) == "stream" for _, state in states)

    return submit(request, Operation("stat", names), lambda outcome, _: outcome.matched, alone)


def type_(request: Request) -> Reply:
    keys = Keys(request.session)
    key = request.args[1]

    async def alone() -> Reply:
        return Status(type_of(keys.peek(key)))

    operation = Operation("stat", [keys.name(key)])
    return submit(request, operation, lambda outcome, _: Status("string" if outcome.matched else "none"), alone)


async def keys(request: Request) -> Reply:
    pattern = compile_glob(request.args[1])
    pages = _pages(request, [request.session.database])
    return [entry.key async for page in pages for entry in page if pattern.fullmatch(entry.key)]


class _StreamCounts:
    """The number of streams in each database, for one version of the catalogue."""

    def __init__(self, _: Context) -> None:
        self.version = -1
        self.counts: Counter[int] = Counter()


async def dbsize(request: Request) -> Reply:
    session = request.session
    broker = request.broker
    # The cached counts cover all keys, so they suit only an unrestricted user in the default namespace.
    if broker.names.name or not broker.keys.is_unrestricted:  # the default namespace's name is ""
        return sum([len(page) async for page in _pages(request, [session.database])])
    await broker.keys.refresh()
    cached = session.context.shared(_StreamCounts)
    version = session.node.keys.changes
    if cached.version != version:
        counts: Counter[int] = Counter()
        for number, (name, state) in enumerate(broker.keys.topics_from(0), 1):
            database, key = key_of(name)  # `key` is None for a name that no Redis key maps to
            if key is not None and type_of(state) == "stream":
                counts[database] += 1
            if number % KEYS_PER_STEP == 0:
                await trio.lowlevel.checkpoint()
        cached.version = version
        cached.counts = counts
    stream_count = cached.counts[session.database]
    string_count = await broker.keys.count(session.database)
    return stream_count + string_count


async def scan(request: Request) -> Reply:
    """Return one page of keys. Its cursor is valid on every node, and after keys have changed."""
    cursor, *options = request.args[1:]
    if not cursor.isdigit() or len(cursor) > 20 or int(cursor) >= 2**64:  # 64 bits have at most 20 digits
        raise RedisError("invalid cursor")
    start = int(cursor)
    names = [name.upper() for name in options[::2]]
    if len(options) % 2 or not {*names} <= {b"MATCH", b"COUNT", b"TYPE"}:
        raise RedisError(SYNTAX)
    given = dict(zip(names, options[1::2], strict=True))
    count = integer(given[b"COUNT"]) if b"COUNT" in given else SCAN_COUNT_MIN
    if count < 1:
        raise RedisError(SYNTAX)
    pattern = compile_glob(given.get(b"MATCH", b"*"))
    wanted_type = given.get(b"TYPE", b"any").lower()
    next_cursor, page = await _page(request, [request.session.database], start, max(count, SCAN_COUNT_MIN))
    if wanted_type != b"any":
        page = [entry for entry in page if wanted_type == (b"stream" if entry.stream else b"string")]
    return [b"%d" % next_cursor, [entry.key for entry in page if pattern.fullmatch(entry.key)]]


async def flushdb(request: Request) -> Reply:
    return await _flush(request, [request.session.database])


async def flushall(request: Request) -> Reply:
    return await _flush(request, range(DATABASES))


async def _flush(request: Request, databases: Container[int]) -> Reply:
    if [option.upper() for option in request.args[1:]] not in ([], [b"SYNC"], [b"ASYNC"]):
        raise RedisError(SYNTAX)

    def keys_to_flush(page: list[_Key]) -> list[_Key]:
        return [entry for entry in page if entry.stream is None or is_created_by_redis(entry.stream)]

    if not request.broker.keys.is_unrestricted:  # check every key first, so that a refusal deletes nothing
        async for page in _pages(request, databases):
            _require_delete(request, keys_to_flush(page))
    with request.broker.audit("flush", databases):
        async for page in _pages(request, databases):
            await _delete(request, keys_to_flush(page))
    return OK


async def _pages(request: Request, databases: Container[int]) -> AsyncIterator[list[_Key]]:
    cursor = 0
    while True:
        cursor, page = await _page(request, databases, cursor, KEYS_PER_STEP)
        yield page
        if cursor == 0:  # the scan is complete
            return


async def _page(request: Request, databases: Container[int], cursor: int, count: int) -> tuple[int, list[_Key]]:
    """Look at about `count` keys, and return the next cursor and those that the user may see."""
    keys = request.broker.keys
    await keys.refresh()
    states: list[tuple[str, KeyState | None]] = []

    def in_databases() -> Iterator[_Key]:
        """Yield the keys collected in `states` that belong to the wanted databases."""
        for name, state in states:
            database, key = key_of(name)  # `key` is None for a name that no Redis key maps to
            if key is not None and database in databases:
                yield _Key(key, name, state)

    is_string_cursor = 0 < cursor < STRING_CURSORS
    if not is_string_cursor:  # the scan is at its start (0), or among the streams
        for number, (name, state) in enumerate(keys.topics_from(cursor // STRING_CURSORS)):
            if number >= min(count, KEYS_PER_STEP):  # the page is full, and the next one starts at this topic
                return state.topic.topic_id * STRING_CURSORS, list(in_databases())
            if type_of(state) == "stream":
                states.append((name, state))
        cursor = 0  # the streams are done, so begin with the strings
    cursor, names = await keys.scan(cursor, count)
    states += [(name, None) for name in names]
    return cursor, list(in_databases())


def _require_delete(request: Request, entries: list[_Key]) -> None:
    for entry in entries:
        request.broker.keys.require("configure" if entry.stream else "write", entry.name)


async def _delete(request: Request, entries: list[_Key]) -> int:
    """Delete keys, and return how many still existed."""
    deleted = 0
    keys = request.broker.keys
    for start in range(0, len(entries), KEYS_PER_STEP):
        step = entries[start : start + KEYS_PER_STEP]
        assert all(type_of(entry.stream) == "stream" for entry in step if entry.stream), "only streams are keys"
        streams = [keys.delete_topic(entry.name, entry.stream.topic.topic_id) for entry in step if entry.stream]
        strings = await run_now(request, Operation("delete", [entry.name for entry in step if not entry.stream]))
        deleted += strings.matched + sum([await deletion.wait() for deletion in streams])
    return deleted


# The numbers are Redis arities, which count the command's name. -2 means at least two.
HANDLERS: Handlers = {
    "DEL": Command(delete, -2, Sharing.STRINGS),
    "UNLINK": Command(delete, -2, Sharing.STRINGS),
    "EXISTS": Command(exists, -2, Sharing.STRINGS),
    "TYPE": Command(type_, 2, Sharing.STRINGS),
    "KEYS": Command(keys, 2),
    "SCAN": Command(scan, -2),
    "DBSIZE": Command(dbsize, 1),
    "FLUSHDB": Command(flushdb, -1),
    "FLUSHALL": Command(flushall, -1),
}
