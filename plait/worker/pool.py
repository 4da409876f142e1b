"""A pool of processes for handlers that need a core of their own, or that must be killed at their time limit.

The worker keeps the connection and the leases, so a handler that holds the GIL costs no lease. Processes are
spawned, because a fork would copy the worker's threads' locks and its socket.

Rule: a process runs one attempt at a time, and is never used again after an attempt was interrupted. So a kill
cannot hit the next attempt.
"""

from __future__ import annotations

import inspect
import multiprocessing
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import anyio
from anyio.abc import TaskGroup

from plait.wire.errors import SettingInvalid
from plait.worker import hooks, pool_child
from plait.worker.attempt import NotStarted, ProcessFailed
from plait.worker.executors import Job
from plait.worker.logs import logger
from plait.worker.pool_messages import Done, Failure, MessageCall, Progress, Setup, Work
from plait.worker.pool_pipe import AsyncPipe
from plait.worker.registry import POOL_PROCESS_NAME
from plait.worker.threads import Threads

EXIT_POLL_S = 0.2
"""A process's own children may keep its pipe open, so its exit is also polled."""
START_RETRY_S = 5.0
"""The delay of a message for which no process could be started."""


class _Child:
    def __init__(self, setup: Setup, threads: Threads) -> None:
        context = multiprocessing.get_context("spawn")
        ours, theirs = socket.socketpair()
        self.jobs = 0
        self.pipe = AsyncPipe(ours)
        self.process = context.Process(target=pool_child.main, args=(theirs, setup), name=POOL_PROCESS_NAME)
        self._threads = threads
        with theirs:
            self.process.start()

    async def exchange(self, *sent: object) -> Any:
        """Send, and return the process's answer. Raises ProcessFailed."""
        with suppress(EOFError, OSError):
            for message in sent:
                await self.pipe.send(message)
            return await self.pipe.receive()
        await self.join(EXIT_POLL_S)
        raise ProcessFailed(f"its process {_describe_exit(self.process.exitcode)}")

    async def end(self) -> None:
        """Wait while the process runs its shutdown hooks and exits."""
        with suppress(OSError):
            await self.pipe.send(None)
        await self.join(hooks.SHUTDOWN_S)

    async def join(self, timeout_s: float) -> None:
        await self._threads.run(partial(self.process.join, timeout_s))

    def kill(self) -> None:
        """Kill the process and the processes that it has started."""
        if sys.platform != "win32" and self.process.pid is not None:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.kill()


