"""Commands that set up, test and end a connection: HELLO, AUTH, SELECT, PING, ECHO, RESET and QUIT."""

from __future__ import annotations

from gateways.redis.arguments import integer
from gateways.redis.clients import Names, checked_name
from gateways.redis.errors import SYNTAX, RedisError, text, wrong_arity
from gateways.redis.limits import DATABASES
from gateways.redis.replies import OK, Reply, Status
from gateways.redis.session import Request, Session
from gateways.redis.table import Command, Handlers, Sharing
from plait.wire.errors import AuthenticationFailed

REDIS_VERSION = "8.8.0"
"""The version whose commands the gateway implements. Clients enable features by it."""


async def auth(request: Request) -> Reply:
    if len(request.args) > 3:
        raise RedisError(SYNTAX)
    user = request.args[1] if len(request.args) == 3 else b"default"
    await _log_in(request.session, user, password=request.args[-1])
    return OK


async def _log_in(session: Session, user: bytes, password: bytes) -> None:
    """A failure leaves the connection's current login in place."""
    login = session.new_login()
    try:
        await login.check_password(user.decode(errors="replace"), password.decode(errors="replace"))
    except AuthenticationFailed:
        raise RedisError("invalid username-password pair or user is disabled.", "WRONGPASS") from None
    if session.subscribed and login.principal.user != session.login.principal.user:
        login.close()
        raise RedisError("a subscribed connection cannot change its user; unsubscribe first")
    session.log_in(login)


async def hello(request: Request) -> Reply:
    session = request.session
    args = request.args
    protocol = session.protocol
    credentials = None
    name = None
    if len(args) > 1:
        protocol = integer(args[1], "Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise RedisError("unsupported protocol version", "NOPROTO")
    # The syntax is HELLO [protocol [AUTH user password] [SETNAME name]], and args[0] is the command's name.
    at = 2
    while at < len(args):
        if args[at].upper() == b"AUTH" and at + 2 < len(args):
            credentials = args[at + 1 : at + 3]
            at += 3
        elif args[at].upper() == b"SETNAME" and at + 1 < len(args):
            name = checked_name(args[at + 1])
            at += 2
        else:
            raise RedisError(f"Syntax error in HELLO option '{text(args[at])}'")
    if credentials:
        await _log_in(session, *credentials)
    if not session.logged_in:
        session.log_unknown_certificate()
        raise RedisError(
            "HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH "
            "<user> <pass> option can be used to authenticate the client and select the RESP protocol version at "
            "the same time",
            "NOAUTH",
        )
    if name is not None:
        session.state(Names).client = name
    session.protocol = protocol
    return {
        "server": "redis",
        "version": REDIS_VERSION,
        "proto": session.protocol,
        "id": session.number,
        "mode": "standalone",
        "role": "master",
        "modules": [],
    }


def select(request: Request) -> Reply:
    database = integer(request.args[1])
    if not 0 <= database < DATABASES:
        raise RedisError("DB index is out of range")
    request.session.database = database
    return OK


def ping(request: Request) -> Reply:
    session = request.session
    message = request.args[1:]
    if len(message) > 1:
        raise wrong_arity("PING")
    if session.subscribed and session.protocol == 2:  # as in Redis, a RESP2 subscriber gets an array
        return [b"pong", b"".join(message)]
    return message[0] if message else Status("PONG")


def reset(request: Request) -> Reply:
    session = request.session
    session.clear_states()
    session.protocol = 2
    session.database = 0
    session.replies_to_drop = 0  # undoes CLIENT REPLY OFF or SKIP
    session.transaction = None
    session.subscribed = False
    session.log_out()
    return Status("RESET")


def who_am_i(request: Request) -> Reply:
    return request.session.login.principal.user or "default"


def quit_(request: Request) -> Reply:
    request.session.close_after_responses()
    return OK


# The numbers are Redis arities, which count the command's name. -2 means at least two.
HANDLERS: Handlers = {
    "HELLO": Command(hello, -1),
    "AUTH": Command(auth, -2),
    "ACL WHOAMI": Command(who_am_i, 2),
    "RESET": Command(reset, 1),
    "SELECT": Command(select, 2),
    "PING": Command(ping, -1, Sharing.IN_TRANSACTION),
    "ECHO": Command(lambda request: request.args[1], 2, Sharing.IN_TRANSACTION),
    "QUIT": Command(quit_, -1),
}
