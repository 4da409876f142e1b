"""MULTI, EXEC and DISCARD.

EXEC runs the queued commands in order, even if the client disconnects. It does not isolate them from other
clients, because their keys may have different leaders.
"""

from __future__ import annotations

from types import CoroutineType

from gateways.redis.errors import RedisError
from gateways.redis.replies import OK, Reply
from gateways.redis.session import Request, Session, Transaction
from gateways.redis.table import Command, Handlers
from replication.runtime.actor import Promise


def multi(request: Request) -> Reply:
    if request.session.transaction is not None:
        raise RedisError("ERR MULTI calls can not be nested")
    request.session.transaction = Transaction()
    return OK


def discard(request: Request) -> Reply:
    _take(request.session, "DISCARD")
    return OK


async def exec_(request: Request, transaction: Transaction) -> Reply:
    session = request.session
    replies: list[Reply] = []
    overlapping: list[Reply] = []
    previous = None
    for queued in transaction.requests:
        command = queued.command
        assert command is not None
        if command is not previous or not command.pipelined:
            replies += [await _outcome(session, each) for each in overlapping]
            overlapping.clear()
        previous = command
        session.context.counters.commands[command.name] += 1
        try:
            result = command.handler(queued)
        except Exception as error:  # `error_reply` logs a bug
            result = session.error_reply(error)
        overlapping.append(await _outcome(session, result) if isinstance(result, CoroutineType) else result)
    return replies + [await _outcome(session, each) for each in overlapping]


def begin_exec(request: Request) -> Reply:
    transaction = _take(request.session, "EXEC")
    if transaction.failed:
        raise RedisError("EXECABORT Transaction discarded because of previous errors.")
    return exec_(request, transaction)


def _take(session: Session, name: str) -> Transaction:
    transaction, session.transaction = session.transaction, None
    if transaction is None:
        raise RedisError(f"ERR {name} without MULTI")
    return transaction


async def _outcome(session: Session, result: Reply) -> Reply:
    try:
        if isinstance(result, Promise):
            return await result.wait()
        return await result if isinstance(result, CoroutineType) else result
    except Exception as error:  # `error_reply` logs a bug
        return session.error_reply(error)


HANDLERS: Handlers = {"MULTI": Command(multi, 1), "EXEC": Command(begin_exec, 1), "DISCARD": Command(discard, 1)}
