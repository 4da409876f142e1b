"""Handles a reader of the output that leaves early, as `head` does.

A command then goes on without that output, so that its exit code stays true. Only one that streams messages must
stop, and it must not acknowledge those that are still in the pipe.
"""

from __future__ import annotations

import io
import os
import select
import stat
import sys
from typing import Any, TextIO

import trio

from plait.common.backoff import Backoff

QUICK_CHECKS = 200
"""How often the pipe is checked without a pause. A waiting reader takes a line within that time."""
PAUSE_MS_MAX = 50


class _Output(io.FileIO):
    needs_reader = False

    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except BrokenPipeError:
            if self.needs_reader:
                raise
            return len(data)


def outlive_readers() -> None:
    sys.stdout = _tolerant(sys.stdout)
    sys.stderr = _tolerant(sys.stderr)


def stop_without_reader() -> None:
    """Make a write to standard output raise BrokenPipeError again."""
    output = getattr(sys.stdout.buffer, "raw", sys.stdout.buffer)
    if isinstance(output, _Output):
        output.needs_reader = True


def is_pipe(output: TextIO) -> bool:
    try:
        return stat.S_ISFIFO(os.fstat(output.fileno()).st_mode)
    except io.UnsupportedOperation:  # a program that calls the command has redirected its output to memory
        return False


def can_wait_until_read() -> bool:
    return sys.platform != "win32"


async def wait_until_read(pipe: int) -> None:
    """Wait until a pipe is empty. Raises BrokenPipeError if its reader leaves first."""
    for _ in range(QUICK_CHECKS):
        if _is_read(pipe):
            return
        os.sched_yield()
    backoff = Backoff(1, PAUSE_MS_MAX)
    while not _is_read(pipe):  # noqa: ASYNC110 - no event says that a pipe is empty
        await trio.sleep(backoff.next() / 1_000)


def _is_read(pipe: int) -> bool:
    if sys.platform == "darwin":  # it reports a pipe without a reader as empty
        is_empty = not os.fstat(pipe).st_size
        has_left = _has_no_reader(pipe)
        is_read = is_empty and not has_left
    else:
        import fcntl
        import termios

        has_left = _has_no_reader(pipe)
        is_read = not any(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)))
    if has_left and not is_read:
        raise BrokenPipeError
    return is_read


def _has_no_reader(pipe: int) -> bool:
    poller = select.poll()
    poller.register(pipe, select.POLLOUT)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poller.poll(0))


def _tolerant(stream: TextIO) -> TextIO:
    if not isinstance(stream, io.TextIOWrapper) or stream.isatty():
        return stream
    raw = _Output(stream.fileno(), "w", closefd=False)
    is_unbuffered = stream.write_through
    return io.TextIOWrapper(
        raw if is_unbuffered else io.BufferedWriter(raw),
        stream.encoding,
        stream.errors,
        line_buffering=stream.line_buffering,
        write_through=is_unbuffered,
    )
