"""When a connection is lost, a delivery counts only if the connection held no other message."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import replace

import anyio
import pytest

import plait
from tests.integration.virtual_time import in_virtual_time


async def crash(plait_broker, held: dict[str, int], acked: str = "", in_transaction: bool = False) -> None:
    """Take this many messages from each queue, and lose the connection. Those of the queue `acked` are settled."""
    environment = plait_broker.connect.keywords["environment"]
    streams = []

    async def dial_once(host: str, port: int):
        if streams:
            await anyio.sleep_forever()
        streams.append(await environment.connect(host, port))
        return streams[0]

    with anyio.CancelScope() as process:
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(
                plait_broker.connect(environment=replace(environment, connect=dial_once))
            )
            for name, count in held.items():
                consumer = await stack.enter_async_context((await client.queue(name)).consume())
                messages = [await anext(consumer) for _ in range(count)]
                if name == acked and in_transaction:
                    async with client.transaction("worker") as transaction:
                        await transaction.ack(*messages)
                elif name == acked:
                    await messages[0].ack()
            await streams[0].aclose()
            process.cancel()


async def counts(queue: plait.Queue) -> list[tuple[int, int]]:
    """Return each message's crashes and attempts, once none is leased."""
    while await queue.peek(state="leased"):  # noqa: ASYNC110
        await anyio.sleep(0.02)
    return [(message.crashes, message.attempts) for message in await queue.peek()]


async def queue_with_a_message(client: plait.Client, name: str, partitions: int) -> plait.Queue:
    await client.queue("dead")
    queue = await client.queue(name, partitions=partitions, dead_letter="dead")
    await queue.publish(b"job", partition=0)
    return queue


@pytest.mark.parametrize("partitions", [1, 3])
@in_virtual_time
async def test_messages_of_two_consumers_become_suspects_until_one_is_held_alone(plait_broker, partitions):
    async with plait_broker.connect() as client:
        images = await queue_with_a_message(client, "images", partitions)
        reports = await queue_with_a_message(client, "reports", partitions)
        for crashes in (1, 2):
            await crash(plait_broker, {"images": 1, "reports": 1})
            assert await counts(images) == await counts(reports) == [(crashes, 0)]
        await crash(plait_broker, {"images": 1})
        assert await counts(images) == [(3, 1)]
        assert await counts(reports) == [(2, 0)]


@in_virtual_time
async def test_messages_of_two_partitions_become_suspects(plait_broker):
    async with plait_broker.connect() as client:
        images = await queue_with_a_message(client, "images", 3)
        await images.publish(b"job", partition=2)
        await crash(plait_broker, {"images": 2})
        assert await counts(images) == [(1, 0), (1, 0)]


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("partitions", [1, 3])
@in_virtual_time
async def test_a_message_that_was_held_alone_counts_at_once(plait_broker, partitions, in_transaction):
    async with plait_broker.connect() as client:
        images = await queue_with_a_message(client, "images", partitions)
        await queue_with_a_message(client, "reports", partitions)
        await crash(plait_broker, {"reports": 1, "images": 1}, "reports", in_transaction)
        assert await counts(images) == [(1, 1)]
