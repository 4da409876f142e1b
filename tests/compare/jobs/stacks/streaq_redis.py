"""streaQ on one Redis, which also stores every result."""

from contextlib import ExitStack

from anyio.from_thread import start_blocking_portal
from stacks.job import QUEUE, REDIS_URL, SLOTS, Caller, work_async
from streaq import Worker

WORKER = ["streaq", "run", f"{__name__}:worker"]
worker = Worker(REDIS_URL, concurrency=SLOTS, queue_name=QUEUE)
job = worker.task(silent=True)(work_async)
_open = ExitStack()


def connect():
    portal = _open.enter_context(start_blocking_portal())
    _open.enter_context(portal.wrap_async_context_manager(worker))

    async def enqueue(duration_s):
        return await job.enqueue(duration_s)

    async def call(duration_s):
        return (await (await enqueue(duration_s)).result(30)).result

    return Caller(lambda duration_s: portal.call(enqueue, duration_s), lambda each: portal.call(call, each))
