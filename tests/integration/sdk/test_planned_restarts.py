"""A job keeps its lease while real nodes restart."""

from __future__ import annotations

import signal
from contextlib import asynccontextmanager

import anyio
import pytest

import plait
from tests.integration.brokers import NODES, Brokers
from tests.integration.sdk.restartable_broker import Broker


@asynccontextmanager
async def running_job(addresses: str, rival_addresses: str, *, shared: bool = False):
    """Hold a message during the block, while a second consumer waits for it, and acknowledge it afterwards."""
    problems: list[object] = []

    async def consume(client: plait.Client) -> plait.Consumer:
        if shared:
            return (await client.topic("jobs")).subscribe("work", shared=True, lease_s=20)
        return (await client.queue("jobs")).consume(lease_s=20)

    async def take_all(consumer: plait.Consumer) -> None:
        async for message in consumer:
            problems.append(message)

    async with plait.connect(addresses) as client, plait.connect(rival_addresses) as rival:
        async with await consume(client) as consumer, anyio.create_task_group() as tasks:
            source = await (client.topic if shared else client.queue)("jobs")
            await source.publish("invoice 7")
            message = await anext(consumer)
            consumer.watch_lease(message, lambda: problems.append("lease lost"))
            tasks.start_soon(take_all, consumer)
            tasks.start_soon(take_all, await consume(rival))
            yield
            await message.ack()
            tasks.cancel_scope.cancel()
        assert not await (source.shared_subscription("work") if shared else source).peek()
    assert problems == []


@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=pytest.mark.verify)])
async def test_job_survives_the_restart_of_a_single_node(tmp_path, shared):
    broker = Broker(tmp_path)
    try:
        await broker.start()
        async with running_job(broker.address, broker.address, shared=shared):
            await broker.restart(signal.SIGTERM)
    finally:
        broker.kill()


@pytest.mark.verify
@pytest.mark.parametrize("knows_all", [True, False], ids=["three addresses", "one address"])
async def test_job_of_a_minute_survives_a_rolling_restart(tmp_path, knows_all):
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)
        async with running_job(brokers.addresses if knows_all else brokers.native[1], brokers.addresses):
            end_s = anyio.current_time() + 60
            for node in (*NODES, *NODES):
                await brokers.stop(node)
                await brokers.start(node)
                while (await brokers.page(node, "/readyz"))[0] != 200:  # noqa: ASYNC110
                    await anyio.sleep(0.1)
            await anyio.sleep_until(end_s)  # the job goes on for longer than any lease from before the restarts
    finally:
        brokers.kill_all()
