"""A task, all of whose results are stored. JOBS_KIND says whether it is async."""

import os

from stacks.job import BROKER, QUEUE, SLOTS, Caller, work, work_async

import plait

WORKER = ["plait", "worker", f"{__name__}:app"]
os.environ["PLAIT_SERVER"] = BROKER
app = plait.Worker()
task = app.task(queue=QUEUE, concurrency=SLOTS)(work_async if os.environ["JOBS_KIND"] == "async" else work)


def connect():
    return Caller(task.enqueue, lambda duration_s: task.enqueue(duration_s).result(30))
