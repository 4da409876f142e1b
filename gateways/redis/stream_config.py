"""XCFGSET: how many tokens of idempotent appends a stream remembers, and for how long."""

from __future__ import annotations

from gateways.redis.arguments import integer
from gateways.redis.errors import SYNTAX, RedisError, text
from gateways.redis.keys import Keys
from gateways.redis.replies import OK, Reply
from gateways.redis.session import Request
from gateways.redis.stream_commands import stream_command
from gateways.redis.table import Handlers
from node.broker import TopicView
from node.broker.access.redis.streams import DURATION_S_MAX, SIZE_MAX

_SETTINGS = {"IDMP-DURATION": (DURATION_S_MAX, "seconds"), "IDMP-MAXSIZE": (SIZE_MAX, "entries")}


async def configure(request: Request) -> Reply:
    async def run(stream: TopicView) -> Reply:
        values = _parse(request.args[2:])
        await request.broker.stream_admin.configure_idempotence(stream.name, *map(values.get, _SETTINGS)).wait()
        return OK

    return await Keys(request.session).run(request.args[1], run) or RedisError("no such key")


def _parse(options: list[bytes]) -> dict[str, int]:
    values: dict[str, int] = {}
    rest = iter(options)
    for option in rest:
        name, value = text(option.upper()), next(rest, None)
        if name not in _SETTINGS or value is None:
            raise RedisError(SYNTAX)
        if name in values:
            raise RedisError(f"{name} specified multiple times")
        values[name], (highest, unit) = integer(value), _SETTINGS[name]
        if not 1 <= values[name] <= highest:
            raise RedisError(f"{name} must be between 1 and {highest} {unit}")
    if not values:
        raise RedisError("At least one parameter must be specified")
    return values


HANDLERS: Handlers = {"XCFGSET": stream_command(configure, -2)}
