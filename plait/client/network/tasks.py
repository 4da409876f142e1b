"""The tasks that serve a client's connection, and where they run.

On asyncio they run under a task of their own, so any task can close the client. Trio has no such tasks, so they
run in the `async with` block's task or in a nursery of the application.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import anyio
from anyio.abc import TaskGroup

from plait.client.network.connection import Connection
from plait.wire.errors import Closed

STOP_S = 5.0
"""Maximum wait for the cancelled tasks to close their sockets."""

Work = Callable[[], Coroutine[Any, Any, None]]


class BackgroundTasks:
    """One client's tasks. `on_end` is called once they have ended, for whatever reason."""

    def __init__(self, connection: Connection, on_end: Callable[[], None]) -> None:
        self._connection = connection
        self._on_end = on_end
        self._stopping = anyio.Event()
        self._host: asyncio.Task[None] | None = None
        self._group: TaskGroup | None = None
        self._failure: Exception | None = None

    def detach(self, before_loop_ends: Work | None = None) -> None:
        """Start under a new asyncio task. If `asyncio.run` cancels it, reconnect to run `before_loop_ends`."""
        self._host = asyncio.create_task(self._run_detached(before_loop_ends), name="plait client")

    async def enter(self) -> None:
        """Start as children of the calling task, which must also call `exit`."""
        self._group = anyio.create_task_group()
        await self._group.__aenter__()
        self._start(self._group)

    async def exit(self, error: BaseException | None) -> None:
        """Stop the tasks without wrapping the block's exception in an ExceptionGroup."""
        try:
            if self._group is None:
                await self.stop()
                return
            self._group.cancel_scope.cancel()
            if isinstance(error, anyio.get_cancelled_exc_class()):
                await self._group.__aexit__(type(error), error, error.__traceback__)
            else:
                await self._group.__aexit__(None, None, None)
        finally:
            self._on_end()

    def stop_soon(self) -> None:
        self._stopping.set()

    async def wait_for_stop(self) -> None:
        await self._stopping.wait()

    async def stop(self) -> None:
        """Stop detached tasks and wait for them. Raises the error with which they crashed, if any."""
        self.stop_soon()
        if self._host is not None and not self._host.done():
            with anyio.CancelScope(shield=True):
                await asyncio.wait([self._host], timeout=STOP_S)
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure

    async def _run_detached(self, before_loop_ends: Work | None) -> None:
        try:
            await self._run_during(self.wait_for_stop)
        except asyncio.CancelledError:
            if before_loop_ends is not None and not self._connection.closed:
                await self._run_during(before_loop_ends)
            self._connection.fatal = Closed(
                "The client was closed when its event loop ended; nothing was done. Connect in the current loop."
            )
            raise
        except Exception as error:  # raised by `stop`
            self._failure = error
            self._connection.fatal = Closed(f"The client was closed by an error in its background task: {error!r}")
        finally:
            self._on_end()

    async def _run_during(self, work: Work) -> None:
        async with anyio.create_task_group() as group:
            self._start(group)
            await work()
            group.cancel_scope.cancel()

    def _start(self, group: TaskGroup) -> None:
        def spawn(run: Work) -> None:
            group.start_soon(run)

        self._connection.spawn = spawn
        group.start_soon(self._connection.timers.run, name="plait client timers")
        group.start_soon(self._connection.run, name="plait client connection")
