"""Starts a connection's commands, and lets those of a pipeline share their rounds.

Consecutive XADDs to one stream start at once, because the node keeps their order. Any other command that can share
is queued, and runs in the next `Part`. A command that cannot share runs when all earlier ones have ended.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from types import CoroutineType

from gateways.redis.parts import Part, call_handler, may_wait, shares
from gateways.redis.replies import Reply
from gateways.redis.session import Request, Session
from gateways.redis.table import Sharing
from replication.runtime.promise import Promise, all_of

PART_COMMANDS = 512
"""Maximum commands of a pipeline that run as one part. It bounds the time to apply their log entry."""


class Pipeline:
    def __init__(self, session: Session) -> None:
        self._session = session
        self._is_open = False
        """Whether a further command may start while the earlier ones run."""
        self._adds_to: bytes | None = None
        """The key of the running commands, if all are XADDs that have started at once."""
        self._last_add: Promise[Reply] | None = None
        self._queued: deque[Request] = deque()
        self._replies: deque[Promise[Reply]] = deque()
        self._is_running = False

    def admits(self, request: Request) -> bool:
        """Return whether a command may be passed to `start` while others run."""
        return self._is_open and shares(request)

    def start(self, request: Request, is_alone: bool, is_last: bool) -> Reply:
        """Return the command's reply, a Promise of it or a coroutine. `is_alone` means that nothing else runs."""
        command = request.command
        assert command is not None
        self._session.context.counters.commands[command.name] += 1
        if command.name == "XADD":
            key = request.args[1]
            if is_alone:
                self._adds_to = key if is_last or self._only_adds_follow(key) else None
                self._is_open = True
            if key == self._adds_to:
                result = call_handler(request)
                if isinstance(result, Promise):
                    self._last_add = result
                if not isinstance(result, CoroutineType):
                    return result
                result.close()
        elif is_alone and (is_last or not shares(request)):
            self._is_open = False
            return call_handler(request)
        self._adds_to = None
        self._is_open = not may_wait(request)
        self._queued.append(request)
        self._replies.append(Promise())
        if not self._is_running:
            self._is_running = True
            self._session.node.tasks.spawn("redis pipeline", self._run)
        return self._replies[-1]

    def _only_adds_follow(self, key: bytes) -> bool:
        """Return whether no other command could share a part with the XADDs to this key."""
        for args in islice(self._session.upcoming(), PART_COMMANDS):
            if args[1:2] != [key] or args[0].upper() != b"XADD":
                command = self._session.context.table.commands.get(args[0].upper())
                has_subcommands = args[0].upper() in self._session.context.table.subcommands
                return not has_subcommands and (command is None or command.sharing is Sharing.NEVER)
        return True

    async def _run(self) -> None:
        session = self._session
        while self._queued:
            await all_of([self._last_add]).wait()
            part = Part(session, is_transaction=False)
            await part.gather(self._queued, PART_COMMANDS)
            finished = part.finished()
            for result in part.take_results():
                reply = self._replies.popleft()
                result.then(reply.complete_from)
                if finished is None:  # a disconnect cancels a blocking read, which is the last command
                    reply.when_abandoned(result.abandon)
            is_end = not self._queued and not any(session.upcoming())
            await part.batch.send_pipeline(is_end, before_sending=session.wait_for_reader)
            await all_of([finished]).wait()
        self._is_running = False
