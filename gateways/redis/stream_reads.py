"""XRANGE, XREVRANGE, XLEN and XREAD."""

from __future__ import annotations

import math
from functools import partial

from msgspec import Struct

from gateways.redis.arguments import integer
from gateways.redis.blocking import Block, Idle
from gateways.redis.entry import encode_entries
from gateways.redis.errors import SYNTAX, RedisError
from gateways.redis.keys import Keys, Seen
from gateways.redis.replies import NULL_ARRAY, Encoded, Pairs, Reply
from gateways.redis.session import Request, Session
from gateways.redis.stream_commands import stream_command
from gateways.redis.stream_ids import parse_id, parse_range_end, parse_range_start
from gateways.redis.table import Handlers, Sharing
from node.broker import TopicView
from node.broker.redis.streams import ID_MAX, WAIT_MS_MAX, StreamInfo, StreamPage
from replication.runtime.promise import Promise, start

REPLY_BYTES_MAX = 128 << 20
"""Maximum size of a reply. A larger range is an error, and XREAD returns the entries up to this size."""
STREAMS_AT_ONCE = 16
"""How many streams' first pages one command reads together. It bounds their memory."""
CONSECUTIVE_NS = 20_000_000
"""The longest pause between two blocking reads for which the second continues where the first ended."""
ALL = (1 << 63) - 1
_GROUP_OPTIONS = {b"GROUP": 2, b"NOACK": 0, b"CLAIM": 1}


class _Reader:
    """Reads the ranges of one command page by page, and encodes each page at once to bound memory and pauses."""

    def __init__(self, request: Request) -> None:
        self.keys = Keys(request.session)
        self.left_bytes = REPLY_BYTES_MAX
        self.reached_id = 0
        """The last ID that `complete` encoded."""
        self._request = request

    async def describe(self, key: bytes) -> StreamInfo | None:
        streams = self._request.broker.streams
        return await self.keys.run(key, lambda stream: streams.describe(stream.name, with_entries=False).wait())

    async def page(
        self, key: bytes, first_id: int, last_id: int, count: int, reverse: bool = False, wait_ms: int = 0
    ) -> StreamPage | None:
        """Return None if the key is missing."""

        async def read(stream: TopicView) -> StreamPage:
            streams = self._request.broker.streams
            while True:  # a transaction's reply may have had no room for the page
                page = await streams.read(stream.name, first_id, last_id, count, reverse, wait_ms).wait()
                if page.entries or not page.more:
                    return page

        return await self.keys.run(key, read)

    async def first_page(self, cursor: _Cursor, wait_ms: int = 0) -> StreamPage | None:
        return cursor.page or await self.page(cursor.key, cursor.first_id, ID_MAX, cursor.count, wait_ms=wait_ms)

    async def complete(
        self, key: bytes, page: StreamPage | None, first_id: int, last_id: int, count: int, reverse: bool = False
    ) -> Encoded:
        """Encode a range, given its first page. It is incomplete if `left_bytes` ends up negative."""
        parts, found = [], 0
        while page is not None:
            parts.append(encode_entries(page.entries))
            self.left_bytes -= len(parts[-1])
            found += len(page.entries)
            if page.entries:
                self.reached_id = page.entries[-1].id
            if not page.more or self.left_bytes < 0:
                break
            first_id, last_id = (first_id, self.reached_id - 1) if reverse else (self.reached_id + 1, last_id)
            page = await self.page(key, first_id, last_id, count - found, reverse)
        return Encoded(b"".join((b"*%d\r\n" % found, *parts)))


