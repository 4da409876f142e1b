"""Commands on a group's pending entries: XACK, XPENDING, XCLAIM, XAUTOCLAIM and XNACK."""

from __future__ import annotations

from contextlib import suppress

from gateways.redis.arguments import integer
from gateways.redis.errors import SYNTAX, RedisError, text
from gateways.redis.group_access import GroupAccess, NoGroup
from gateways.redis.group_reads import delivery_reply
from gateways.redis.replies import NULL_ARRAY, Reply
from gateways.redis.session import Request
from gateways.redis.stream_commands import stream_command
from gateways.redis.stream_ids import format_id, parse_id, parse_range_end, parse_range_start
from gateways.redis.table import Handlers, Sharing
from node.broker.redis.stream_groups import (
    DELIVERIES_MAX,
    Claim,
    Delivery,
    PendingQuery,
    StreamGroupHandle,
)

AUTO_CLAIM_COUNT = 100
AUTO_CLAIM_COUNT_MAX = (1 << 59) - 1
"""The highest COUNT that Redis accepts."""


async def ack(request: Request) -> Reply:
    access = _access(request)
    try:
        async with access.parsing():
            ids = [parse_id(each) for each in request.args[3:]]
        return await access.run(lambda group: group.ack(ids))
    except NoGroup:
        return 0


async def pending(request: Request) -> Reply:
    if len(request.args) == 3:
        total, first_id, last_id, consumers = await _access(request).run(StreamGroupHandle.summary)
        if not total:
            return [0, None, None, NULL_ARRAY]
        return [total, format_id(first_id), format_id(last_id), [[name, str(count)] for name, count in consumers]]
    query = _parse_query(request.args[3:])
    now_ms, rows = await _access(request).run(lambda group: group.pending(query))
    return [
        [format_id(entry_id), consumer or b"", -1 if consumer is None else max(0, now_ms - when_ms), deliveries]
        for entry_id, consumer, when_ms, deliveries in rows
    ]


async def claim(request: Request) -> Reply:
    access = _access(request)
    async with access.parsing():
        ids, options, force = _parse_claim(request.args)
    return _claimed_reply(await access.run(lambda group: group.claim(ids, options, force)), options)


async def auto_claim(request: Request) -> Reply:
    args, limit = request.args, AUTO_CLAIM_COUNT
    options = Claim(args[3], integer(args[4], "Invalid min-idle-time argument for XAUTOCLAIM"))
    first_id, rest = parse_range_start(args[5]), iter(args[6:])
    for option in map(bytes.upper, rest):
        if option == b"JUSTID":
            options = options._replace(delivers=False)
        elif option == b"COUNT" and (value := next(rest, None)) is not None:
            if not 0 < (limit := integer(value, "COUNT must be > 0")) <= AUTO_CLAIM_COUNT_MAX:
                raise RedisError("COUNT must be > 0")
        else:
            raise RedisError(SYNTAX)
    claimed, dropped, next_id = await _access(request).run(
        lambda group: group.auto_claim(first_id, limit, options)
    )
    return [format_id(next_id), _claimed_reply(claimed, options), list(map(format_id, dropped))]


async def nack(request: Request) -> Reply:
    access, mode = _access(request), request.args[3].upper()
    async with access.parsing():
        if mode not in (b"SILENT", b"FAIL", b"FATAL"):
            raise RedisError("mode must be SILENT, FAIL, or FATAL")
        ids, deliveries, force = _parse_nack(request.args)
    if deliveries is None and mode == b"FATAL":
        deliveries = DELIVERIES_MAX
    return await access.run(lambda group: group.nack(ids, deliveries, mode == b"SILENT", force))


def _access(request: Request) -> GroupAccess:
    return GroupAccess(request, request.args[1], request.args[2])


def _claimed_reply(claimed: list[Delivery], options: Claim) -> Reply:
    return [delivery_reply(each) if options.delivers else format_id(each.id) for each in claimed]


def _parse_query(args: list[bytes]) -> PendingQuery:
    if not 3 <= len(args) <= 6:
        raise RedisError(SYNTAX)
    min_idle_ms = 0
    if args[0].upper() == b"IDLE":
        min_idle_ms, args = integer(args[1]), args[2:]
        if len(args) < 3:
            raise RedisError(SYNTAX)
    limit, consumer = max(0, integer(args[2])), args[3] if len(args) > 3 else None
    return PendingQuery(parse_range_start(args[0]), parse_range_end(args[1]), limit, consumer, min_idle_ms)


def _parse_claim(args: list[bytes]) -> tuple[list[int], Claim, bool]:
    """Return the IDs, the options and FORCE."""
    options = Claim(args[3], integer(args[4], "Invalid min-idle-time argument for XCLAIM"))
    ids, force = [], False
    with suppress(RedisError):  # the options begin at the first argument that is not an ID
        for argument in args[5:]:
            ids.append(parse_id(argument))
    rest = iter(args[5 + len(ids) :])
    for argument in rest:
        option = argument.upper()
        if option == b"FORCE":
            force = True
        elif option == b"JUSTID":
            options = options._replace(delivers=False)
        elif option not in (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID") or (value := next(rest, None)) is None:
            raise RedisError(f"Unrecognized XCLAIM option '{text(argument)}'")
        elif option == b"LASTID":
            options = options._replace(last_id=parse_id(value))
        else:
            number = integer(value, f"Invalid {text(option)} option argument for XCLAIM")
            if option == b"IDLE":
                options = options._replace(idle_ms=number)
            elif option == b"TIME":
                options = options._replace(idle_ms=None, delivered_ms=number)
            else:
                options = options._replace(deliveries=number if number >= 0 else None)
    return ids, options, force


def _parse_nack(args: list[bytes]) -> tuple[list[int], int | None, bool]:
    """Return the IDs, RETRYCOUNT and FORCE."""
    ids: list[bytes] = []
    deliveries, force, at = None, False, 4
    while at < len(args):
        option, has_value = args[at].upper(), at + 1 < len(args)
        if option == b"FORCE":
            force, at = True, at + 1
        elif option == b"IDS" and has_value:
            if (count := integer(args[at + 1], "numids must be a positive integer")) < 1:
                raise RedisError("numids must be a positive integer")
            ids, at = args[at + 2 : at + 2 + count], at + 2 + count
            if len(ids) < count:
                raise RedisError("number of IDs doesn't match numids")
        elif option == b"RETRYCOUNT" and has_value:
            deliveries, at = integer(args[at + 1]), at + 2
            if deliveries < 0:
                raise RedisError("Invalid RETRYCOUNT value, must be >= 0")
        else:
            raise RedisError(f"Unrecognized XNACK option '{text(args[at])}'")
    if not ids:
        raise RedisError("syntax error, expected IDS keyword")
    return [parse_id(each) for each in ids], deliveries, force


HANDLERS: Handlers = {
    "XACK": stream_command(ack, -4),
    "XPENDING": stream_command(pending, -3, Sharing.IN_TRANSACTION),
    "XCLAIM": stream_command(claim, -6),
    "XAUTOCLAIM": stream_command(auto_claim, -6),
    "XNACK": stream_command(nack, -7),
}
