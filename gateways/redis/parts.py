"""Starts consecutive commands of a pipeline or transaction, so that their requests form one batch.

While a handler starts, its first request goes into the batch (node/broker/redis/batch.py), and is not sent yet. A
handler that needs more, such as a look-up, returns a coroutine instead. It then runs alone, after the batch.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import islice, takewhile
from types import CoroutineType

import trio

from gateways.redis.errors import RedisError
from gateways.redis.keys import Keys
from gateways.redis.replies import Reply
from gateways.redis.session import Request, Session
from gateways.redis.table import Sharing
from node.broker.redis.batch import Destination, is_refusal
from plait.wire.errors import PermissionDenied, PlaitError
from replication.runtime.promise import Promise, all_of, complete, rejected, resolved, start

COMMANDS_PER_TURN = 512
_ADDING_COMMANDS = frozenset({"XADD", "SET", "SETNX", "SETEX", "PSETEX", "MSET", "MSETNX"})
"""Those that add data and may run alone. No later ack or delete may overtake them."""
_SAME_IF_EMPTY = frozenset({"XLEN", "XRANGE", "XREVRANGE", "XREAD", "XDEL", "XDELEX", "XTRIM", "XACK", "XACKDEL"})
"""Those that cannot tell an empty stream from a missing one, so a later command's stream may be created first."""
LOOKUPS_MAX = 100
"""How often a command starts again because another client has just deleted its stream."""


def shares(request: Request) -> bool:
    assert request.command is not None
    sharing = request.command.sharing
    return sharing is not Sharing.NEVER and (sharing is not Sharing.IN_TRANSACTION or not request.may_block)


def may_wait(request: Request) -> bool:
    assert request.command is not None
    return request.command.blocking and request.may_block and b"BLOCK" in map(bytes.upper, request.args)


def call_handler(request: Request) -> Reply:
    assert request.command is not None
    try:
        return request.command.handler(request)
    except Exception as error:  # the session logs a bug
        return rejected(error)


def run_alone(request: Request) -> Promise[Reply]:
    return _as_promise(request, call_handler(request))


def _as_promise(request: Request, result: Reply) -> Promise[Reply]:
    if not isinstance(result, CoroutineType):
        return result if isinstance(result, Promise) else resolved(result)
    return start(request.session.node.tasks, "redis command", result, cancellable=may_wait(request))


