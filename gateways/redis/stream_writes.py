"""XADD, XDEL, XTRIM and XSETID."""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress
from hashlib import blake2b
from itertools import islice

import trio
from msgspec import msgpack

from gateways.redis.arguments import integer
from gateways.redis.entry import to_record
from gateways.redis.errors import SYNTAX, RedisError, wrong_arity
from gateways.redis.keys import Keys, type_of
from gateways.redis.overlap import complete
from gateways.redis.replies import OK, Reply
from gateways.redis.session import Request, Session
from gateways.redis.stream_ids import INVALID_ID, entry_targets, format_id, parse_id
from gateways.redis.stream_options import parse_options
from gateways.redis.table import Command, Handlers, OverlapKind
from node.broker import TopicView
from node.broker.redis.streams import EXHAUSTED, Append
from plait.wire.errors import NotFound, PlaitError
from replication.runtime.promise import Promise

_DIGEST_BYTES = 16
_LOOK_AHEAD_COMMANDS = 256
_KEEP_OTHER_KEYS = frozenset({b"XADD", b"XTRIM", b"XACK", b"XDEL", b"EXPIRE", b"PEXPIRE", b"PUBLISH"})
"""Commands whose replies depend on no key but their own."""
_SET_ID_ERRORS = {
    "deleted": "The ID specified in XSETID is smaller than current max_deleted_entry_id",
    "top": "The ID specified in XSETID is smaller than the target stream top item",
    "length": "The entries_added specified in XSETID is smaller than the target stream length",
}


