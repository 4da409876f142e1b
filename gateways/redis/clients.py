"""CLIENT. A client sees and controls only the connections that its own user has to this node."""

from __future__ import annotations

import math
import re

from gateways.redis.arguments import integer
from gateways.redis.errors import SYNTAX, RedisError, text
from gateways.redis.limits import NAME_BYTES_MAX
from gateways.redis.replies import NULL_ARRAY, OK, Reply, Verbatim
from gateways.redis.session import Request, Session
from gateways.redis.table import Command, Handlers

_NAME = re.compile(rb"[!-~]*")
_TYPES = (b"normal", b"pubsub", b"master", b"replica", b"slave")
_REPLIES_TO_DROP = {b"ON": 0, b"SKIP": 2, b"OFF": math.inf}


class Names:
    """What a client says about itself."""

    def __init__(self, session: Session) -> None:
        self.client = self.library = self.library_version = ""


def checked_name(name: bytes, what: str = "Client names") -> str:
    if not _NAME.fullmatch(name):
        raise RedisError(f"{what} cannot contain spaces, newlines or special characters.")
    if len(name) > NAME_BYTES_MAX:
        raise RedisError(f"{what} cannot be longer than {NAME_BYTES_MAX} bytes, got {len(name)}")
    return name.decode()


def set_name(request: Request) -> Reply:
    request.session.state(Names).client = checked_name(request.args[2])
    return OK


def set_info(request: Request) -> Reply:
    names, (attribute, value) = request.session.state(Names), request.args[2:]
    if attribute.lower() == b"lib-name":
        names.library = checked_name(value, text(attribute))
    elif attribute.lower() == b"lib-ver":
        names.library_version = checked_name(value, text(attribute))
    else:
        raise RedisError(f"Unrecognized option '{text(attribute)}'")
    return OK


def reply_mode(request: Request) -> Reply:
    count = _REPLIES_TO_DROP.get(request.args[2].upper())
    if count is None:
        raise RedisError(SYNTAX)
    if not request.may_block:
        raise RedisError("CLIENT REPLY is not allowed inside MULTI")
    session = request.session
    session.replies_to_drop = max(count, session.replies_to_drop) if count else 0
    return OK


def list_(request: Request) -> Reply:
    sessions, options = _visible(request.session), request.args[2:]
    if len(options) == 2 and options[0].upper() == b"TYPE":
        sessions = _of_type(sessions, options[1])
    elif len(options) > 1 and options[0].upper() == b"ID":
        numbers = {integer(each, "Invalid client ID") for each in options[1:]}
        sessions = [each for each in sessions if each.number in numbers]
    elif options:
        raise RedisError(SYNTAX)
    return Verbatim("".join(map(_describe, sessions)))


def kill(request: Request) -> Reply:
    me, options = request.session, request.args[2:]
    sessions, skip_me = _visible(me), True
    unsupported = RedisError("syntax error; CLIENT KILL takes the filters ID, TYPE and SKIPME, each once")
    filters = {name.upper(): value for name, value in zip(options[::2], options[1::2], strict=False)}
    if 2 * len(filters) != len(options):
        raise unsupported
    for name, value in filters.items():
        if name == b"ID":
            number = integer(value, "client-id should be greater than 0")
            sessions = [each for each in sessions if each.number == number]
        elif name == b"TYPE":
            sessions = _of_type(sessions, value)
        elif name == b"SKIPME" and value.lower() in (b"yes", b"no"):
            skip_me = value.lower() == b"yes"
        else:
            raise unsupported
    sessions = [each for each in sessions if not (skip_me and each is me)]
    for session in sessions:
        if session is me:
            me.close_after_responses()
        else:
            session.disconnect(f"CLIENT KILL from {me.client}")
    return len(sessions)


def unblock(request: Request) -> Reply:
    reason = b" ".join(request.args[3:]).upper()
    if reason not in (b"", b"TIMEOUT", b"ERROR"):
        raise RedisError("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    reply = RedisError("client unblocked via CLIENT UNBLOCK", "UNBLOCKED") if reason == b"ERROR" else NULL_ARRAY
    number = integer(request.args[2])
    return sum(each.unblock(reply) for each in _visible(request.session) if each.number == number)


def _visible(me: Session) -> list[Session]:
    principal = me.login.principal
    return [each for each in me.context.sessions.values() if each.logged_in and each.login.principal == principal]


def _of_type(sessions: list[Session], kind: bytes) -> list[Session]:
    if kind.lower() not in _TYPES:
        raise RedisError(f"Unknown client type '{text(kind)}'")
    return [each for each in sessions if kind.lower() == (b"pubsub" if each.subscribed else b"normal")]


def _describe(session: Session) -> str:
    names, transaction = session.state(Names), session.transaction
    flags = "P" * session.subscribed + "x" * (transaction is not None) + "b" * session.waits
    fields = {
        "id": session.number,
        "addr": f"{session.peer_host}:0",
        "name": names.client,
        "age": (session.env.clock.monotonic_ns() - session.created_ns) // 10**9,
        "flags": flags or "N",
        "db": session.database,
        "multi": len(transaction.requests) if transaction else -1,
        "qbuf": session.buffered_bytes,
        "omem": session.write_buffer.size_bytes,
        "cmd": session.last_command.lower().replace(" ", "|") or "NULL",
        "user": session.login.principal.user or "default",
        "resp": session.protocol,
        "lib-name": names.library,
        "lib-ver": names.library_version,
        "tot-net-in": session.bytes_received,
    }
    return " ".join(f"{name}={value}" for name, value in fields.items()) + "\n"


HANDLERS: Handlers = {
    "CLIENT ID": Command(lambda request: request.session.number, 2),
    "CLIENT GETNAME": Command(lambda request: request.session.state(Names).client or None, 2),
    "CLIENT SETNAME": Command(set_name, 3),
    "CLIENT SETINFO": Command(set_info, 4),
    "CLIENT INFO": Command(lambda request: Verbatim(_describe(request.session)), 2),
    "CLIENT LIST": Command(list_, -2),
    "CLIENT KILL": Command(kill, -3),
    "CLIENT UNBLOCK": Command(unblock, -3),
    "CLIENT REPLY": Command(reply_mode, 3),
}
