"""`reject(error=...)` records its text on the dead letter."""

import anyio
import pytest

import plait
from plait.wire.batch.checks import MAX_RECORD_BYTES
from plait.wire.headers.dead_letters import ERROR_BYTES_MAX
from tests.integration.cli.command_line import run_cli
from tests.integration.dead_letters.redrive_helpers import arrived


async def errors(dead, count):
    await arrived(dead, count)
    return {message.value[:1]: message.dead_letter_error for message in await dead.peek(count)}


@pytest.mark.parametrize("kind", ["queue", "subscription"])
async def test_each_dead_letter_carries_its_own_error(plait_broker, kind):
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        if kind == "queue":
            source = await client.queue("orders", dead_letter="dead")
            consumer = source.consume()
        else:
            source = await client.topic("orders")
            consumer = source.subscribe("billing", shared=True, dead_letter="dead")
        await source.publish_many([b"a", b"b", b"c", b"d"])
        async with consumer:
            a, b, c, d = [await anext(consumer) for _ in range(4)]
            with pytest.raises(TypeError, match="repr"):
                await a.reject(error=ValueError("not text"))
            a.reject_soon(error="first")
            b.reject_soon()
            await d.reject(error="café \udcff", up_to=True)
        assert c.dead_letter_error == ""
        assert await errors(dead, 4) == {b"a": "first", b"b": "", b"c": "café \\udcff", b"d": "café \\udcff"}


async def test_received_message_is_rejected_with_an_error(plait_broker):
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        orders = await client.queue("orders", dead_letter="dead")
        await orders.publish(b"a")
        (message,) = await orders.receive(max_messages=1, wait_s=20)
        await message.reject(error="KeyError")
        assert await errors(dead, 1) == {b"a": "KeyError"}


async def test_long_error_is_cut_and_the_largest_message_still_moves(plait_broker):
    async with plait_broker.connect() as client:
        dead = await client.queue("dead", max_record_bytes=1_024)
        orders = await client.queue("orders", dead_letter="dead")
        await orders.publish(b"x" * (MAX_RECORD_BYTES - 32))
        async with orders.consume() as consumer:
            await (await anext(consumer)).reject(error="Traceback" + "€" * 100_000 + "KeyError: 'id'")
        text = (await errors(dead, 1))[b"x"]
        assert text.startswith("Traceback€")
        assert text.endswith("€KeyError: 'id'")
        assert ERROR_BYTES_MAX - 8 <= len(text.encode()) <= ERROR_BYTES_MAX

        await dead.redrive()
        async with orders.consume() as consumer:
            message = await anext(consumer)
            assert message.dead_letter_error == text
            await message.reject()
        assert await errors(dead, 1) == {b"x": ""}


async def test_blocking_client_records_an_error_that_peek_shows(plait_broker):
    def reject_and_peek():
        with plait.blocking.connect(plait_broker.address, namespace=plait_broker.namespace) as client:
            dead, orders = client.queue("dead"), client.queue("orders", dead_letter="dead")
            orders.publish_many([b"a", b"b"])
            with orders.consume() as consumer:
                next(consumer).reject(error="Traceback:\n  KeyError: \x1b[2J")
                next(consumer).reject_soon(error="TimeoutError")
                consumer.flush()
            with dead.consume() as consumer:
                assert [next(consumer).dead_letter_error[:9] for _ in range(2)] == ["Traceback", "TimeoutEr"]
        environment = {"PLAIT_SERVER": plait_broker.address, "PLAIT_NAMESPACE": plait_broker.namespace}
        return run_cli(["queue", "peek", "dead"], stdin=b"", env=environment, cwd=None, timeout_s=60)

    done = await anyio.to_thread.run_sync(reject_and_peek)
    _, first, second = done.stdout.splitlines()
    assert b"Traceback: KeyError" in first
    assert b"\x1b" not in first
    assert b"TimeoutError" in second
