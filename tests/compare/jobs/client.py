"""Runs one round on one stack, and prints its figures as JSON: `python client.py MODULE JOBS ROW`."""

import importlib
import json
import os
import random
import signal
import statistics
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack, contextmanager

from stacks.job import GATE, SLOTS, TIMES, UNTIL_GATE_OPENS

CALLS_S = 1.0
MIXED_WORKERS = 4
MIXED_DURATIONS_S = [0.001] * 3_000 + [5.0] * 30
HELD_JOBS_MAX = 2_000
TIMEOUT_S = 120


@contextmanager
def running_worker(stack):
    arguments = [str(each).format(name=uuid.uuid4().hex) for each in stack.WORKER]
    command = ["setpriv", "--pdeathsig", "KILL", sys.executable, "-m", *arguments]
    worker = subprocess.Popen(command, stdout=sys.stderr, start_new_session=True)
    try:
        yield
    finally:
        os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()


def recorded_times(at_least=0):
    """Poll the file's size, because reading it often would take CPU time from the workers."""
    line_bytes = len(b"%.6f\n" % time.time())
    deadline_s = time.monotonic() + TIMEOUT_S
    while TIMES.stat().st_size < at_least * line_bytes:
        assert time.monotonic() < deadline_s, f"only {len(recorded_times()):,} of {at_least:,} jobs have run"
        time.sleep(0.05)
    return sorted(map(float, TIMES.read_text().split()))


def rates(stack, caller, jobs):
    """The first tenth of the backlog warms the worker up."""
    caller.enqueue(0)
    began_s = time.perf_counter()
    for _ in range(jobs):
        caller.enqueue(0)
    enqueued_per_s = jobs / (time.perf_counter() - began_s)
    with running_worker(stack):
        warm = recorded_times(1 + jobs)[jobs // 10 :]
        waits_s = []
        while sum(waits_s) < CALLS_S or len(waits_s) < 10:
            began_s = time.perf_counter()
            assert caller.call(0) == {"duration_s": 0}
            waits_s.append(time.perf_counter() - began_s)
    return {
        "enqueued_per_s": enqueued_per_s,
        "run_per_s": len(warm) / (warm[-1] - warm[0]),
        "results_per_s": 1 / statistics.median(waits_s),
    }


def mixed(stack, caller, _):
    """All slots are held while the jobs are enqueued, so that neither that nor a worker's start is timed."""
    held = 0
    with ExitStack() as workers:
        for _ in range(MIXED_WORKERS):
            workers.enter_context(running_worker(stack))
        while len(recorded_times()) < MIXED_WORKERS * SLOTS:
            caller.enqueue(UNTIL_GATE_OPENS)
            held += 1
            assert held < HELD_JOBS_MAX, f"only {len(recorded_times())} slots have started"
            time.sleep(0.02)
        for duration_s in random.Random(0).sample(MIXED_DURATIONS_S, len(MIXED_DURATIONS_S)):
            caller.enqueue(duration_s)
        began_s = time.time()
        GATE.touch()
        return {"mixed_s": recorded_times(held + len(MIXED_DURATIONS_S))[-1] - began_s}


if __name__ == "__main__":
    _, module, jobs, row = sys.argv
    stack = importlib.import_module(f"stacks.{module}")
    figures = {"rates": rates, "mixed": mixed}[row](stack, stack.connect(), int(jobs))
    print(json.dumps(figures), flush=True)
    os._exit(0)  # some clients' threads never end
