"""A worker's startup, shutdown and error hooks."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from functools import partial
from typing import Any

import anyio

from plait.client.client import Client
from plait.client.messages.types import Received
from plait.wire.errors import SettingInvalid
from plait.worker.django_connections import renewed_connections, uses_django, with_own_connections
from plait.worker.failures import is_interruption
from plait.worker.handler import accepts, awaited, name_of, wraps_async
from plait.worker.logs import logger
from plait.worker.threads import Threads

SHUTDOWN_S = 10.0
"""Time limit for all shutdown hooks together."""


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
        self.name = name_of(function)
        self._function = function
        self.is_async = inspect.iscoroutinefunction(function)
        self.wraps_async = wraps_async(function)
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise SettingInvalid(f"Hook {self.name} is a generator, so calling it does nothing. Remove `yield`.")
        self._takes_client = not accepts(function, len(arguments))
        if self._takes_client and not (self.is_async and accepts(function, len(arguments) + 1)):
            raise SettingInvalid(
                f"Hook {self.name} must be a function that takes ({', '.join(arguments)}), or an async one that "
                f"takes ({', '.join([*arguments, 'client'])})."
            )

    def call_sync(self, *arguments: object) -> Any:
        if not uses_django():
            return self._function(*arguments)
        with renewed_connections():
            return self._function(*arguments)

    async def call(self, client: Client, threads: Threads, *arguments: object) -> None:
        async def run() -> None:
            if self.is_async:
                await awaited(self._function(*arguments, *([client] if self._takes_client else [])))
            else:  # it may be a sync decorator around an async function
                await awaited(await threads.run(partial(self.call_sync, *arguments)))

        await (with_own_connections(run) if uses_django() else run())

    async def call_or_log(self, client: Client, threads: Threads, *arguments: object) -> None:
        try:
            await self.call(client, threads, *arguments)
        except BaseException as error:  # a hook's failure must not stop the worker
            if is_interruption(error, self.is_async):
                raise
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
        with closing(Threads("hooks", client._connection)) as threads:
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