class Adder:
    """One connection's XADD commands, which overlap in a pipeline and keep their order."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._keys = Keys(session)
        self._last_retry: Promise[Reply] | None = None
        self._known: tuple[tuple[bytes, int, object], str] | None = None

    def add(self, key: bytes, append: Append, create: bool) -> Reply:
        """Return a Promise if later commands may start at once, and otherwise a coroutine."""
        name, trim = self._stream_name(key), append.trim
        is_retrying = self._last_retry is not None and not self._last_retry.done
        if name is None or is_retrying or (trim is not None and not trim.is_atomic):
            return self._resolve_and_add(key, append, create, None)
        reply: Promise[Reply] = Promise()

        def on_added(added: Promise[int]) -> None:
            if added.error is None:
                outcome = _reply(added.result())
                reply.reject(outcome) if type(outcome) is RedisError else reply.resolve(outcome)
            elif isinstance(added.error, NotFound):  # deleted through another node
                previous, self._last_retry = self._last_retry, reply
                retry = self._resolve_and_add(key, append, create, previous)
                self._session.node.tasks.spawn("redis retry", complete, reply, retry)
            else:
                reply.reject(added.error)

        self._session.broker.streams.append(name, append).then(on_added)
        return reply

    def _stream_name(self, key: bytes) -> str | None:
        """Look up a key on this node. The last result holds until the catalogue changes, unless it has a TTL."""
        session = self._session
        version = key, session.database, session.node.keys.changed
        if self._known is not None and self._known[0] == version:
            return self._known[1]
        name, state = self._keys.name(key), self._keys.peek(key)
        if state is None or state.is_expired or type_of(state) != "stream":
            return None
        if state.deadline_ms is None:
            self._known = version, name
        return name

    async def _resolve_and_add(
        self, key: bytes, append: Append, create: bool, previous: Promise[Reply] | None
    ) -> Reply:
        if previous is not None:
            with suppress(Exception):  # that command's reply has its error
                await previous.wait()
        streams = self._session.broker.streams
        if create and self._keys.cached(key) is None:
            await self._create_upcoming(key)
        outcome = await self._keys.run(key, lambda stream: streams.append(stream.name, append).wait(), create)
        reply = None if outcome is None else _reply(outcome)
        if isinstance(reply, RedisError):
            raise reply
        return reply

    async def _create_upcoming(self, key: bytes) -> None:
        """Create the streams of the XADDs that follow as well, so that their leaders are elected together."""
        creates = {key: True}  # by the first command on each key
        for args in islice(self._session.upcoming(), _LOOK_AHEAD_COMMANDS):
            if args[0].upper() not in _KEEP_OTHER_KEYS or len(args) < 3:
                break
            creates.setdefault(args[1], _would_create(args))

        async def create(each: bytes) -> None:
            with suppress(RedisError, PlaitError):  # its XADD tries again
                await self._keys.create(each)

        async with trio.open_nursery() as nursery:
            for each in filter(creates.get, creates):
                nursery.start_soon(create, each)


def _would_create(args: list[bytes]) -> bool:
    try:
        return args[0].upper() == b"XADD" and len(args) >= 5 and _parse_add(args)[1]
    except (RedisError, PlaitError):
        return False


def _reply(outcome: int) -> bytes | RedisError:
    if outcome > 0:
        return format_id(outcome)
    if outcome == EXHAUSTED:
        return RedisError("The stream has exhausted the last possible ID, unable to add more items")
    return RedisError("The ID specified in XADD is equal or smaller than the target stream top item")


def xadd(request: Request) -> Reply:
    return request.session.state(Adder).add(request.args[1], *_parse_add(request.args))


def _parse_add(args: list[bytes]) -> tuple[Append, bool]:
    """Return the entry, and whether a missing stream is created."""
    if args[2] == b"*" and len(args) % 2:
        return Append(*to_record(args[3:])), True
    options = parse_options(args, is_add=True)
    requested, fields = args[options.end] if options.end < len(args) else b"*", args[options.end + 1 :]
    any_sequence = requested.endswith(b"-*")
    if any_sequence and requested.count(b"-") > 1:
        raise RedisError(INVALID_ID)
    entry_id = None if requested == b"*" else parse_id(requested.removesuffix(b"-*"))
    if options.producer and entry_id is not None:
        raise RedisError(f"{SYNTAX}, IDMP/IDMPAUTO can be used only with auto-generated IDs")
    if not fields or len(fields) % 2:
        raise wrong_arity("xadd")
    if entry_id == 0 and not any_sequence:
        raise RedisError("The ID specified in XADD must be greater than 0-0")
    producer = token = b""
    if options.producer:
        content = options.token or msgpack.encode(sorted(zip(fields[::2], fields[1::2], strict=True)))
        producer, token = _digest(options.producer), _digest(content)
    return Append(*to_record(fields), entry_id, any_sequence, options.trim, producer, token), options.create


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=_DIGEST_BYTES).digest()


async def xdel(request: Request) -> Reply:
    def delete(stream: TopicView) -> Awaitable[int]:
        return request.broker.streams.delete(stream.name, [parse_id(each) for each in request.args[2:]]).wait()

    return await Keys(request.session).run(request.args[1], delete) or 0


async def xtrim(request: Request) -> Reply:
    trim, streams = parse_options(request.args, is_add=False).trim, request.broker.streams
    assert trim is not None, "the parser requires a threshold"
    return await Keys(request.session).run(request.args[1], lambda each: streams.trim(each.name, trim).wait()) or 0


async def xsetid(request: Request) -> Reply:
    args, streams = request.args, request.broker.streams
    last_id, added, max_deleted_id = parse_id(args[2]), None, 0
    for at in range(3, len(args), 2):
        word = args[at].upper() if at + 1 < len(args) else b""
        if word == b"ENTRIESADDED":
            if (added := integer(args[at + 1])) < 0:
                raise RedisError("entries_added must be positive")
        elif word == b"MAXDELETEDID":
            if (max_deleted_id := parse_id(args[at + 1])) > last_id:
                raise RedisError("The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
        else:
            raise RedisError(SYNTAX)
    refusal = await Keys(request.session).run(
        args[1], lambda stream: streams.set_id(stream.name, last_id, added, max_deleted_id).wait()
    )
    if refusal != "":
        raise RedisError("no such key" if refusal is None else _SET_ID_ERRORS[refusal])
    return OK


HANDLERS: Handlers = {
    "XADD": Command(xadd, -5, OverlapKind.APPEND),
    "XDEL": Command(
        xdel, -3, OverlapKind.DELETE, lambda request: entry_targets(request.args[1], request.args[2:])
    ),
    "XTRIM": Command(xtrim, -4),
    "XSETID": Command(xsetid, -3),
}
