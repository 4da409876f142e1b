"""More waiting receives than the leader checks in each turn."""

from __future__ import annotations

import gc

import anyio
import pytest

from node.broker import ReceiveOptions
from node.partition.consuming.pull_receive import Receive
from tests.integration.virtual_time import in_virtual_time


@pytest.mark.parametrize("partitions", [1, 3])
@in_virtual_time
async def test_parked_polls_wake_time_out_and_leave(plait_broker, partitions):
    async with plait_broker.connect() as client:
        queue, got = await client.queue("jobs", partitions=partitions), {}

        async def receive(number, wait_s, patience_s=None):
            with anyio.move_on_after(patience_s):
                got[number] = await queue.receive(max_messages=1, wait_s=wait_s, lease_s=600)

        async with anyio.create_task_group() as tasks:
            for number in range(30):
                tasks.start_soon(receive, number, 15)
                await anyio.sleep(0.01)
            tasks.start_soon(receive, "short", 1)
            tasks.start_soon(receive, "cancelled", 15, 1)
            await anyio.sleep(1.15)
            assert got == {"short": []}
            del got["short"]
            for count in range(1, 11):
                await queue.publish(b"single")
                await anyio.sleep(0.09)
                assert len(got) == count
            assert partitions > 1 or list(got) == list(range(10)), "the longest wait is served first"
            async with anyio.create_task_group() as burst:
                for _ in range(21):
                    burst.start_soon(queue.publish, b"burst")
            await anyio.sleep(0.5)
            assert [len(got[number]) for number in range(30)] == [1] * 30
        assert [each.deliveries for each in await queue.receive(wait_s=0)] == [1]


@in_virtual_time
async def test_finished_receives_are_freed_without_the_garbage_collector(plait_broker):
    def count():
        return sum(type(each) in (Receive, ReceiveOptions) for each in gc.get_objects())

    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=1)
        gc.disable()
        try:
            before = count()
            for _ in range(10):
                await queue.publish(b"job")
                assert len(await queue.receive(wait_s=1)) == 1
            assert count() - before <= 2, "only the last request may remain"
        finally:
            gc.enable()