class Pool:
    def __init__(self, size: int, max_jobs: int | None, setup: Setup, threads: Threads) -> None:
        self.size = size
        self.start_failure = ""
        """Why the last process could not start, if it could not."""
        self._max_jobs = max_jobs
        self._setup = setup
        self._threads = threads
        self._free = anyio.Semaphore(size, fast_acquire=True)
        self._turns = {key: anyio.Lock(fast_acquire=True) for key in setup.keys}
        """Only one message of each handler waits for a process, so the handlers take turns."""
        self._waiting: set[anyio.CancelScope] = set()
        self._is_stopping = False
        self._children: set[_Child] = set()
        self._idle: list[_Child] = []
        self._tasks: TaskGroup

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Start the processes, and end them after the block. Raises what the application raises in them."""
        failure: BaseException | None = None
        async with anyio.create_task_group() as self._tasks:
            watching = anyio.CancelScope()
            self._tasks.start_soon(self._watch_exits, watching)
            try:
                await self._start_all()
                yield
            except Exception as error:  # raised below, without an exception group around it
                failure = error
            finally:
                watching.cancel()
                with anyio.CancelScope(shield=True):
                    async with anyio.create_task_group() as endings:
                        while self._idle:
                            endings.start_soon(self._retire, self._idle.pop())
        if failure is not None:
            raise failure

    async def run(self, key: str, job: Job) -> Any:
        """The executor of the handlers in the pool."""
        with job.off_the_clock():
            child = await self._acquire(key)
        try:
            job.begin()
            done = await self._converse(child, key, job)
        except BaseException:
            await self._kill(child)
            raise
        else:
            child.jobs += 1
            if child.jobs == self._max_jobs or done.is_too_large:
                self._tasks.start_soon(self._retire, child)
            else:
                self._idle.append(child)
        finally:
            self._free.release()
        if done.failure is not None:
            raise done.failure.exception()
        return done.result

    def stop(self) -> None:
        """Leave the messages that still wait for a process to other workers."""
        self._is_stopping = True
        for waiting in self._waiting:
            waiting.cancel()

    async def _acquire(self, key: str) -> _Child:
        """Raises NotStarted."""
        if self._is_stopping:
            raise NotStarted(0)
        with anyio.CancelScope() as waiting:
            self._waiting.add(waiting)
            try:
                async with self._turns[key]:
                    await self._free.acquire()
                try:
                    return await self._take_child()
                except BaseException:
                    self._free.release()
                    raise
            finally:
                self._waiting.remove(waiting)
        raise NotStarted(0)

    async def _start_all(self) -> None:
        logger.info("Starting the pool's %d processes, which import the application and run its hooks", self.size)
        starting = [self._spawn() for _ in range(self.size)]
        try:
            while starting:
                await self._wait_until_ready(starting[-1])
                self._idle.append(starting.pop())
        finally:
            for child in starting:
                await self._kill(child)

    async def _wait_until_ready(self, child: _Child) -> None:
        try:
            ready = await child.exchange()
        except ProcessFailed as error:
            raise SettingInvalid(f"The pool cannot start: {error}, as its output may explain.") from None
        if ready.failure is not None:
            raise ready.failure.exception()

    async def _take_child(self) -> _Child:
        """Raises NotStarted if no process can start, which is not the message's fault."""
        while self._idle:
            child = self._idle.pop()
            if child.process.is_alive():
                return child
            await self._kill(child)
        try:
            child = self._spawn()
            try:
                await self._wait_until_ready(child)
            except BaseException:
                await self._kill(child)
                raise
        except (Exception, SystemExit) as error:
            logger.exception("Cannot start a process of the pool")
            self.start_failure = repr(error)
            raise NotStarted(START_RETRY_S) from error
        self.start_failure = ""
        return child

    async def _converse(self, child: _Child, key: str, job: Job) -> Done:
        message = job.leased
        record = message._record
        sent: object = Work(
            key,
            job.attempt.handler,
            job.attempt.source,
            (record.offset, record.timestamp_ms, record.key, record.value, record._headers),
            message.partition,
            job.attempt.message._namespace,
            message.deliveries,
            job.attempt.number,
        )
        while True:
            answer: Done | MessageCall | Progress = await child.exchange(sent)
            while isinstance(answer, Progress):
                message.send_progress(answer.report)
                answer = await child.exchange()
            if isinstance(answer, Done):
                return answer
            sent = None
            try:
                result = getattr(message, answer.method)(*answer.args, **answer.kwargs)
                if inspect.isawaitable(result):
                    await result
            except Exception as error:  # raised again in the handler
                sent = Failure.of(error)

    async def _retire(self, child: _Child) -> None:
        try:
            await child.end()
        finally:
            await self._kill(child)  # a thread may keep it alive, and its own children may be left

    async def _kill(self, child: _Child) -> None:
        child.kill()
        self._children.discard(child)
        child.pipe.socket.close()
        with anyio.CancelScope(shield=True):  # the retry must not overlap with this attempt
            await child.join(hooks.SHUTDOWN_S)

    def _spawn(self) -> _Child:
        child = _Child(self._setup, self._threads)
        self._children.add(child)
        return child

    async def _watch_exits(self, scope: anyio.CancelScope) -> None:
        with scope:
            while True:
                await anyio.sleep(EXIT_POLL_S)
                for child in self._children:
                    if not child.process.is_alive():
                        with suppress(OSError):
                            child.pipe.socket.shutdown(socket.SHUT_RDWR)


def _describe_exit(code: int | None) -> str:
    if code is None:
        return "has closed its pipe"
    return f"was ended by {signal.Signals(-code).name}" if code < 0 else f"exited with code {code}"
