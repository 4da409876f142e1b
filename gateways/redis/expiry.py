"""The EXPIRE and TTL commands."""

from __future__ import annotations

from functools import partial

from gateways.redis.arguments import integer
from gateways.redis.errors import RedisError, text
from gateways.redis.keys import Keys, type_of
from gateways.redis.parts import run_alone
from gateways.redis.replies import Reply
from gateways.redis.session import Request
from gateways.redis.string_calls import run_now, submit
from gateways.redis.table import Command, Handlers, Sharing
from node.broker import ChangeKeys, Condition, Deadline
from node.broker.redis.batch import Destination
from node.broker.redis.strings import Operation, Outcome
from plait.wire.errors import NotFound

CONDITIONS: dict[bytes, Condition] = {b"NX": "persistent", b"XX": "volatile", b"GT": "later", b"LT": "earlier"}
MISSING, PERSISTENT = -2, -1
DISTANT_MS = 1_000
"""A stream's deadline that is this far away has the same effect before and after the commands around it."""


def expire_time_ms(
    request: Request, argument: bytes, deadline: Deadline, unit_ms: int, positive: bool = False
) -> int:
    """Parse a duration (`deadline` is "after") or a point in time ("at"). Raises RedisError."""
    time_ms = integer(argument) * unit_ms
    start_ms = request.session.env.clock.wall_ms() if deadline == "after" else 0
    if not (1 if positive else -(2**63)) <= time_ms < 2**63 - start_ms:
        raise RedisError(f"invalid expire time in '{text(request.args[0]).lower()}' command")
    return time_ms


def expire(deadline: Deadline, unit_ms: int, request: Request) -> Reply:
    for option in request.args[3:]:
        if option.upper() not in CONDITIONS:
            raise RedisError(f"Unsupported option {text(option)}")
    options = {option.upper() for option in request.args[3:]}
    if b"NX" in options and len(options) > 1:
        raise RedisError("NX and XX, GT or LT options at the same time are not compatible")
    if {b"GT", b"LT"} <= options:
        raise RedisError("GT and LT options at the same time are not compatible")
    time_ms = expire_time_ms(request, request.args[2], deadline, unit_ms)
    conditions = sorted(CONDITIONS[option] for option in options)
    keys = Keys(request.session)
    key = request.args[1]
    left_ms = time_ms - (request.session.env.clock.wall_ms() if deadline == "at" else 0)
    if left_ms >= DISTANT_MS and not conditions and keys.has_stream(key):
        batch = request.broker.stream_calls.batch
        if batch is None:
            return _change_stream(request, deadline, time_ms, conditions)
        request.broker.keys.require("configure", keys.name(key))
        return batch.add_action(Destination.EXPIRY, partial(run_alone, request), keys.name(key))
    return _change(request, deadline, time_ms, conditions)


def persist(request: Request) -> Reply:
    return _change(request, "never", 0, ["volatile"])


def ttl(deadline: Deadline, unit_ms: int, request: Request) -> Reply:
    keys, key = Keys(request.session), request.args[1]

    def rounded(time_ms: int | None) -> int:
        return PERSISTENT if time_ms is None else (time_ms + unit_ms // 2) // unit_ms

    def of_string(outcome: Outcome, now_ms: int) -> int:
        if (value := outcome.values[0]) is None:
            return MISSING
        return rounded(value.deadline_ms and value.deadline_ms - (now_ms if deadline == "after" else 0))

    async def of_topic() -> int:
        state = keys.peek(key)
        if state is None or type_of(state) == "none":
            return MISSING
        return rounded(state.ttl_ms if deadline == "after" else state.deadline_ms)

    return submit(request, Operation("stat", [keys.name(key)]), of_string, of_topic)


def _change(request: Request, deadline: Deadline, time_ms: int, conditions: list[Condition]) -> Reply:
    operation = Operation(
        "expire", [Keys(request.session).name(request.args[1])], [], deadline, time_ms, conditions
    )
    of_topic = partial(_change_stream, request, deadline, time_ms, conditions)
    return submit(request, operation, lambda outcome, _: outcome.matched, of_topic)


async def _change_stream(request: Request, deadline: Deadline, time_ms: int, conditions: list[Condition]) -> int:
    keys, key = Keys(request.session), request.args[1]
    await keys.refresh()
    names, state = [keys.name(key)], keys.peek(key)
    if state is None:  # it was deleted meanwhile, and may have been replaced
        return (await run_now(request, Operation("expire", names, [], deadline, time_ms, conditions))).matched
    if type_of(state) == "none":
        return 0
    change = ChangeKeys("expire", names, b"", deadline, time_ms, conditions, topic_id=state.topic.topic_id)
    try:
        return (await request.broker.keys.change(change).wait()).matched
    except NotFound:
        return 0


def _expire_command(deadline: Deadline, unit_ms: int) -> Command:
    return Command(partial(expire, deadline, unit_ms), -3, Sharing.STRINGS)


HANDLERS: Handlers = {
    "EXPIRE": _expire_command("after", 1_000),
    "PEXPIRE": _expire_command("after", 1),
    "EXPIREAT": _expire_command("at", 1_000),
    "PEXPIREAT": _expire_command("at", 1),
    "PERSIST": Command(persist, 2, Sharing.STRINGS),
    "TTL": Command(partial(ttl, "after", 1_000), 2, Sharing.STRINGS),
    "PTTL": Command(partial(ttl, "after", 1), 2, Sharing.STRINGS),
    "EXPIRETIME": Command(partial(ttl, "at", 1_000), 2, Sharing.STRINGS),
    "PEXPIRETIME": Command(partial(ttl, "at", 1), 2, Sharing.STRINGS),
}
