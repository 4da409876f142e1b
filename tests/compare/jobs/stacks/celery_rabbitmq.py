"""Celery on a quorum queue. Only `call` stores a result, in Redis."""

import celery
from stacks.job import BROKER, QUEUE, REDIS_URL, SLOTS, Caller, work

WORKER = [
    "celery",
    "-A",
    __name__,
    "worker",
    "--pool=prefork",
    "-c",
    SLOTS,
    "--without-gossip",
    "--without-mingle",
    "--hostname={name}",
]
app = celery.Celery("jobs", broker=f"amqp://{BROKER}", backend=REDIS_URL)
app.conf.update(
    task_default_queue=QUEUE,
    task_default_queue_type="quorum",
    task_acks_late=True,
    broker_transport_options={"confirm_publish": True},
)
job = app.task(name="job", ignore_result=True)(work)
job_with_result = app.task(name="job_with_result")(work)


def connect():
    return Caller(job.delay, lambda duration_s: job_with_result.delay(duration_s).get(timeout=30))
