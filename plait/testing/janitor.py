"""A program that creates a directory and a process group for brokers, and removes both when pytest ends.

It outlives pytest, and needs no help from a broker, which may be starting, paused or killed. It deletes only the
directory that it has created. Its arguments are pytest's process id and the parent directory.
"""

import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress

POLL_S = 0.1
EXIT_POLLS = 20
"""Bounds the wait for killed brokers, because a container may never reap them."""


def main(pytest_pid: int, parent: str) -> None:
    for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(number, signal.SIG_IGN)
    # An idle child keeps the process group in existence while no broker runs.
    group = subprocess.Popen([sys.executable, "-ISc", "input()"], stdin=subprocess.PIPE, process_group=0)
    folder = tempfile.mkdtemp(prefix="plait-tests-", dir=parent)
    try:
        print(group.pid, os.path.basename(folder), flush=True)
        # Wait until pytest writes to stdin or exits. Stdin may not close then, if a fork of pytest has it open.
        while os.getppid() == pytest_pid:
            readable, _, _ = select.select([sys.stdin], [], [], POLL_S)
            if readable:
                break
    finally:
        with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal zombies
            os.killpg(group.pid, signal.SIGKILL)
            group.wait()
            for _ in range(EXIT_POLLS):
                os.killpg(group.pid, 0)  # raises ProcessLookupError once the group is empty
                time.sleep(POLL_S)
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
