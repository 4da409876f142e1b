"""One shard's process, as the supervisor sees it.

The supervisor forks the shards, and restarts those that exit.
"""

from __future__ import annotations

import ctypes
import os
import signal
import socket
import sys
import time
import traceback
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NoReturn

import msgspec

from plait.common import exit_codes
from server.shards.link import MESSAGE_BYTES_MAX, Message
from server.startup.ready import Ready

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
BACKOFF_MIN_S = 0.1
BACKOFF_MAX_S = 10.0
STABLE_S = 30.0
"""If a shard ran for this long before it exited, its restart delay is reset to the minimum."""
PR_SET_PDEATHSIG = 1
"""The `prctl` option with which Linux signals a process when its parent dies."""


class ShardProcess:
    def __init__(self, number: int) -> None:
        self.number = number
        self.pid = 0
        """0 while it does not run."""
        self.connection: socket.socket | None = None
        self.ready: Ready | None = None
        self.is_stopping = False
        self.missed_heartbeats = 0
        self.start_failure = 0
        """The exit code of a first start that failed."""
        self.start_at_s = 0.0
        """The monotonic time at which the supervisor is to start it next."""
        self._started_s = 0.0
        self._backoff_s = 0.0

    def start(self, run: Callable[[socket.socket], int], others: Iterable[socket.socket]) -> None:
        """Fork a process that closes `others` and exits with the result of `run`. Raises OSError."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        parent = os.getpid()
        signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)  # until the child has dropped the supervisor's handlers
        try:
            pid = os.fork()
            if pid == 0:
                _run_child(parent, lambda: run(theirs), [ours, *others])
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
            theirs.close()
        self.pid = pid
        self.connection = ours
        self._started_s = time.monotonic()
        self.missed_heartbeats = 0

    def receive(self) -> Message | None:
        """Read one message, or None if the process has exited."""
        assert self.connection is not None, "it runs"
        try:
            data = self.connection.recv(MESSAGE_BYTES_MAX)
        except ConnectionResetError:
            return None
        return msgspec.json.decode(data, type=Message) if data else None

    def send_signal(self, number: int) -> None:
        if self.pid:
            os.kill(self.pid, number)

    def reap(self) -> int:
        """Wait for the process to end, and return its exit code, or minus the signal that killed it."""
        assert self.connection is not None, "it runs"
        _, status = os.waitpid(self.pid, 0)
        self.connection.close()
        self.pid = 0
        self.connection = None
        self.ready = None
        self.is_stopping = False
        return os.waitstatus_to_exitcode(status)

    def back_off(self) -> float:
        """Schedule a restart, and return its delay."""
        now_s = time.monotonic()
        is_stable = now_s - self._started_s >= STABLE_S
        if is_stable:
            self._backoff_s = BACKOFF_MIN_S
        else:
            doubled_s = max(2 * self._backoff_s, BACKOFF_MIN_S)
            self._backoff_s = min(doubled_s, BACKOFF_MAX_S)
        self.start_at_s = now_s + self._backoff_s
        return self._backoff_s


def _run_child(parent: int, run: Callable[[], int], unused: Iterable[socket.socket]) -> NoReturn:
    code = exit_codes.FAILED
    try:
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # a terminal sends Ctrl-C to the supervisor too
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        for inherited in unused:
            inherited.close()
        if os.getppid() == parent:  # otherwise the supervisor died before `prctl` took effect
            code = run()
    except BaseException:  # the supervisor's code must not go on in this process
        traceback.print_exc()
    finally:
        with suppress(OSError):  # a closed pipe or a full disk must not prevent the exit
            sys.stderr.flush()
        os._exit(code)
