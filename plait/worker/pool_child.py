"""A process of the pool. It imports the application, and runs one attempt at a time."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import os
import pickle
import signal
import socket
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from multiprocessing import parent_process
from pathlib import Path
from typing import Any, NoReturn, cast

from plait import blocking
from plait.client.messages.types import Received
from plait.tasks.link import Link, serving_link
from plait.wire.batch.records import Record
from plait.worker.attempt import Attempt, Reject, make_current
from plait.worker.django_connections import uses_django, with_own_connections
from plait.worker.failures import cause_of, free_variables
from plait.worker.handler import awaited, checked
from plait.worker.hooks import Hook
from plait.worker.logs import log_to_stderr, logger
from plait.worker.middleware import Middleware
from plait.worker.pool_messages import Done, Failure, MessageCall, Progress, Setup, Work
from plait.worker.pool_pipe import BlockingPipe
from plait.worker.progress import ProgressThrottle
from plait.worker.registry import AnyHandler
from plait.worker.signals import handling_stop_signals

_FORWARDED = ("ack", "nack", "reject", "extend", "ack_soon", "nack_soon", "reject_soon")


def main(connected: socket.socket, setup: Setup) -> None:
    pipe = BlockingPipe(connected)
    _end_with_parent()
    # A supervisor may signal all processes of a service. The worker then drains, and this process goes on.
    with handling_stop_signals(lambda number: None), suppress(EOFError, ConnectionError):
        try:
            registry = setup.load()
            handlers = {key: registry.registrations[key].handler() for key in setup.keys}
            serving_link.set(Link(setup.connect_arguments, is_usable=setup.connect_arguments is not None))
            log_to_stderr(setup.log_level)
            for hook in _sync(registry.hooks.startup):
                _finish(hook.call_sync())
        except BaseException as error:  # the application may raise anything
            pipe.send(Done(failure=Failure.of(error)))
            return
        pipe.send(Done())
        _serve(pipe, handlers, registry.middleware, setup)
        for hook in reversed(_sync(registry.hooks.shutdown)):
            try:
                _finish(hook.call_sync())
            except Exception:  # the other hooks still run
                logger.exception("Hook %s failed", hook.name)


def _serve(pipe: BlockingPipe, handlers: Mapping[str, AnyHandler], middleware: Middleware, setup: Setup) -> None:
    connect = partial(blocking.connect, **setup.connect_arguments or {})
    client = connect()  # it connects on first use
    pid = os.getpid()
    for work in iter(pipe.receive, None):
        if client._session.closed:  # by a handler
            client = connect()
        done = contextvars.copy_context().run(_attempt, work, handlers[work.key], middleware, pipe, client)
        if os.getpid() != pid:  # a process that the handler has forked must not answer too
            os._exit(0)
        for stream in (sys.stdout, sys.stderr):  # the next attempt may end in a kill
            with suppress(OSError, ValueError):
                stream.flush()
        is_too_large = setup.max_memory_bytes is not None and _memory_bytes() > setup.max_memory_bytes
        pipe.send(done._replace(is_too_large=is_too_large))
        del work, done


def _attempt(
    work: Work, handler: AnyHandler, middleware: Middleware, pipe: BlockingPipe, client: blocking.Client
) -> Done:
    message = Received(Record(*work.record), work.partition, work.namespace)
    attempt = Attempt(work.name, work.source, message, work.number)
    progress = ProgressThrottle(lambda report: pipe.send(Progress(report)), _call_later)
    attempt._on_progress = progress.offer
    make_current(attempt)
    try:
        call = handler.bind(
            _Inputs(attempt, _PooledMessage(message, _RemoteMessage(pipe), work.deliveries), client)
        )
        result = middleware.around_function(attempt, lambda: checked(_finish(call())))
        is_needed = message.reply_to or (attempt.task and isinstance(result, bytes))
        return Done(_as_reply(result) if is_needed else None)
    except BaseException as error:  # a handler's failure must not end the process
        failure = Failure.of(cause_of(error))
        free_variables(error)
        return Done(failure=failure)
    finally:
        progress.close()


def _call_later(delay_s: float, call: Callable[[], None]) -> None:
    timer = threading.Timer(delay_s, call)
    timer.daemon = True
    timer.start()


def _finish(result: Any) -> Any:
    """Run an awaitable on an event loop of its own."""
    if not inspect.isawaitable(result):
        return result
    call = partial(awaited, result)
    return asyncio.run(with_own_connections(call) if uses_django() else call())


def _as_reply(result: Any) -> Any:
    try:
        pickle.dumps(result)
    except Exception as error:  # a `__reduce__` may raise anything
        raise Reject(f"cannot send the result as a reply: {error}") from error
    return result


def _sync(hooks: list[Hook]) -> list[Hook]:
    return [hook for hook in hooks if not hook.wraps_async]


def _end_with_parent() -> None:
    """Otherwise a killed worker's attempt, with its subprocesses, would go on while another repeats it."""
    parent = parent_process()
    assert parent is not None, "the worker has started this process"
    if sys.platform != "win32":
        os.setpgid(0, 0)  # so that this process can be killed together with its children
    if sys.platform == "linux":  # the kernel kills them when the pipe closes, also while a handler holds the GIL
        import fcntl

        fcntl.fcntl(parent.sentinel, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(parent.sentinel, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(parent.sentinel, fcntl.F_SETFL, os.O_ASYNC)

    def watch() -> None:
        parent.join()
        if sys.platform != "win32":
            os.killpg(0, signal.SIGKILL)
        os._exit(1)

    threading.Thread(target=watch, name="plait parent watch", daemon=True).start()


def _memory_bytes() -> int:
    """Return the resident size, or on macOS its peak. On Windows it is unknown, and 0."""
    if sys.platform == "linux":
        _, resident_pages, *_ = Path("/proc/self/statm").read_text().split()
        return int(resident_pages) * os.sysconf("SC_PAGE_SIZE")
    elif sys.platform == "win32":
        return 0
    else:
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


class _RemoteMessage:
    """Stands in for the async message, its consumer and its portal. The worker carries out each call."""

    def __init__(self, pipe: BlockingPipe) -> None:
        self._pipe = pipe
        self._portal = self

    def call(self, function: Callable[[], None]) -> None:
        function()

    _put = call

    def __getattr__(self, method: str) -> Callable[..., None]:
        if method not in _FORWARDED:
            raise TypeError("A handler in the pool cannot acknowledge its message in a transaction. Use a thread.")
        return partial(self._forward, method)

    def _forward(self, method: str, /, *args: Any, **kwargs: Any) -> None:
        self._pipe.send(MessageCall(method, args, kwargs))
        failure: Failure | None = self._pipe.receive()
        if failure is not None:
            raise failure.exception()


class _PooledMessage(blocking.Leased):
    __slots__ = ("_deliveries",)

    def __init__(self, message: Received, remote: _RemoteMessage, deliveries: int) -> None:
        Received.__init__(self, message._record, message.partition, message._namespace)
        self._inner = self._consumer = cast(Any, remote)
        self._deliveries = deliveries

    @property
    def deliveries(self) -> int:
        return self._deliveries


@dataclass(frozen=True, slots=True)
class _Inputs:
    attempt: Attempt
    leased: blocking.Leased
    own_client: blocking.Client

    def message(self) -> NoReturn:
        raise AssertionError("the worker refuses such a handler when it starts")

    client = message

    def blocking_message(self) -> blocking.Leased:
        return self.leased

    def blocking_client(self) -> blocking.Client:
        return self.own_client
