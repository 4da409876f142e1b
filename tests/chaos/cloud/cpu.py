"""Starves processes of CPU time, as a hypervisor does that gives their cores to another guest.

Unlike a quota, this costs every broker the same share of its time, however much CPU it needs.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

STOPPED_S = 0.18
"""Well below the time after which any broker declares a node down."""
RUNNING_S = 0.02


@contextmanager
def starved(pids: Sequence[int]) -> Iterator[None]:
    ended = threading.Event()

    def send(number: signal.Signals) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def stop_and_continue() -> None:
        while not ended.wait(RUNNING_S):
            send(signal.SIGSTOP)
            ended.wait(STOPPED_S)
            send(signal.SIGCONT)

    thread = threading.Thread(target=stop_and_continue)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