async def xrange(request: Request, reverse: bool) -> Reply:
    _, key, begin, end, *options = request.args
    first_id, last_id = parse_range_start(end if reverse else begin), parse_range_end(begin if reverse else end)
    count, reader = ALL, _Reader(request)
    for at in range(0, len(options), 2):
        if options[at].upper() != b"COUNT" or at + 1 == len(options):
            raise RedisError(SYNTAX)
        count = max(0, integer(options[at + 1]))
    page = await reader.page(key, first_id, last_id, count, reverse)
    if page is not None and not count:
        return NULL_ARRAY
    reply = await reader.complete(key, page, first_id, last_id, count, reverse)
    if reader.left_bytes < 0:
        raise RedisError(
            f"the range is larger than {REPLY_BYTES_MAX >> 20} MiB; read it in parts with COUNT",
            limit="redis_reply_bytes",
        )
    return reply


async def xlen(request: Request) -> Reply:
    info = await _Reader(request).describe(request.args[1])
    return 0 if info is None else info.length


class _Cursor(Struct):
    key: bytes
    first_id: int
    count: int
    page: StreamPage | None = None
    idle: Idle | None = None
    """Set while the stream is known to have no entry from `first_id` on."""

    def note(self, seen: Seen | None) -> None:
        self.idle = Idle.since(seen) if seen is not None and seen.glance.last_id < self.first_id else None


class _LastRead:
    """Where a connection's last blocking read ended.

    Redis answers a read and starts the next at one point in time, so a loop over `$` misses next to nothing. Here
    both take requests to the leader, during which entries can be stored.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._next_ids: dict[bytes, int] = {}
        self._command = 0
        self._until_ns: float = 0

    def save(self, cursors: list[_Cursor]) -> None:
        self._next_ids = {cursor.key: cursor.first_id for cursor in cursors}
        session = self._session
        self._command = session.commands_started
        has_next = any(session.upcoming())  # any delay before a command that has arrived is the broker's
        self._until_ns = math.inf if has_next else session.env.clock.monotonic_ns() + CONSECUTIVE_NS

    def next_ids(self) -> dict[bytes, int]:
        """Return the first unread ID by key, if the running command follows directly."""
        session = self._session
        is_soon = session.env.clock.monotonic_ns() <= self._until_ns
        return self._next_ids if is_soon and session.commands_started == self._command + 1 else {}


async def xread(request: Request) -> Reply:
    count, block_ms, keys, ids = _parse_read(request.args, request.session.env.clock.wall_ms())
    reader, last_read = _Reader(request), request.session.state(_LastRead)
    next_ids = last_read.next_ids()
    may_block = block_ms is not None and request.may_block
    glances = await reader.keys.glance(keys) if may_block or len(keys) > 1 else [None]
    cursors = []
    for key, after, seen in zip(keys, ids, glances, strict=True):
        if after == b"$" and seen is not None:
            cursor = _Cursor(key, seen.glance.last_id + 1, count)
        else:
            cursor = await _open_cursor(reader, key, after, count)
        if may_block and after == b"$":
            cursor.first_id = min(cursor.first_id, next_ids.get(key, ID_MAX + 1))
        elif not may_block and after in (b"$", b"+") and cursor.page is None:  # only a later entry would count
            cursor.page = StreamPage([], more=False)
        cursor.note(seen)
        cursors.append(cursor)
    reply = await _read_all(request, reader, cursors)
    if may_block:
        request.waits = not reply
        reply = reply or await _block(request, reader, cursors, Block(request, block_ms or 0, for_groups=False))
        last_read.save([cursor for cursor, after in zip(cursors, ids, strict=True) if after == b"$"])
    return reply or NULL_ARRAY


async def _block(request: Request, reader: _Reader, cursors: list[_Cursor], block: Block) -> Pairs:
    def start_poll(cursor: _Cursor) -> Promise[None]:
        return start(request.session.node.tasks, "xread", _poll(reader, cursor), cancellable=True)

    while block.left_ms:
        indexes = await block.wait([cursor.idle or partial(start_poll, cursor) for cursor in cursors])
        woken = [cursors[index] for index in indexes]
        if not woken and not block.left_ms:
            break
        for cursor in woken:
            await _look(reader, cursor)
        if found := [cursor for cursor in woken if cursor.page]:
            return await _read_all(request, reader, found)
        for cursor, seen in zip(cursors, await reader.keys.glance([each.key for each in cursors]), strict=True):
            cursor.note(seen)
    return Pairs()


async def _open_cursor(reader: _Reader, key: bytes, after: bytes, count: int) -> _Cursor:
    if after == b">":
        raise RedisError(
            "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
        )
    if after == b"$":
        info = await reader.describe(key)
        return _Cursor(key, 1 if info is None else info.stable_id + 1, count)
    if after != b"+":
        return _Cursor(key, parse_id(after) + 1, count)
    last = await reader.page(key, 0, ID_MAX, 1, reverse=True)
    return _Cursor(key, last.entries[0].id, 1, last) if last and last.entries else _Cursor(key, 1, count)


async def _read_all(request: Request, reader: _Reader, cursors: list[_Cursor]) -> Pairs:
    reply = Pairs()
    unread = [cursor for cursor in cursors if cursor.page or cursor.idle is None]
    for first in range(0, len(unread), STREAMS_AT_ONCE):
        together = unread[first : first + STREAMS_AT_ONCE]
        if len(together) == 1:
            pages = [await reader.first_page(together[0])]
        else:
            reads = [start(request.session.node.tasks, "xread", reader.first_page(cursor)) for cursor in together]
            pages = [await read.wait() for read in reads]
        for cursor, page in zip(together, pages, strict=True):
            if page is not None and page.entries:
                entries = await reader.complete(cursor.key, page, cursor.first_id, ID_MAX, cursor.count)
                reply.append((cursor.key, entries))
                cursor.first_id = reader.reached_id + 1
                if reader.left_bytes < 0:
                    return reply
    return reply


async def _look(reader: _Reader, cursor: _Cursor, wait_ms: int = 0) -> bool:
    """Keep the cursor's first page if it has entries. Return whether the key is a stream."""
    try:
        page = await reader.first_page(cursor, wait_ms)
    except RedisError:  # the key has another type for now, which does not end the wait in Redis either
        return False
    if page is not None and page.entries:
        cursor.page = page
    return page is not None