class Part:
    """The commands that share one batch."""

    def __init__(self, session: Session, is_transaction: bool) -> None:
        self.batch = session.broker.new_batch(is_transaction)
        self.requests: list[Request] = []
        self._results: list[Promise[Reply]] = []
        self._session = session
        self._keys = Keys(session)
        self._refreshed: Promise[None] | None = None
        self._other_arguments: set[bytes] = set()
        self._examined = 0  # how many requests `_other_arguments` covers
        self._creatable: set[bytes] | None = None
        """The keys that the commands would create if they were missing, once that is known."""

    async def gather(self, requests: deque[Request], commands_max: int) -> None:
        """Take and start at least one of the leading commands."""
        alone_keys: set[bytes] = set()
        while requests and len(self.requests) < commands_max:
            request = requests[0]
            assert request.command is not None
            if alone_keys and not alone_keys.isdisjoint(request.args[1:]):
                return
            if (
                self.batch.missing
                and (key := _created_key(request))
                and self._keys.name(key) in self.batch.missing
            ):
                return
            result = await self._start(requests, commands_max) if shares(request) else None
            self.requests.append(requests.popleft())
            is_alone = result is None
            if result is None:
                result = self.batch.add_action(Destination.ALONE, partial(run_alone, request))
                alone_keys.update(request.args[1:])
            self._results.append(self.batch.end_command(result, may_wait(request)))
            may_be_overtaken = self.batch.is_transaction and shares(request)
            if is_alone and (not may_be_overtaken or request.command.name in _ADDING_COMMANDS):
                return
            if len(self.requests) % COMMANDS_PER_TURN == 0:
                await trio.lowlevel.checkpoint()

    def take_results(self) -> list[Promise[Reply]]:
        results = self._results
        self._results = []
        return results

    def finished(self) -> Promise[None] | None:
        """Return a promise of the end of all commands, or None if the last may wait for entries."""
        return None if may_wait(self.requests[-1]) else all_of(self._results)

    async def _start(self, requests: deque[Request], commands_max: int) -> Promise[Reply] | None:
        """Start the first command in the batch. Return None if it must run alone."""
        request = requests[0]
        assert request.command is not None
        try:
            if request.command.sharing is Sharing.STRINGS:
                await self._refresh(request)
            result = self._try_start(request)
            for _ in range(LOOKUPS_MAX):
                if result is not None or not await self._look_up(requests, commands_max):
                    break
                result = self._try_start(request)
        except PlaitError as error:
            return rejected(error)
        return result

    def _try_start(self, request: Request) -> Promise[Reply] | None:
        calls = request.broker.stream_calls
        calls.batch = self.batch
        result = call_handler(request)
        calls.batch = None
        if isinstance(result, CoroutineType):
            result.close()
            return None
        return _as_promise(request, result)

    async def _refresh(self, request: Request) -> None:
        """Learn of all streams once, since a key that names none is taken for a string."""
        if self._refreshed is None:
            with suppress(PermissionDenied):
                if self._keys.has_stream(request.args[1]):
                    return
            self._refreshed = Promise()
            await complete(self._refreshed, self._keys.refresh())
        self._refreshed.result()

    async def _look_up(self, requests: deque[Request], commands_max: int) -> bool:
        """Create the first command's stream, or learn whether it exists. Return False if that cannot help."""
        request = requests[0]
        is_transaction = self.batch.is_transaction
        key = _only_key(request)
        if key is None or self._keys.has_stream(key) or self._keys.name(key) in self.batch.missing:
            return False
        if key in self._string_keys():
            return False
        if not is_transaction and not _created_key(request):
            return False
        try:
            if self._creatable is None or key in self._creatable or _created_key(request):
                await self._create_streams(requests, commands_max - len(self.requests))
            if is_transaction and await self._keys.find(key) is None and not _created_key(request):
                self.batch.missing.add(self._keys.name(key))
        except RedisError:  # the key has another type
            return False
        return is_transaction or self._keys.has_stream(key)

    def _string_keys(self) -> set[bytes]:
        """Return the arguments of the started commands that are not on a stream."""
        for request in self.requests[self._examined :]:
            if _only_key(request) is None:
                self._other_arguments.update(request.args[1:])
        self._examined = len(self.requests)
        return self._other_arguments

    async def _create_streams(self, requests: deque[Request], count: int) -> None:
        """Create the streams that the next commands would create, so that they elect their leaders together."""
        named = set(self._string_keys())
        creatable = []
        for request in takewhile(shares, islice(requests, count)):
            assert request.command is not None
            key = _only_key(request)
            if key is None:
                named.update(request.args[1:])
            elif key not in named and not (self.batch.is_transaction and request.command.name in _SAME_IF_EMPTY):
                named.add(key)
                if _created_key(request):
                    creatable.append(key)
        self._creatable = set(creatable)
        keys = []
        for key in creatable:
            with suppress(PlaitError):  # its command reports that
                if not self._keys.has_stream(key) and self._keys.name(key) not in self.batch.missing:
                    keys.append(key)
        if keys and self.batch.is_transaction:
            check_rights(self._session, requests)
        tasks = self._session.node.tasks
        creations = [start(tasks, "redis create", self._keys.create(key)) for key in keys]
        await all_of(creations).wait()
        for creation in creations:  # in a pipeline, each command tries again by itself
            if self.batch.is_transaction and is_refusal(creation.error):
                raise creation.error


def _only_key(request: Request) -> bytes | None:
    """Return the key of a command on one stream."""
    assert request.command is not None
    with suppress(RedisError):  # its handler reports the error
        keys = [] if request.command.keys is None else request.command.keys(request.args)
        return keys[0] if len(keys) == 1 else None
    return None


def _created_key(request: Request) -> bytes | None:
    assert request.command is not None
    with suppress(RedisError, PlaitError):  # its handler reports the error
        return None if request.command.creates is None else request.command.creates(request.args)
    return None


def check_rights(session: Session, requests: Iterable[Request]) -> None:
    """Raise PermissionDenied if one of the commands would get it. This starts them, but sends nothing."""
    if session.broker.keys.is_unrestricted:
        return
    probe = Part(session, is_transaction=True)
    try:
        for request in requests:
            if request.args[0].upper() == b"SELECT":  # the later keys are in another database
                return
            result = probe._try_start(request) if shares(request) else None
            if result is not None and isinstance(result.error, PermissionDenied):
                raise result.error
    finally:
        probe.batch.discard()
