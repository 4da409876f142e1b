"""XDELEX and XACKDEL: deletes that take account of consumer groups.

A group *references* the entries that it has pending or has not read yet. KEEPREF deletes an entry but leaves it
pending, DELREF also removes it from the pending lists, and ACKED deletes it only if no group references it.
"""

from __future__ import annotations

from gateways.redis.arguments import integer
from gateways.redis.errors import SYNTAX, RedisError
from gateways.redis.keys import Keys
from gateways.redis.replies import Reply
from gateways.redis.session import Request
from gateways.redis.stream_commands import stream_command
from gateways.redis.stream_ids import parse_id
from gateways.redis.table import Handlers
from node.broker import TopicView
from node.broker.access.redis.streams import Outcome, References
from node.broker.redis.stream_groups import GroupMissing

_REFERENCES = {b"KEEPREF": References.KEEP, b"DELREF": References.DELETE, b"ACKED": References.ACKED}
_NOT_POSITIVE = "Number of IDs must be a positive integer"


async def delete(request: Request) -> Reply:
    """XDELEX key [KEEPREF | DELREF | ACKED] IDS count id ..."""
    return await _delete(request, None, request.args[2:])


async def ack_and_delete(request: Request) -> Reply:
    """XACKDEL key group [KEEPREF | DELREF | ACKED] IDS count id ..."""
    return await _delete(request, request.args[2], request.args[3:])


async def _delete(request: Request, group: bytes | None, options: list[bytes]) -> Reply:
    references, ids = _parse(options)

    async def run(stream: TopicView) -> list[int]:
        try:
            parsed = list(map(parse_id, ids))
        except RedisError:
            # Redis looks for the group before it reads the IDs. So an invalid ID is no error for a missing group.
            if group is None or await _has_group(request, stream, group):
                raise
            return []
        return await request.broker.stream_admin.delete(stream.name, parsed, references, group)

    outcomes = await Keys(request.session).run(request.args[1], run)
    if not outcomes:  # the stream or the group is missing
        return [Outcome.NOT_FOUND] * len(ids)
    return outcomes


async def _has_group(request: Request, stream: TopicView, group: bytes) -> bool:
    try:
        await request.broker.stream_groups.open(stream.name, group).summary()
    except GroupMissing:
        return False
    return True


def _parse(options: list[bytes]) -> tuple[References, list[bytes]]:
    references = None
    at = 0
    ids: list[bytes] = []
    while at < len(options):
        option = options[at].upper()
        at += 1
        if option in _REFERENCES and references is None:
            references = _REFERENCES[option]
        elif option == b"IDS" and at < len(options):
            count = integer(options[at], _NOT_POSITIVE)
            if count < 1:
                raise RedisError(_NOT_POSITIVE)
            ids = options[at + 1 : at + 1 + count]
            if len(ids) < count:
                raise RedisError("The `numids` parameter must match the number of arguments")
            at += 1 + count
        else:
            raise RedisError(SYNTAX)
    if not ids:
        raise RedisError("IDS option is required")
    return references or References.KEEP, ids


# The numbers are arities, as in Redis: -5 means at least five arguments, including the command's name.
HANDLERS: Handlers = {
    "XDELEX": stream_command(delete, -5),
    "XACKDEL": stream_command(ack_and_delete, -6),
}
