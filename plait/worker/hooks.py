"""A worker's startup, shutdown and error hooks."""

from __future__ import annotations

import inspect
import logging
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from functools import partial
from typing import Any

import anyio

from plait.client.client import Client
from plait.client.messages.types import Received
from plait.wire.errors import SettingInvalid
from plait.worker.threads import Threads

SHUTDOWN_S = 10.0
"""Time limit for all shutdown hooks together."""

logger = logging.getLogger("plait.worker")


@dataclass(frozen=True, slots=True)
class HandlerFailure:
    """A failed attempt at a message, as passed to a hook of `Worker.on_error`."""

    error: BaseException
    message: Received
    source: str
    """Where the message came from: "queue NAME" or "subscription NAME of TOPIC"."""
    attempt: int
    """The number of the attempt, from 1."""
    will_retry: bool
    """False if the message is about to be dead-lettered."""


class Hook:
    """A sync or async function that takes `arguments` values and, if it is async, optionally the client."""

    def __init__(self, function: Callable[..., Any], *arguments: str) -> None:
        """Raises SettingInvalid."""
        self.name: str = getattr(function, "__name__", None) or type(function).__name__
        self._function = function
        self._is_async = inspect.iscoroutinefunction(function)
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise SettingInvalid(f"Hook {self.name} is a generator, so calling it does nothing. Remove `yield`.")
        self._takes_client = not _accepts(function, len(arguments))
        if self._takes_client and not (self._is_async and _accepts(function, len(arguments) + 1)):
            raise SettingInvalid(
                f"Hook {self.name} must be a function that takes ({', '.join(arguments)}), or an async one that "
                f"takes ({', '.join([*arguments, 'client'])})."
            )

    async def call(self, client: Client, threads: Threads, *arguments: object) -> None:
        call = partial(self._function, *arguments, *([client] if self._takes_client else []))
        result = call() if self._is_async else await threads.run(call)
        while inspect.isawaitable(result):  # also from an async function behind a sync decorator
            result = await result

    async def call_or_log(self, client: Client, threads: Threads, *arguments: object) -> None:
        cancelled = anyio.get_cancelled_exc_class()
        try:
            await self.call(client, threads, *arguments)
        except (Exception, SystemExit, cancelled) as error:
            if isinstance(error, cancelled) and anyio.current_effective_deadline() == -math.inf:
                raise  # otherwise the hook awaited a cancelled asyncio task
            logger.exception("Hook %s failed", self.name)


class Hooks:
    """The hooks of one worker, in the order of their registration."""

    def __init__(self) -> None:
        self.startup: list[Hook] = []
        self.shutdown: list[Hook] = []
        self.error: list[Hook] = []

    @asynccontextmanager
    async def lifespan(self, client: Client) -> AsyncIterator[None]:
        """Run the startup hooks and, if they succeed, the shutdown hooks however the block ends."""
        with closing(Threads("hooks", client._connection.timers)) as threads:
            for hook in self.startup:
                await hook.call(client, threads)
            try:
                yield
            finally:
                with anyio.move_on_after(SHUTDOWN_S, shield=True) as scope:
                    for hook in reversed(self.shutdown):
                        await hook.call_or_log(client, threads)
                if scope.cancelled_caught:
                    logger.error("Shutdown hooks were abandoned after %g s, in %s", SHUTDOWN_S, hook.name)


def _accepts(function: Callable[..., Any], count: int) -> bool:
    try:
        inspect.signature(function).bind(*range(count))
    except TypeError:
        return False
    except ValueError:  # a built-in function may have no signature
        pass
    return True
