"""A handler of a queue, whose result is a reply. JOBS_KIND says whether it is async."""

import os

from stacks.job import BROKER, QUEUE, SLOTS, Caller, work, work_async

import plait
import plait.blocking

WORKER = ["plait", "worker", f"{__name__}:app", "--server", BROKER]
app = plait.Worker()
app.queue(QUEUE, concurrency=SLOTS)(work_async if os.environ["JOBS_KIND"] == "async" else work)


def connect():
    queue = plait.blocking.connect(BROKER).queue(QUEUE)
    return Caller(lambda duration_s: queue.publish(str(duration_s)), lambda each: queue.request(str(each)).json())
