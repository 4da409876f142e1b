"""Small replicated strings, for locks and task results."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from gateways.redis.errors import SYNTAX, WRONG_TYPE, RedisError
from gateways.redis.expiry import expire_time_ms
from gateways.redis.keys import Keys, is_created_by_redis, type_of, wrong_type
from gateways.redis.limits import COMMAND_BYTES_MAX
from gateways.redis.replies import OK, Reply
from gateways.redis.session import Request
from gateways.redis.table import Command, Handlers
from node.broker import ChangeKeys, KeyOutcome
from plait.wire.errors import WrongKind

CONDITIONS = {b"NX": "absent", b"XX": "present"}
DEADLINES = {b"EX": ("after", 1_000), b"PX": ("after", 1), b"EXAT": ("at", 1_000), b"PXAT": ("at", 1)}
"""The kind of deadline and the unit in milliseconds."""


async def get(request: Request) -> Reply:
    keys, key = Keys(request.session), request.args[1]
    await keys.refresh()
    if (state := keys.peek(key)) and state.topic:
        raise wrong_type(state)
    return request.broker.keys.value(keys.name(key))


async def mget(request: Request) -> Reply:
    keys = Keys(request.session)
    await keys.refresh()
    values = [request.broker.keys.value(keys.name(key)) for key in request.args[1:]]
    if sum(len(value) for value in values if value) > COMMAND_BYTES_MAX:
        raise RedisError(f"ERR the reply would exceed {COMMAND_BYTES_MAX} bytes; ask for fewer keys")
    return values


async def getdel(request: Request) -> Reply:
    change = ChangeKeys("delete", [Keys(request.session).name(request.args[1])], wants_previous=True)
    return (await request.broker.keys.change(change).wait()).previous


async def set_(request: Request) -> Reply:
    change = _parse_set(request)
    outcome = await _store(request, change)
    if change.wants_previous:
        return outcome.previous
    return OK if outcome.matched else None


async def setnx(request: Request) -> Reply:
    return (await _store(request, ChangeKeys("set", [], request.args[2], conditions=["absent"]))).matched


async def setex(unit_ms: int, request: Request) -> Reply:
    time_ms = expire_time_ms(request, request.args[2], "after", unit_ms, positive=True)
    await _store(request, ChangeKeys("set", [], request.args[3], "after", time_ms))
    return OK


def _parse_set(request: Request) -> ChangeKeys:
    given: dict[bytes, bytes] = {}
    words = iter(request.args[3:])
    for word in map(bytes.upper, words):
        if word in DEADLINES and (argument := next(words, None)) is not None:
            given[word] = argument
        elif word in (*CONDITIONS, b"GET", b"KEEPTTL"):
            given[word] = b""
        else:
            raise RedisError(SYNTAX)
    conditions = [CONDITIONS[word] for word in given if word in CONDITIONS]
    timed = [word for word in given if word in DEADLINES]
    if len(conditions) > 1 or len(timed) + (b"KEEPTTL" in given) > 1:
        raise RedisError(SYNTAX)
    deadline, time_ms = "keep" if b"KEEPTTL" in given else "never", 0
    if timed:
        deadline, unit_ms = DEADLINES[timed[0]]
        time_ms = expire_time_ms(request, given[timed[0]], deadline, unit_ms, positive=True)
    return ChangeKeys("set", [], request.args[2], deadline, time_ms, conditions, wants_previous=b"GET" in given)


async def _store(request: Request, change: ChangeKeys) -> KeyOutcome:
    """Set a string. As in Redis it replaces a stream, but only one that a Redis client created."""
    keys, key, broker = Keys(request.session), request.args[1], request.broker
    change = replace(change, names=[keys.name(key)])
    while True:
        try:
            return await broker.keys.change(change).wait()
        except WrongKind:
            state = keys.peek(key)
        if state is None or state.topic is None:
            continue  # the topic was deleted or has expired meanwhile
        if change.wants_previous or type_of(state) != "stream":
            raise wrong_type(state)
        if "absent" in change.conditions:
            return KeyOutcome(0, None)
        if not is_created_by_redis(state):
            raise RedisError(f"{WRONG_TYPE}: SET does not replace a topic of another protocol; use DEL first")
        await broker.keys.delete_topic(keys.name(key), state.topic.topic_id).wait()
        change = replace(change, conditions=[])
        if change.deadline == "keep" and state.deadline_ms is not None:
            change = replace(change, deadline="at", deadline_ms=state.deadline_ms)


HANDLERS: Handlers = {
    "GET": Command(get, 2),
    "MGET": Command(mget, -2),
    "GETDEL": Command(getdel, 2),
    "SET": Command(set_, -3),
    "SETNX": Command(setnx, 3),
    "SETEX": Command(partial(setex, 1_000), 4),
    "PSETEX": Command(partial(setex, 1), 4),
}
