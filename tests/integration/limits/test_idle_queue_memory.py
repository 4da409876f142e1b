"""An idle queue stays small enough for 10,000 of them to fit in 300 MiB."""

import gc
import tracemalloc

from tests.integration.nodes import batch_of, running_node

QUEUES = 50
QUEUE_BYTES_MAX = 26_000


async def test_an_idle_queue_takes_little_memory(tmp_path):
    async with running_node(tmp_path) as node:

        async def fill(prefix):
            for number in range(QUEUES):
                await node.broker.admin.create("queue", f"{prefix}{number}", {}).wait()
                await node.broker.publisher.publish(f"{prefix}{number}", 0, batch_of(b"x"), "test").wait()

        await fill("warm")  # Python gives the first instances of a class more room
        tracemalloc.start()
        try:
            await fill("measured")
            gc.collect()
            size_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert size_bytes / QUEUES < QUEUE_BYTES_MAX
