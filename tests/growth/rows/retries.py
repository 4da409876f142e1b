"""Every second job is retried in an hour. The others are delivered meanwhile, and the retries return when due."""

import asyncio
import os
from struct import pack

import plait
from tests.chaos.boxes import CLOCKS
from tests.integration.amqp.broker import ROOT

SIZE = 1_000_000
DELAY_S = 3_600


def publish(broker, count, **options):
    with broker.native() as client:
        queue = client.queue("jobs")
        for start in range(0, count, 100_000):
            queue.publish_many([b"%d" % n for n in range(start, min(count, start + 100_000))], **options)


def crash_and_skip_the_delay(meter, phase, size):
    offset = meter.broker.folder / "clock"
    offset.write_bytes(pack("<q", 2 * DELAY_S * 10**9))
    meter.broker.variables |= {"CHAOS_CLOCK": str(offset), "PYTHONPATH": f"{ROOT}{os.pathsep}{CLOCKS}"}
    meter.restart(phase, size)


async def consume(address, expected, is_retried):
    async with plait.connect(address, deadline_s=300) as client:
        queue, missing = await client.queue("jobs"), set(expected)
        async with queue.consume(prefetch=2_000, idle_timeout_s=120) as consumer:
            async for message in consumer:
                missing.remove(number := int(message.value))
                message.nack_soon(delay_s=DELAY_S) if is_retried(number) else message.ack_soon()
                if not missing:
                    break
        assert not missing, await client.diagnose("jobs")


def run(meter, size):
    broker = meter.start()
    publish(broker, 2 * size)
    with meter.phase("SDK delivery, every second one retried in an hour", 2 * size):
        asyncio.run(consume(broker.ready["native"], range(2 * size), lambda number: number % 2))
    crash_and_skip_the_delay(meter, "Restart with due retries", size)
    with meter.phase("SDK delivery of a due retry, after a crash", size):
        asyncio.run(consume(broker.ready["native"], range(1, 2 * size, 2), lambda number: False))
