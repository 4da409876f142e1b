"""Finds the cause in what a handler has raised, describes it, and frees what it refers to."""

from __future__ import annotations

import gc
import math
import traceback
from collections.abc import Iterator
from contextlib import suppress
from types import TracebackType

import anyio

from plait.common.exit_codes import leaf_exceptions
from plait.wire.headers.dead_letters import shorten_error
from plait.worker.attempt import NotPicklable, NotUnderstood, Postpone, Reject


def is_interruption(error: BaseException, is_on_event_loop: bool) -> bool:
    """Return whether the worker's own task is being ended, as opposed to a failure of the application's code.

    Any exception can be such a failure, also a panic of an extension, or that of a cancelled asyncio task.
    """
    if is_on_event_loop and isinstance(error, KeyboardInterrupt | GeneratorExit):
        return True
    cancelled = anyio.get_cancelled_exc_class()
    has_cancellation = any(isinstance(leaf, cancelled) for leaf in leaf_exceptions(error))
    return has_cancellation and anyio.current_effective_deadline() == -math.inf


def cause_of(error: BaseException) -> BaseException:
    """Look inside an exception group, such as a task group raises. It stays a group if its failures differ."""
    if isinstance(error, RuntimeError) and isinstance(
        error.__cause__, StopIteration
    ):  # passed through a coroutine
        return error.__cause__
    leaves = list(leaf_exceptions(error))
    failures = [leaf for leaf in leaves if not isinstance(leaf, Postpone)]
    if not failures:
        return max(leaves, key=lambda leaf: leaf.args)  # the longest delay
    rejects = [leaf for leaf in failures if isinstance(leaf, Reject)]
    if rejects:
        return rejects[0]
    return failures[0] if len(failures) == 1 else error


def summary(error: BaseException) -> str:
    """Return text such as "ValueError: no such user", which is valid UTF-8 and of bounded length."""
    return shorten_error("; ".join(dict.fromkeys(map(_describe, leaf_exceptions(error)))))


def _describe(error: BaseException) -> str:
    if isinstance(error, NotPicklable):
        return str(error)
    text = "".join(traceback.format_exception_only(error)).strip().removeprefix(f"{Reject.__module__}.")
    return text.replace(NotUnderstood.__name__, Reject.__name__, 1) if isinstance(error, NotUnderstood) else text


def type_path(error: BaseException) -> str:
    """Return text such as "builtins.ValueError", by which the exception's class can be imported."""
    if isinstance(error, NotPicklable):
        return error.type_path
    kind = Reject if isinstance(error, NotUnderstood) else type(error)
    return f"{kind.__module__}.{kind.__qualname__}"


def application_traceback(error: BaseException) -> TracebackType | None:
    """Return the traceback without the worker's own frames at its start."""
    entry = error.__traceback__
    while entry is not None and entry.tb_frame.f_globals.get("__package__") == __package__:
        entry = entry.tb_next
    return entry


def free_variables(error: BaseException) -> None:
    """Drop the local variables of a failed attempt, which cycles would keep until the next garbage collection."""
    for each in _chain(error):
        for frame, _ in traceback.walk_tb(each.__traceback__):
            # Several tasks can meet one exception, and before Python 3.13, `clear` closes a suspended coroutine.
            has_returned = gc.is_tracked(frame)  # until then, its thread or coroutine owns the variables
            if has_returned:
                with suppress(RuntimeError):
                    frame.clear()


def _chain(error: BaseException) -> Iterator[BaseException]:
    seen: set[int] = set()
    pending: list[BaseException | None] = [error]
    while pending:
        current = pending.pop()
        if current is not None and id(current) not in seen:
            seen.add(id(current))
            yield current
            pending += (current.__cause__, current.__context__)
            if isinstance(current, BaseExceptionGroup):
                pending += current.exceptions
