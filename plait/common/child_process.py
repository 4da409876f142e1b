"""End a child process of a benchmark or of the pytest plugin."""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress


def kill_and_reap(process: subprocess.Popen[bytes]) -> None:
    """Send SIGKILL and wait for the exit.

    `Popen.wait` can hang here: a KeyboardInterrupt in an earlier `Popen.poll` can leave the lock of both held.
    """
    process.kill()
    if process.returncode is None:
        with suppress(ChildProcessError):  # the interrupted call, or another thread, has reaped it
            process.returncode = os.waitstatus_to_exitcode(os.waitpid(process.pid, 0)[1])
