"""Commands that set up, test and end a connection: HELLO, AUTH, SELECT, PING, ECHO, RESET and QUIT."""

from __future__ import annotations

from gateways.redis.arguments import integer
from gateways.redis.errors import RedisError, wrong_arity
from gateways.redis.limits import DATABASES
from gateways.redis.replies import OK, Reply, Status
from gateways.redis.session import Request
from gateways.redis.table import Command, Handlers

REDIS_VERSION = "8.8.0"
"""The version whose commands the gateway implements. Clients enable features by it."""


def hello(request: Request) -> Reply:
    session = request.session
    if len(request.args) > 1:
        protocol = integer(request.args[1], "ERR Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise RedisError("NOPROTO unsupported protocol version")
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
        raise RedisError("ERR DB index is out of range")
    request.session.database = database
    return OK


def ping(request: Request) -> Reply:
    session, message = request.session, request.args[1:]
    if len(message) > 1:
        raise wrong_arity("PING")
    if session.subscribed and session.protocol == 2:
        return [b"pong", b"".join(message)]
    return message[0] if message else Status("PONG")


def quit_(request: Request) -> Reply:
    request.session.close_after_replies()
    return OK


HANDLERS: Handlers = {
    "HELLO": Command(hello, -1),
    "SELECT": Command(select, 2),
    "PING": Command(ping, -1),
    "ECHO": Command(lambda request: request.args[1], 2),
    "QUIT": Command(quit_, -1),
}
