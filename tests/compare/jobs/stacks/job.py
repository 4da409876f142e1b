"""The job, which sleeps and then records the time. Variables name the brokers and the files."""

import asyncio
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

SLOTS = 10
UNTIL_GATE_OPENS = -1
"""A duration, with which a job records its start, and holds its slot until `GATE` exists."""
BROKER, REDIS_URL = os.environ["JOBS_BROKER"], f"redis://{os.environ['JOBS_REDIS']}"
QUEUE = os.environ["JOBS_QUEUE"]
TIMES, GATE = Path(os.environ["JOBS_FOLDER"], "times"), Path(os.environ["JOBS_FOLDER"], "gate")
_times = os.open(TIMES, os.O_WRONLY | os.O_APPEND | os.O_CREAT)


class Caller(NamedTuple):
    enqueue: Callable[[float], object]
    """Sends a job of this duration, and waits for the broker's confirmation."""
    call: Callable[[float], object]
    """Also waits for the job's result, and returns it."""


def work(duration_s: float) -> dict[str, float]:
    if duration_s > 0:
        time.sleep(duration_s)
    _record()
    while duration_s == UNTIL_GATE_OPENS and not GATE.exists():
        time.sleep(0.02)
    return {"duration_s": duration_s}


async def work_async(duration_s: float) -> dict[str, float]:
    if duration_s > 0:
        await asyncio.sleep(duration_s)
    _record()
    while duration_s == UNTIL_GATE_OPENS and not GATE.exists():  # noqa: ASYNC110, ASYNC240 - it is not timed
        await asyncio.sleep(0.02)
    return {"duration_s": duration_s}


def _record():
    os.write(_times, b"%.6f\n" % time.time())
