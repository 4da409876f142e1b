"""MULTI, EXEC and DISCARD.

EXEC runs the queued commands as one `Part`, unless they are very many, or one must run alone. Each stream's
commands, and those on strings, are then one log entry. After a refusal, no further command runs. EXEC continues
even if the client disconnects.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial

import trio

from gateways.redis.errors import RedisError, text
from gateways.redis.keys import Keys
from gateways.redis.limits import EXEC_REPLY_BYTES_MAX, HELD_BYTES_MAX
from gateways.redis.parts import Part, check_rights
from gateways.redis.replies import OK, Encoded, Reply, encode
from gateways.redis.session import Request, Session, Transaction
from gateways.redis.table import Command, Handlers
from node.broker.redis.batch import NotRun, is_refusal
from plait.wire.errors import NotFound, PlaitError
from replication.runtime.promise import Promise, all_of

PART_COMMANDS = 10_000
"""Maximum commands that are atomic together. It bounds the time to apply their log entry."""
DELETIONS_MAX = 100
"""How often a part starts again because another client has just deleted one of its streams."""
SEND_MS = 250
SEND_BYTES = 1 << 20
"""EXEC sends the replies that it has after this time, or at this size."""
TOO_LARGE = b"-ERR the command ran, but the reply to EXEC is too large to include its reply\r\n"
NOT_RUN = b"-ERR the command did not run, because another command of the transaction was refused\r\n"
PREVIOUS_ERRORS = "Transaction discarded because of previous errors."


def multi(request: Request) -> Reply:
    if request.session.transaction is not None:
        raise RedisError("MULTI calls can not be nested")
    request.session.transaction = Transaction()
    return OK


def discard(request: Request) -> Reply:
    _take(request.session, "DISCARD")
    return OK


def watch(request: Request) -> Reply:
    raise RedisError("WATCH is not supported, because the keys may have different leaders; use a lock")


def exec_(request: Request) -> Reply:
    transaction = _take(request.session, "EXEC")
    if transaction.failed:
        raise RedisError(PREVIOUS_ERRORS, "EXECABORT")
    _check_no_read_is_deleted(transaction.requests)
    for queued in transaction.requests:
        assert queued.command is not None
        request.session.context.counters.commands[queued.command.name] += 1
    return _run(request.session, transaction.requests)


def _check_no_read_is_deleted(requests: deque[Request]) -> None:
    """Refuse to read a stream and then delete it, which would lose the entries that are added in between."""
    read: set[bytes] = set()
    for request in requests:
        assert request.command is not None
        if request.command.name in ("XRANGE", "XREVRANGE", "XREAD"):
            read.update(request.args[1:] if request.command.name == "XREAD" else request.args[1:2])
        elif read and request.command.name in ("DEL", "UNLINK"):
            for key in filter(Keys(request.session).has_stream, sorted(read.intersection(request.args[1:]))):
                raise RedisError(
                    f"Transaction discarded because it reads the stream '{text(key)}' and then deletes it, which "
                    "Plait cannot do in one step; empty it with XTRIM key MAXLEN 0 instead",
                    "EXECABORT",
                )


async def _run(session: Session, requests: deque[Request]) -> Reply:
    replies = _Replies(session, len(requests))
    done: Promise[None] = Promise()
    session.node.tasks.spawn("redis progress", replies.show_progress, done)
    try:
        return await _run_parts(session, requests, replies)
    finally:
        done.resolve(None)


async def _run_parts(session: Session, requests: deque[Request], replies: _Replies) -> Reply:
    count = len(requests)
    deletions = 0
    while requests:
        is_first = len(requests) == count
        part = Part(session, is_transaction=True)
        await part.gather(requests, PART_COMMANDS)
        results = part.take_results()
        refusal = next((result.error for result in results if is_refusal(result.error)), None)
        finished = replies.expect(results)
        try:
            if refusal is not None:
                raise refusal
            if is_first and requests:
                check_rights(session, requests)
            await part.batch.send_transaction()
        except PlaitError as error:
            part.batch.discard()
            await finished.wait()
            if isinstance(error, NotFound) and not part.batch.has_effect and deletions < DELETIONS_MAX:
                deletions += 1
                requests.extendleft(reversed(part.requests))
                with suppress(PlaitError):
                    await Keys(session).refresh()
                continue
            if is_first and not part.batch.has_effect and not replies.has_begun:
                return _abort(session, error, count, replies.first_refused)
            replies.add_expected()
            return Encoded(bytes(replies.unsent) + NOT_RUN * len(requests))
        await finished.wait()
        replies.add_expected()
    return Encoded(bytes(replies.unsent))


def _abort(session: Session, error: PlaitError, count: int, position: int | None) -> RedisError:
    """Answer as Redis does: it refuses the command in place of QUEUED, unless it is too late for that."""
    refusal = session.error_reply(error)
    if position is None or session.queued_unsent < count - position:
        return RedisError(f"Transaction discarded because of: {refusal}", "EXECABORT")
    later = count - position - 1
    session.queued_unsent -= later + 1
    session.send_part(encode(refusal, session.protocol))
    session.queued_unsent = later
    return RedisError(PREVIOUS_ERRORS, "EXECABORT")


class _Replies:
    """The replies of a transaction. Something is sent every SEND_MS, or a client would time out and repeat it all.

    The QUEUED replies that the session held back go first, because some clients time EXEC's reply as a whole.
    """

    def __init__(self, session: Session, count: int) -> None:
        self.unsent = bytearray(b"*%d\r\n" % count)
        self.has_begun = False
        """Whether the start of the reply is sent, so that it can no longer be EXECABORT."""
        self.first_refused: int | None = None
        """The position in the current part of the first command that Plait has refused."""
        self._session = session
        self._expected: list[bytes] = []
        self._expected_bytes = 0
        self._is_wanted = not session.replies_to_drop

    def expect(self, results: list[Promise[Reply]]) -> Promise[None]:
        """Take over a part's results, and return a promise of their end. Each is encoded once it is there."""
        self._expected = [b""] * len(results)
        self._expected_bytes = 0
        self.first_refused = None
        for position, result in enumerate(results):
            result.then(partial(self._store, position))
        finished = all_of(results)
        results.clear()
        return finished

    def _store(self, position: int, result: Promise[Reply]) -> None:
        session = self._session
        if is_refusal(result.error) and (self.first_refused is None or position < self.first_refused):
            self.first_refused = position
        if isinstance(result.error, NotRun):
            data = NOT_RUN
        else:
            data = encode(
                result.value if result.error is None else session.error_reply(result.error), session.protocol
            )
        self._expected_bytes += len(data)
        is_too_large = session.write_buffer.size_bytes + self._expected_bytes > EXEC_REPLY_BYTES_MAX
        self._expected[position] = TOO_LARGE if is_too_large and len(data) > len(TOO_LARGE) else data

    def add_expected(self) -> None:
        self.unsent += b"".join(self._expected)
        if len(self.unsent) >= (HELD_BYTES_MAX if self._session.queued_unsent else SEND_BYTES):
            self._send()

    async def show_progress(self, done: Promise[None]) -> None:
        while True:
            with trio.move_on_after(SEND_MS / 1_000):
                await all_of([done]).wait()
            if done.done:
                return
            if self._session.queued_unsent:
                self._session.send_queued(1)
            elif self.unsent:
                self._send()

    def _send(self) -> None:
        if self._is_wanted:
            self._session.send_part(bytes(self.unsent))
        self.unsent = bytearray()
        self.has_begun = True


def _take(session: Session, name: str) -> Transaction:
    transaction, session.transaction = session.transaction, None
    if transaction is None:
        raise RedisError(f"{name} without MULTI")
    return transaction


HANDLERS: Handlers = {
    "MULTI": Command(multi, 1),
    "EXEC": Command(exec_, 1),
    "WATCH": Command(watch, -2),
    "DISCARD": Command(discard, 1),
}
