"""Strings and counters, for locks and task results."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from gateways.redis.arguments import integer
from gateways.redis.errors import SYNTAX, WRONG_TYPE, RedisError, wrong_arity
from gateways.redis.expiry import expire_time_ms
from gateways.redis.keys import Keys, is_created_by_redis, type_of, wrong_type
from gateways.redis.replies import OK, Reply
from gateways.redis.session import Request
from gateways.redis.string_calls import ToReply, run_now, submit
from gateways.redis.table import Command, Handlers, Sharing
from node.broker import Condition, Deadline
from node.broker.redis.strings import NAMES_MAX, Operation, Outcome, Value

CONDITIONS: dict[bytes, Condition] = {b"NX": "absent", b"XX": "present"}
DEADLINES: dict[bytes, tuple[Deadline, int]] = {
    b"EX": ("after", 1_000),
    b"PX": ("after", 1),
    b"EXAT": ("at", 1_000),
    b"PXAT": ("at", 1),
}
"""The kind of deadline and the unit in milliseconds."""


def get(request: Request) -> Reply:
    return submit(request, Operation("get", _name(request)), _first)


def mget(request: Request) -> Reply:
    operation = Operation("get", Keys(request.session).names(request.args[1:]))

    def values(outcome: Outcome, _: int = 0) -> Reply:
        return [each and each.data for each in outcome.values]

    async def alone() -> Reply:
        return values(await run_now(request, operation))

    return submit(request, operation, values, alone)


def strlen(request: Request) -> Reply:
    return submit(request, Operation("stat", _name(request)), lambda outcome, _: len(outcome.values[0] or b""))


def getdel(request: Request) -> Reply:
    return submit(request, Operation("delete", _name(request), wants_previous=True), _first)


def getex(request: Request) -> Reply:
    given = _options(request.args[2:], (b"PERSIST",))
    if len(given) > 1:
        raise RedisError(SYNTAX)
    if not given:
        return get(request)
    try:
        deadline, time_ms = _deadline(request, given)
    except RedisError as error:  # Redis reports it only if the key exists
        refusal = error
        return submit(
            request, Operation("stat", _name(request)), lambda found, _: refusal if found.matched else None
        )
    return submit(request, Operation("expire", _name(request), [], deadline, time_ms, wants_previous=True), _first)


def set_(request: Request) -> Reply:
    given = _options(request.args[3:], (*CONDITIONS, b"GET", b"KEEPTTL"))
    conditions = [CONDITIONS[word] for word in given if word in CONDITIONS]
    if len(conditions) > 1 or sum(word in DEADLINES or word == b"KEEPTTL" for word in given) > 1:
        raise RedisError(SYNTAX)
    operation = Operation("set", _name(request), [Value(request.args[2])], *_deadline(request, given), conditions)
    operation.wants_previous = b"GET" in given
    return _store(request, operation, _first if operation.wants_previous else _ok)


def setex(unit_ms: int, request: Request) -> Reply:
    time_ms = expire_time_ms(request, request.args[2], "after", unit_ms, positive=True)
    return _store(request, Operation("set", _name(request), [Value(request.args[3])], "after", time_ms), _ok)


def mset(if_absent: bool, request: Request) -> Reply:
    command, *pairs = request.args
    if len(pairs) % 2:
        raise wrong_arity(command.decode())
    if if_absent and len(pairs) > 2 * NAMES_MAX:
        raise RedisError(f"MSETNX takes at most {NAMES_MAX} keys")
    operation = Operation("set", Keys(request.session).names(pairs[::2]), list(map(Value, pairs[1::2])))
    operation.conditions = ["absent"] if if_absent else []
    return _store(request, operation, (lambda outcome, _: min(outcome.matched, 1)) if if_absent else _ok)


def increment(sign: int, request: Request) -> Reply:
    amount = sign * (integer(request.args[2]) if len(request.args) > 2 else 1)
    if amount == 2**63:
        raise RedisError("decrement would overflow")
    operation = Operation("add", _name(request), token=b"%d" % amount)
    return submit(request, operation, lambda outcome, now_ms: int(_first(outcome, now_ms) or b""))


def increment_float(request: Request) -> Reply:
    return submit(request, Operation("add_float", _name(request), token=request.args[2]), _first)


def _name(request: Request) -> list[str]:
    return [Keys(request.session).name(request.args[1])]


def _first(outcome: Outcome, _: int) -> bytes | None:
    return None if outcome.values[0] is None else outcome.values[0].data


def _ok(outcome: Outcome, _: int) -> Reply:
    return OK if outcome.matched else None


def _options(arguments: list[bytes], flags: tuple[bytes, ...]) -> dict[bytes, bytes]:
    given: dict[bytes, bytes] = {}
    words = iter(arguments)
    for word in map(bytes.upper, words):
        if word in DEADLINES and (argument := next(words, None)) is not None:
            given[word] = argument
        elif word in flags:
            given[word] = b""
        else:
            raise RedisError(SYNTAX)
    return given


def _deadline(request: Request, given: dict[bytes, bytes]) -> tuple[Deadline, int]:
    for word in given.keys() & DEADLINES:
        deadline, unit_ms = DEADLINES[word]
        return deadline, expire_time_ms(request, given[word], deadline, unit_ms, positive=True)
    return "keep" if b"KEEPTTL" in given else "never", 0


def _store(request: Request, operation: Operation, to_reply: ToReply) -> Reply:
    """Set strings. As in Redis they replace streams, but only those that a Redis client created."""

    async def alone() -> Reply:
        keys, change = request.broker.keys, operation
        keys.check(operation)
        streams = {name: state for name in operation.names if (state := keys.peek(name))}
        for state in streams.values():
            if operation.wants_previous or type_of(state) != "stream":
                raise wrong_type(state)
            if "absent" in operation.conditions:
                return to_reply(Outcome(0), 0)
            if not is_created_by_redis(state):
                raise RedisError(
                    f"{WRONG_TYPE}: SET does not replace a topic of another protocol; use DEL first", "WRONGTYPE"
                )
            change = replace(change, conditions=[])
            if change.deadline == "keep" and state.deadline_ms is not None:
                change = replace(change, deadline="at", deadline_ms=state.deadline_ms)
        for name, state in streams.items():
            await keys.delete_topic(name, state.topic.topic_id).wait()
        return to_reply(await run_now(request, change), 0)

    return submit(request, operation, to_reply, alone)


_COMMANDS: dict[str, tuple[Callable[[Request], Reply], int]] = {
    "GET": (get, 2),
    "MGET": (mget, -2),
    "STRLEN": (strlen, 2),
    "GETDEL": (getdel, 2),
    "GETEX": (getex, -2),
    "SET": (set_, -3),
    "SETNX": (partial(mset, True), 3),
    "SETEX": (partial(setex, 1_000), 4),
    "PSETEX": (partial(setex, 1), 4),
    "MSET": (partial(mset, False), -3),
    "MSETNX": (partial(mset, True), -3),
    "INCR": (partial(increment, 1), 2),
    "INCRBY": (partial(increment, 1), 3),
    "DECR": (partial(increment, -1), 2),
    "DECRBY": (partial(increment, -1), 3),
    "INCRBYFLOAT": (increment_float, 3),
}
HANDLERS: Handlers = {
    name: Command(handler, arity, Sharing.STRINGS) for name, (handler, arity) in _COMMANDS.items()
}
