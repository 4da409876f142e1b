"""The Celery application of test_celery.py. Each finished task appends its label to a file."""

from __future__ import annotations

import os
import time

from celery import Celery
from kombu import Exchange, Queue

QUEUE = "tasks"
QUEUE_ARGUMENTS = {"classic": {"x-max-priority": 9}, "quorum": {"x-queue-type": "quorum"}}
"""With quorum queues, Celery implements a countdown in the broker, with TTLs and dead-letter exchanges."""


def create_app(urls: str, queue_type: str, done_file: str) -> Celery:
    """`queue_type` is a key of QUEUE_ARGUMENTS, "sqs" or "sqs-blocking"."""
    app = Celery("shop", broker=urls, set_as_current=False)
    if queue_type.startswith("sqs"):
        timing = {"visibility_timeout": 15, "polling_interval": 0.05, "wait_time_seconds": 2}
        app.conf.broker_transport_options = {"is_secure": False, "region": "us-east-1", **timing}
    else:
        arguments = QUEUE_ARGUMENTS[queue_type]
        app.conf.task_queues = [Queue(QUEUE, Exchange(QUEUE, "topic"), QUEUE, queue_arguments=arguments)]
        app.conf.broker_transport_options = {"confirm_publish": True}
        app.conf.result_backend = "rpc://"
    app.conf.update(
        task_default_queue=QUEUE,
        task_ignore_result=True,
        task_acks_late=True,
        task_publish_retry_policy={"max_retries": 100, "interval_max": 0.2},
        worker_prefetch_multiplier=1,
    )

    @app.task(name="add", ignore_result=False, shared=False)
    def add(x, y):
        return x + y

    @app.task(name="record", bind=True, shared=False)
    def record(task, label, retries=0, not_before_s=0.0):
        if task.request.retries < retries:
            raise task.retry(countdown=1 if queue_type == "quorum" else 0.05)
        with open(done_file, "a") as file:
            file.write(f"{label}\n" if time.time() >= not_before_s else f"{label} ran early\n")

    return app


if __name__ == "__main__":
    import sys

    options = ["--concurrency=1", "--hostname=worker@test", "--without-mingle", "--loglevel=info"]
    os.environ["C_FORCE_ROOT"] = "1"
    if sys.argv[2] == "sqs-blocking":  # kombu's asynchronous poller stops for good when a request fails
        from kombu.transport.SQS import Transport

        Transport.implements = Transport.implements.extend(asynchronous=False)
    create_app(*sys.argv[1:]).worker_main(["worker", *options])
