"""Taskiq on one Redis, which also stores every result."""

import asyncio

from stacks.job import QUEUE, REDIS_URL, SLOTS, Caller, work_async
from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

WORKER = [
    "taskiq",
    "worker",
    f"{__name__}:broker",
    "--workers=1",
    "--max-async-tasks",
    SLOTS,
    "--log-level=WARNING",
]
broker = RedisStreamBroker(REDIS_URL, QUEUE, consumer_id="0").with_result_backend(
    RedisAsyncResultBackend(REDIS_URL)
)
job = broker.register_task(work_async, "job")


def connect():
    run = asyncio.new_event_loop().run_until_complete
    run(broker.startup())

    async def call(duration_s):
        sent = await job.kiq(duration_s)
        return (await sent.wait_result(check_interval=0.001)).return_value

    return Caller(lambda duration_s: run(job.kiq(duration_s)), lambda duration_s: run(call(duration_s)))
