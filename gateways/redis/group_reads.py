"""XREADGROUP."""

from __future__ import annotations

import sys
from functools import partial
from weakref import WeakValueDictionary

import trio
from msgspec import Struct

from gateways.redis.arguments import integer
from gateways.redis.blocking import Block, Idle
from gateways.redis.entry import entry_reply
from gateways.redis.errors import SYNTAX, RedisError, text
from gateways.redis.group_access import GroupAccess
from gateways.redis.keys import Keys, Seen
from gateways.redis.replies import NULL_ARRAY, Pairs, Reply
from gateways.redis.session import Context, Request
from gateways.redis.stream_commands import stream_command
from gateways.redis.stream_ids import format_id, parse_id
from gateways.redis.table import Handlers
from node.broker.redis.stream_groups import Delivery, GroupRead, StreamGroupHandle
from node.broker.redis.streams import ID_MAX
from plait.wire.errors import PlaitError
from replication.runtime.promise import all_of, start
from replication.runtime.task_pool import acquire

CREATIONS_AT_ONCE = 64


class _Source(Struct):
    """One stream of a read."""

    access: GroupAccess
    after_id: int | None
    """Where to read the consumer's pending entries from, or None for new entries."""
    idle: Idle | None = None

    def note(self, seen: Seen | None) -> None:
        self.idle = None
        if seen is not None and self.after_id is None:
            glance = seen.glance
            if glance.has_consumer and glance.read_id is not None and glance.read_id >= glance.last_id:
                self.idle = Idle.since(seen)

    async def read(self, read: GroupRead, group: StreamGroupHandle) -> list[Reply] | None:
        """Run the request `read` on this stream. Return None if it asks for new entries and there are none."""
        if self.after_id is not None:
            return list(map(delivery_reply, await group.read_history(read.consumer, self.after_id, read.limit)))
        deliveries, wakeup = await group.read(read)
        if not deliveries:
            self.idle = Idle(self.access.stream, wakeup)
            return None
        if read.min_idle_ms is None:
            return list(map(delivery_reply, deliveries))
        return [
            [*delivery_reply(delivery), delivery.idle_ms, delivery.earlier_deliveries] for delivery in deliveries
        ]


class _BlockedReads:
    """Equal blocked reads on a node take turns, so that an entry wakes only the one that blocked first."""

    def __init__(self, _: Context) -> None:
        self.locks: WeakValueDictionary[tuple[object, ...], trio.StrictFIFOLock] = WeakValueDictionary()


async def read_group(request: Request) -> Reply:
    name, read, block_ms, streams = _parse(request.args)
    stream_count = len(streams) // 2
    keys = streams[:stream_count]
    sources = []
    # One stream is read at once, which is faster if it has entries.
    glances = await _glance(request, keys, name, read) if stream_count > 1 else [None]
    for key, position, seen in zip(keys, streams[stream_count:], glances, strict=True):
        access = GroupAccess(request, key, name, option=" in XREADGROUP with GROUP option")
        has_group = seen is not None and seen.glance.read_id is not None
        if stream_count > 1 and not has_group:  # a missing group must fail the command before any stream delivers
            await access.require()
        source = _Source(access, after_id=None)
        if position != b">":
            async with access.parsing():  # reports a missing group in preference to an invalid ID
                source.after_id = _parse_position(position)
        source.note(seen)
        sources.append(source)
    block = Block(request, block_ms or 0, for_groups=True)

    async def glance_again() -> None:
        for source, seen in zip(sources, await _glance(request, keys, name, read), strict=True):
            source.note(seen)

    lacking = [
        source for source, seen in zip(sources, glances, strict=True) if seen and not seen.glance.has_consumer
    ]
    if len(lacking) > 1:
        await _create_consumer(request, lacking, read.consumer)
        await glance_again()
    by_stream = await _read_all(sources, read)
    if by_stream or block_ms is None or not request.may_block:
        return by_stream or NULL_ARRAY

    # Nothing was found, so block. Of the equal reads on this node, only the one with the lock waits for entries.
    request.waits = True  # tells the session that this read can no longer miss an entry that is added later
    locks = request.session.context.shared(_BlockedReads).locks
    identity = (request.broker.names.name, request.session.database, name, read.min_idle_ms, *streams)
    lock = locks.setdefault(identity, trio.StrictFIFOLock())
    is_behind_another = lock.locked()
    with trio.move_on_after(block.left_ms / 1_000) as waiting:
        await acquire(lock)
    if waiting.cancelled_caught:
        return NULL_ARRAY
    try:
        while True:
            if not is_behind_another:  # otherwise entries may have arrived while another read had the lock
                woken = await _wait(block, sources)
                if by_stream := await _read_all(woken, read):
                    return by_stream
                if not block.left_ms:
                    return NULL_ARRAY
            is_behind_another = False
            await glance_again()
            if by_stream := await _read_all(sources, read):
                return by_stream
    finally:
        lock.release()


