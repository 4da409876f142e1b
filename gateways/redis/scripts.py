"""EVAL and SCRIPT without Lua: redis-py's lock scripts are recognized by their SHA-1 and run natively."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import sha1

from gateways.redis.arguments import integer
from gateways.redis.errors import RedisError
from gateways.redis.keys import Keys
from gateways.redis.replies import OK, Reply
from gateways.redis.session import Request
from gateways.redis.string_calls import submit
from gateways.redis.table import Command, Handlers, Sharing
from node.broker import Condition, Deadline
from node.broker.redis.strings import Operation

NO_LUA = "Plait runs no Lua; the only supported scripts are those of redis-py's Lock"


def _release(name: str, token: bytes) -> Operation:
    return Operation("delete", [name], conditions=["equal"], token=token)


def _extend(name: str, token: bytes, duration: bytes, replaces: bytes) -> Operation:
    duration_ms = integer(duration)
    deadline: Deadline = "extend" if replaces == b"0" else "after" if duration_ms > 0 else "keep"
    return _renewal(name, token, deadline, duration_ms, ["equal", "volatile"])


def _reacquire(name: str, token: bytes, duration: bytes) -> Operation:
    duration_ms = integer(duration)
    return _renewal(name, token, "after" if duration_ms > 0 else "keep", duration_ms, ["equal"])


def _renewal(
    name: str, token: bytes, deadline: Deadline, duration_ms: int, conditions: list[Condition]
) -> Operation:
    return Operation("expire", [name], [], deadline, 0 if deadline == "keep" else duration_ms, conditions, token)


SCRIPTS: dict[bytes, tuple[Callable[..., Operation], int]] = {
    b"c3f8721cbb97f72bc19e972846bd7aaf91901658": (_release, 1),
    b"f335028e570b0f7f958d558097d9857b8dd9b09b": (_extend, 3),  # redis-py 8
    b"86adac77e1e4eac7090cbbe12386ad98a2b4124c": (_reacquire, 2),
    b"a4e8783852e6b949f9ef3a97212805108459a890": (_extend, 3),  # redis-py 5
    b"1cac51482acf5858da00f6d685d68f886cd6b6b2": (_reacquire, 2),
}
"""Each script's implementation and its number of arguments after the key, by SHA-1."""


def eval_(request: Request) -> Reply:
    return _run(request, load(request.args[1]))


def evalsha(request: Request) -> Reply:
    return _run(request, request.args[1].lower())


def load(source: bytes) -> bytes:
    digest = sha1(source, usedforsecurity=False).hexdigest().encode()
    if digest not in SCRIPTS:
        raise RedisError(NO_LUA)
    return digest


def flush(error: str, request: Request) -> Reply:
    """The supported scripts are always loaded, and there are no functions."""
    if [option.upper() for option in request.args[2:]] not in ([], [b"SYNC"], [b"ASYNC"]):
        raise RedisError(error)
    return OK


def _run(request: Request, digest: bytes) -> Reply:
    key_count, rest = integer(request.args[2]), request.args[3:]
    if key_count < 0:
        raise RedisError("Number of keys can't be negative")
    if key_count > len(rest):
        raise RedisError("Number of keys can't be greater than number of args")
    if digest not in SCRIPTS:
        raise RedisError("No matching script. Please use EVAL.", "NOSCRIPT")
    build, argument_count = SCRIPTS[digest]
    if key_count != 1 or len(rest) != 1 + argument_count:
        raise RedisError(f"this script takes 1 key and {argument_count} more arguments")
    change = build(Keys(request.session).name(rest[0]), *rest[1:])
    return submit(request, change, lambda outcome, _: outcome.matched)


HANDLERS: Handlers = {
    "EVAL": Command(eval_, -3, Sharing.STRINGS),
    "EVALSHA": Command(evalsha, -3, Sharing.STRINGS),
    "SCRIPT LOAD": Command(lambda request: load(request.args[2]), 3),
    "SCRIPT EXISTS": Command(lambda request: [int(each.lower() in SCRIPTS) for each in request.args[2:]], -3),
    "SCRIPT FLUSH": Command(partial(flush, "SCRIPT FLUSH only support SYNC|ASYNC option"), -2),
    "FUNCTION FLUSH": Command(partial(flush, "FUNCTION FLUSH only supports SYNC|ASYNC option"), -2),
}