async def _poll(reader: _Reader, cursor: _Cursor) -> None:
    while cursor.page is None:
        if not await _look(reader, cursor, WAIT_MS_MAX):
            await reader.keys.created(cursor.key)


def _parse_read(args: list[bytes], now_ms: int) -> tuple[int, int | None, list[bytes], list[bytes]]:
    """Return the count, the time to block, the keys and their IDs."""
    count = ALL
    block_ms = None
    for at in range(1, len(args), 2):
        word, left = args[at].upper(), len(args) - at - 1
        if word == b"STREAMS" and left:
            if left % 2:
                raise RedisError(
                    "Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified."
                )
            return count, block_ms, args[at + 1 : -left // 2], args[-left // 2 :]
        if word == b"COUNT" and left:
            count = max(0, integer(args[at + 1])) or ALL
        elif word == b"BLOCK" and left:
            block_ms = integer(args[at + 1], "timeout is not an integer or out of range")
            if not 0 <= block_ms <= ALL - now_ms:
                raise RedisError("timeout is negative" if block_ms < 0 else "timeout is out of range")
        elif word in _GROUP_OPTIONS and left >= _GROUP_OPTIONS[word]:
            raise RedisError(
                f"The {word.decode()} option is only supported by XREADGROUP. You called XREAD instead."
            )
        else:
            break
    raise RedisError(SYNTAX)


def _keys(args: list[bytes]) -> list[bytes]:
    _, _, keys, _ = _parse_read(args, now_ms=0)
    return keys


HANDLERS: Handlers = {
    "XRANGE": stream_command(partial(xrange, reverse=False), -4, Sharing.IN_TRANSACTION),
    "XREVRANGE": stream_command(partial(xrange, reverse=True), -4, Sharing.IN_TRANSACTION),
    "XLEN": stream_command(xlen, 2),
    "XREAD": stream_command(xread, -4, Sharing.IN_TRANSACTION, _keys, blocking=True),
}
