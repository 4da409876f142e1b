"""The workers' application. Each job does what its payload says, and all of it goes into the file `events`."""

import json
import os
import time
from pathlib import Path

import anyio
import msgspec

import plait
import plait.blocking
import plait.worker.stopper
from tests.integration.worker.history.plan import POSTPONE_S, TIMEOUT_S, Deployment, Job

OVERRUN_S = 30
STUCK_S = TIMEOUT_S + 1.8
STEP_S = 0.02

plait.worker.stopper.CLEANUP_S = 0.3  # to keep the histories short
app = plait.Worker()
deployment = msgspec.json.decode(os.environ["DEPLOYMENT"], type=Deployment)


class Panic(BaseException):
    pass


def report(event, job, **fields):
    line = {"event": event, "job": job, "worker": int(os.environ["WORKER"]), "time_s": time.monotonic(), **fields}
    with open("events", "a") as events:
        events.write(json.dumps(line) + "\n")


@app.middleware
async def record(attempt):
    job = attempt.message.json()["id"]
    report("open", job, number=attempt.number)
    try:
        yield
    finally:
        report("close", job, stop_reason=attempt.stop_reason)


def behave(job, attempt):
    """Yield whenever the job sleeps for STEP_S."""
    step, began_s = job.steps[attempt.number - 1], time.monotonic()
    length_s = {"overrun": OVERRUN_S, "stick": STUCK_S}.get(step, job.work_s)
    report("alive", job.id, began_s=began_s)
    while time.monotonic() < began_s + length_s:
        if step != "stick" and attempt.should_stop:
            return
        yield
        report("alive", job.id, began_s=began_s)
    if step == "postpone":
        marker = Path(f"postponed-{job.id}-{attempt.number}")
        step = "return" if marker.exists() else step
        marker.touch()
    step = "return" if step == "stick" else step  # after a pause of its worker, it may still be in time
    report("end", job.id, began_s=began_s, step=step)
    if step in ("exit", "crash"):
        os._exit(9)
    errors = {
        "raise": OSError(job.id),
        "panic": Panic(job.id),
        "group": ExceptionGroup("tasks", [KeyError(job.id)]),
        "reject": plait.Reject(job.id),
        "postpone": plait.Postpone(POSTPONE_S),
    }
    if step in errors:
        raise errors[step]


def blocking(job: Job, attempt: plait.Attempt, client: plait.blocking.Client):
    for _ in behave(job, attempt):
        client.queue(f"{job.handler}.dead")  # so that faults meet requests in flight
        time.sleep(STEP_S)


async def on_loop(job: Job, attempt: plait.Attempt, client: plait.Client):
    for _ in behave(job, attempt):
        await client.queue(f"{job.handler}.dead")
        await anyio.sleep(STEP_S)


for handler in deployment.handlers:
    options = {
        "concurrency": deployment.concurrency[handler.name],
        "max_attempts": handler.max_attempts,
        "backoff_s": 0.02,
        "timeout_s": TIMEOUT_S if handler.has_timeout else None,
        "pool": "processes" if handler.runs_in == "process" else "threads",
        "dead_letter": f"{handler.name}.dead",
    }
    if handler.is_subscription:
        register = app.subscription(handler.name, "workers", ordered=False, **options)  # its jobs share keys
    else:
        register = app.queue(handler.name, **options)
    register(on_loop if handler.runs_in == "loop" else blocking)
