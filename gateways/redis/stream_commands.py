"""Declares the commands on one stream that can be part of a batch; see parts.py."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from gateways.redis.keys import Keys
from gateways.redis.parts import may_wait
from gateways.redis.replies import Reply
from gateways.redis.session import Request
from gateways.redis.table import Command, Sharing
from node.broker.redis.stream_groups import COMMAND_ENTRIES_MAX
from replication.runtime.promise import start_now


def first_argument(args: list[bytes]) -> list[bytes]:
    return args[1:2]


def stream_command(
    handler: Callable[[Request], Coroutine[Any, Any, Reply]],
    arity: int,
    sharing: Sharing = Sharing.ALWAYS,
    keys_of: Callable[[list[bytes]], list[bytes]] = first_argument,
    **fields: Any,
) -> Command:
    """Declare a command whose first wait is for its only request. Only reads name several keys."""

    def handle(request: Request) -> Reply:
        if request.broker.stream_calls.batch is None:
            return handler(request)
        streams = request.session.node.streams
        keys = Keys(request.session)
        key, *others = named = keys_of(request.args)
        for each in named if others else ():
            request.broker.keys.require("read", keys.name(each))
        can_be_step = streams.has_runs and not others and len(request.args) <= COMMAND_ENTRIES_MAX
        if not can_be_step or not (keys.is_known_missing(key) or keys.has_stream(key)):
            return handler(request)
        return start_now(request.session.node.tasks, "redis command", handler(request), may_wait(request))

    return Command(handle, arity, sharing, keys=keys_of, **fields)
