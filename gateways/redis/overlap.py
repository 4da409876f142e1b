"""Decides which commands of a pipeline or transaction run at the same time, and starts them.

Consecutive XADDs start at once and share a commit, and so do consecutive commands on strings. An XACK, XDEL,
PUBLISH or EXPIRE of a stream *trails*: it starts when the commands before it have ended, together with others of
its kind, and lets later ones go ahead. A crash can therefore leave an entry unacknowledged, but never
acknowledged without the entry that was added before.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from types import CoroutineType
from typing import NamedTuple, Protocol

from gateways.redis.errors import RedisError
from gateways.redis.metrics import Counters
from gateways.redis.replies import Reply
from gateways.redis.table import Command, OverlapKind
from node.broker import Broker
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise

STRICT_COMMANDS = 8
"""In a pipeline of up to this length, and at the end of any other, no command overtakes one on another key."""
WINDOW = 128
NODE_WINDOW = 1_024
"""Trailing commands in flight on a connection and on a node. Each may be a request to another node."""


class Context(Protocol):
    node: Broker
    counters: Counters
    trailing_commands: int


class Request(Protocol):
    args: list[bytes]
    command: Command | None


class _Trailing(NamedTuple):
    request: Request
    targets: Sequence[Hashable]
    reply: Promise[Reply]


class Overlap:
    """The commands that have started since none was running."""

    def __init__(self, context: Context, error_reply: Callable[[Exception], Reply]) -> None:
        self._error_reply = error_reply
        self._context = context
        self._kinds: set[OverlapKind] = set()
        self._key: bytes | None = None
        """The key of the commands, if they all have the same."""
        self._trailed: dict[bytes, OverlapKind] = {}
        """The keys of the trailing commands, each with its last kind."""
        self._started: deque[Promise[Reply]] = deque()
        self._trailing: dict[OverlapKind, list[_Trailing]] = {}
        self._caught_up: Promise[None] | None = None
        """Set while trailing commands wait or run."""

    def admits(self, request: Request, before: int, after: int) -> bool:
        """Return whether a command may be passed to `start` while others run. It has `after` more behind it."""
        (kind, _), kinds = _classify(request), self._kinds
        if kind is OverlapKind.NONE or OverlapKind.NONE in kinds or len(self._trailed) > NODE_WINDOW:
            return False
        if len(kinds) == 1 and kind in kinds and (kind is OverlapKind.STRINGS or request.args[1] == self._key):
            return True
        if not after or before + after < STRICT_COMMANDS:
            return False
        if kind is OverlapKind.APPEND:
            return (
                OverlapKind.STRINGS not in kinds and self._trailed.get(request.args[1]) is not OverlapKind.DELETE
            )
        if kind is OverlapKind.STRINGS:
            return OverlapKind.APPEND not in kinds and self._trailed.keys().isdisjoint(request.args)
        return kind not in (OverlapKind.ACK, OverlapKind.DELETE) or OverlapKind.PUBLISH not in kinds

    def start(self, request: Request, is_alone: bool) -> Reply:
        """Return the command's reply, a Promise of it or a coroutine. `is_alone` means that nothing else runs."""
        kind, targets = _classify(request)
        key = request.args[1] if kind else b""
        if is_alone:
            self._kinds, self._trailed, self._key = set(), {}, key
        elif key != self._key:
            self._key = None
        if targets is not None and kind is not OverlapKind.PUBLISH:
            self._trailed[key] = max(kind, self._trailed.get(key, kind))
        if targets is not None and not is_alone:
            self._kinds.add(kind)
            return self._trail(kind, _Trailing(request, targets, Promise()))
        result = self._call(request)
        if targets is not None and isinstance(result, CoroutineType):
            result = self._as_promise(result)
        if isinstance(result, Promise):
            self._kinds.add(kind)
            if kind:
                self._remember(result)
        elif isinstance(result, CoroutineType):
            self._kinds.add(OverlapKind.NONE)
            return result if is_alone else self._after_the_others(result)
        return result

    def _call(self, request: Request) -> Reply:
        assert request.command is not None
        self._context.counters.commands[request.command.name] += 1
        try:
            return request.command.handler(request)
        except Exception as error:  # `error_reply` logs a bug
            return self._error_reply(error)

    def _remember(self, reply: Promise[Reply]) -> None:
        while self._started and self._started[0].done:
            self._started.popleft()
        self._started.append(reply)

    def _trail(self, kind: OverlapKind, command: _Trailing) -> Promise[Reply]:
        self._trailing.setdefault(kind, []).append(command)
        if self._caught_up is None:
            self._caught_up = Promise()
            self._context.node.tasks.spawn("redis trailing commands", self._catch_up, self._caught_up)
        return command.reply

    async def _after_the_others(self, command: Awaitable[Reply]) -> Reply:
        await _wait_for([*self._started, *filter(None, [self._caught_up])])
        return await command

    async def _catch_up(self, caught_up: Promise[None]) -> None:
        while self._trailing:
            trailing, self._trailing = self._trailing, {}
            await _wait_for(list(self._started))
            for kind in sorted(trailing):
                await self._run(_latest(trailing[kind]) if kind is OverlapKind.EXPIRE else trailing[kind])
        self._caught_up = None
        caught_up.resolve(None)

    async def _run(self, commands: Iterable[_Trailing]) -> None:
        """Run the commands of a kind together, except those with a common target."""
        context = self._context
        running: list[Promise[Reply]] = []
        busy: set[Hashable] = set()

        def on_done(_: Promise[Reply]) -> None:
            context.trailing_commands -= 1

        for request, targets, reply in commands:
            if len(running) >= WINDOW or context.trailing_commands >= NODE_WINDOW or not busy.isdisjoint(targets):
                await _wait_for(running)
                running, busy = [], set()
            busy.update(targets)
            running.append(reply)
            context.trailing_commands += 1
            reply.then(on_done)
            self._as_promise(self._call(request)).then(reply.complete_from)
        await _wait_for(running)

    def _as_promise(self, result: Reply) -> Promise[Reply]:
        if isinstance(result, Promise):
            return result
        promise: Promise[Reply] = Promise()
        if isinstance(result, CoroutineType):
            self._context.node.tasks.spawn("redis command", complete, promise, result)
        else:
            promise.resolve(result)
        return promise


async def complete(reply: Promise[Reply], command: Awaitable[Reply]) -> None:
    try:
        reply.resolve(await command)
    except Exception as error:  # the session logs a bug
        reply.reject(error)


def _classify(request: Request) -> tuple[OverlapKind, Sequence[Hashable] | None]:
    """Return a command's overlap kind, and its targets if it trails."""
    command = request.command
    assert command is not None
    if command.targets is None:
        return command.overlap, None
    try:
        targets = command.targets(request)
    except (RedisError, PlaitError):  # the handler reports it
        return OverlapKind.NONE, None
    if targets is not None:
        return command.overlap, targets
    return OverlapKind.STRINGS if command.overlap is OverlapKind.EXPIRE else OverlapKind.NONE, None


def _latest(commands: list[_Trailing]) -> Iterable[_Trailing]:
    """Keep only the last EXPIRE of each key. The others have no lasting effect, and get its reply."""
    latest = {each.request.args[1]: each for each in commands}
    for each in commands:
        if (last := latest[each.request.args[1]]) is not each:
            last.reply.then(each.reply.complete_from)
    return latest.values()


async def _wait_for(promises: Iterable[Promise[Reply]]) -> None:
    for promise in promises:
        with suppress(Exception):  # that command's reply has its error
            await promise.wait()