async def _create_consumer(request: Request, sources: list[_Source], consumer: bytes) -> None:
    """Let the streams share their rounds, which their reads would not. A read then reports any error."""
    tasks = request.session.node.tasks
    for first in range(0, len(sources), CREATIONS_AT_ONCE):
        together = sources[first : first + CREATIONS_AT_ONCE]
        creations = [source.access.run(lambda group: group.create_consumer(consumer)) for source in together]
        await all_of([start(tasks, "create consumer", creation) for creation in creations]).wait()


async def _glance(request: Request, keys: list[bytes], group: bytes, read: GroupRead) -> list[Seen | None]:
    if read.min_idle_ms is not None:  # a stream without new entries may have some to claim
        return [None] * len(keys)
    return await Keys(request.session).glance(keys, group, read.consumer)


def delivery_reply(delivery: Delivery) -> Reply:
    """Build the reply for one entry. A pending entry that has been deleted has only its ID."""
    return [format_id(delivery.id), NULL_ARRAY] if delivery.entry is None else entry_reply(delivery.entry)


async def _read_all(sources: list[_Source], read: GroupRead) -> Pairs:
    by_stream = Pairs()
    for source in sources:
        # CLAIM does not apply to a read of pending entries. Redis then ignores it for the later streams too.
        if source.after_id is not None:
            read = read._replace(min_idle_ms=None)
        if source.idle is not None:
            continue
        try:
            entries = await source.access.run(partial(source.read, read))
        except (RedisError, PlaitError):
            if by_stream:  # these entries are delivered, so the client must get them
                break
            raise
        if entries is not None:
            by_stream.append((source.access.key, entries))
    return by_stream


async def _wait(block: Block, sources: list[_Source]) -> list[_Source]:
    idle = [source.idle for source in sources if source.idle is not None]
    assert len(idle) == len(sources), "the read has found nothing"
    woken = [sources[index] for index in await block.wait(idle)]
    for source in woken:
        source.idle = None
    return woken


def _parse(args: list[bytes]) -> tuple[bytes, GroupRead, int | None, list[bytes]]:
    """Return the group's name, the read's options, BLOCK's milliseconds, and the keys followed by their IDs."""
    names: list[bytes] = []  # the group's and the consumer's, from the GROUP option
    limit = 0
    no_ack = False
    at = 1
    block_ms = None
    min_idle_ms = None
    while True:
        option = args[at].upper() if at < len(args) else b""
        args_left = len(args) - at - 1
        if option == b"STREAMS" and args_left:
            break
        if option == b"NOACK":
            no_ack = True
            at += 1
        elif option == b"GROUP" and args_left >= 2:
            names = args[at + 1 : at + 3]
            at += 3
        elif option == b"COUNT" and args_left:
            limit = integer(args[at + 1])
            at += 2
        elif option == b"BLOCK" and args_left:
            block_ms = integer(args[at + 1], "timeout is not an integer or out of range")
            at += 2
            if block_ms < 0:
                raise RedisError("timeout is negative")
        elif option == b"CLAIM" and args_left:
            min_idle_ms = integer(args[at + 1], "min-idle-time is not an integer or out of range")
            at += 2
            if min_idle_ms < 0:
                raise RedisError("min-idle-time must be a positive integer")
        else:
            raise RedisError(SYNTAX)
    if args_left % 2:  # STREAMS must be followed by as many IDs as keys
        raise RedisError(
            "Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified."
        )
    if not names:
        raise RedisError("Missing GROUP option for XREADGROUP")
    group, consumer = names
    read = GroupRead(consumer, limit if limit > 0 else sys.maxsize, no_ack, min_idle_ms)
    return group, read, block_ms, args[at + 1 :]


def _parse_position(position: bytes) -> int | None:
    """Return the ID after which to read pending entries, or None to read new entries."""
    if position in (b"$", b"+"):
        raise RedisError(
            f"The {text(position)} ID is meaningless in the context of XREADGROUP: you want to read the "
            "history of this consumer by specifying a proper ID, or use the > ID to get new messages. "
            f"The {text(position)} ID would just return an empty result set."
        )
    if position == b">":
        return None
    after_id = parse_id(position)
    return None if after_id == ID_MAX else after_id  # Redis represents > as the highest ID


def _keys(args: list[bytes]) -> list[bytes]:
    _, _, _, streams = _parse(args)
    return streams[: len(streams) // 2]


HANDLERS: Handlers = {"XREADGROUP": stream_command(read_group, -7, keys_of=_keys, blocking=True)}
