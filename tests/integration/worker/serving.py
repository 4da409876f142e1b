"""Runs a worker in the test's own event loop."""

from contextlib import asynccontextmanager
from functools import partial

import anyio

HANG_S = 60
FAST = {"backoff_s": 0.001}


@asynccontextmanager
async def serving(app, client, **options):
    with anyio.fail_after(HANG_S):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(partial(app.serve, client, **options))
            yield
            app.stop()


async def until(condition):
    with anyio.fail_after(HANG_S):
        while not condition():  # noqa: ASYNC110 - threads set these conditions
            await anyio.sleep(0.005)


async def dead_letter(client, name):
    async with (await client.queue(name)).consume() as consumer:
        return await anext(consumer)
