"""Peeking, searching and tracing messages through the SDK."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import plait
from plait.pytest_plugin import PlaitBroker
from tests.integration.brokers import NODES, Brokers
from tests.integration.sdk.queues_helpers import take


async def seen(queue: plait.Queue, limit: int = 100, **wanted: object) -> list[tuple[bytes, str]]:
    """All pages: values and states."""
    found = []
    after = None
    while True:
        page = await queue.peek(limit, after=after, **wanted)  # type: ignore[arg-type]  # as a test has them
        found += [(message.value, message.state) for message in page]
        after = page.after
        if after is None:
            return found


async def test_a_peek_shows_every_state_and_changes_nothing(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish_many(
            [
                plait.Message(b"held", key=b"k", headers={"mine": b"1"}, priority=9),
                plait.Message(b"later", delay_s=3_600),
                plait.Message(b"a0", group="a", ttl_s=600),
                plait.Message(b"a1", group="a"),
            ]
        )
        async with queue.consume(prefetch=1) as consumer:
            held = await anext(consumer)
            expected = [(b"held", "leased"), (b"later", "delayed"), (b"a0", "ready"), (b"a1", "waiting")]
            assert await seen(queue) == expected
            assert await seen(queue, limit=1) == expected
            assert await seen(queue, order="delivery") == [(b"a0", "ready")]
            first, later, fresh, _ = await queue.peek()
            assert (first.key, first.headers["mine"], first.offset) == (b"k", b"1", held.offset)
            assert (first.deliveries, later.deliveries) == (1, 0)
            assert first.consumer
            assert first.leased_ms is not None
            assert first.until_ms is not None
            assert first.until_ms > first.leased_ms
            assert later.until_ms is not None
            assert later.until_ms > first.until_ms
            assert fresh.expires_at_ms is not None
            await held.nack()
            assert (await anext(consumer)).deliveries == 2, "looking does not count"


async def test_messages_are_found_by_state_header_and_time(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        old = round((datetime.now(UTC) - timedelta(days=2)).timestamp() * 1_000)
        await queue.publish(b"old", headers={"trace": b"1"}, timestamp_ms=old)
        await queue.publish(b"new", headers={"trace": b"2"})
        await queue.publish(b"later", delay_s=60)
        yesterday = datetime.now(UTC) - timedelta(days=1)
        assert await seen(queue, header="trace") == [(b"old", "ready"), (b"new", "ready")]
        assert await seen(queue, header=("trace", b"2")) == [(b"new", "ready")]
        assert await seen(queue, until=yesterday) == [(b"old", "ready")]
        assert await seen(queue, since=yesterday, state="ready") == [(b"new", "ready")]
        assert await seen(queue, state="delayed") == [(b"later", "delayed")]
        assert await seen(queue, from_offset=1) == [(b"new", "ready"), (b"later", "delayed")]


async def test_pages_go_through_all_partitions(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", partitions=3)
        for number in range(9):
            await queue.publish(b"%d" % number, partition=number % 3)
        expected = [b"%d" % number for number in (0, 3, 6, 1, 4, 7, 2, 5, 8)]
        for limit in (1, 2, 3, 100):
            assert [value for value, _ in await seen(queue, limit)] == expected
        assert [value for value, _ in await seen(queue, partition=1)] == [b"1", b"4", b"7"]
        for cursor in ("somewhere", "0:1", "-1:9:0", "0:999:1", "0:9:" + "9" * 30):
            with pytest.raises(plait.BadRequest, match="not a page cursor"):
                await queue.peek(after=cursor)
        with pytest.raises(plait.BadRequest, match="only ready messages"):
            await queue.peek(order="delivery", state="leased")
        with pytest.raises(plait.NotFound, match="partition"):
            await queue.peek(partition=3)


async def test_pending_messages_are_listed_by_owner(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", lease_ms=60_000)
        await queue.publish_many([b"%d" % number for number in range(10)])
        assert (await queue.pending()).items == []
        async with queue.consume(prefetch=4) as one, queue.consume(prefetch=2) as other:
            for consumer, count in ((one, 4), (other, 2)):
                for _ in range(count):
                    await anext(consumer)
            page = await queue.pending()
            owners = {each.consumer for each in page}
            assert sum(each.count for each in page) == 6
            assert len(owners) == 2
            for owner in owners:
                mine = await queue.pending(consumer=owner)
                assert {each.consumer for each in mine} == {owner}
                assert all(each.deliveries == 1 and each.deadline_ms for each in mine)
            assert (await queue.pending(idle_s=3_600)).items == []
            assert sorted(owners) == sorted({message.consumer for message in await queue.peek(state="leased")})


async def test_trace_shows_message_history(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        queue = await client.queue("orders", max_deliveries=2, dead_letter="dead")
        receipt = await queue.publish(b"bad")
        done = await queue.publish(b"good")
        async with queue.consume() as consumer:
            async for message in consumer:
                if message.value == b"good":
                    await message.ack()
                else:
                    await message.nack()
                    if message.deliveries == 2:
                        break
        assert await take(dead, 1) == [b"bad"]
        found = await queue.trace(receipt.partition, receipt.offset)
        while found.state == "dead-letter":  # the target has it; the source queue is notified next
            found = await queue.trace(receipt.partition, receipt.offset)
        assert found.state == "moved"
        assert found.published_ms in (receipt.timestamp_ms, None)
        words = [each.what for each in found.events]
        assert words == ["leased", "returned", "leased", "returned", "given-up", "moved"]
        assert (found.events[-2].why, found.events[-1].queue) == ("max-deliveries", "dead")
        await queue.change(dead_letter="elsewhere")
        assert (await queue.trace(receipt.partition, receipt.offset)).events[-1].queue == "dead", "it went there"
        found = await queue.trace(done.partition, done.offset)
        assert (found.state, [each.what for each in found.events]) == ("acked", ["leased", "acked"])
        assert found.events[0].consumer == found.events[1].consumer != ""
        with pytest.raises(plait.NotFound, match="no message 2 yet"):
            await queue.trace(0, 2)


async def test_shared_subscription_can_be_browsed(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events", partitions=2)
        for number in range(4):
            await topic.publish(b"%d" % number, partition=number % 2)
        billing = topic.shared_subscription("billing")
        with pytest.raises(plait.NotFound, match="billing"):
            await billing.peek()
        async with topic.subscribe("billing", shared=True, prefetch=2) as consumer:
            messages = [await anext(consumer) for _ in range(2)]
            await messages[0].ack()
            (held,) = [each for each in await billing.pending() if each.first == messages[1].offset == 0]
            assert (held.partition, held.deliveries, held.count) == (messages[1].partition, 1, 1)
            states = {message.value: message.state for message in await billing.peek()}
            assert messages[0].value not in states
            assert (states[messages[1].value], len(states)) == ("leased", 3)
            assert (await billing.trace(messages[0].partition, messages[0].offset)).state == "acked"


async def test_a_trace_says_where_a_shared_subscription_sent_its_dead_letters(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        topic = await client.topic("events")
        await topic.publish(b"bad")
        async with topic.subscribe("strict", shared=True, dead_letter="dead") as consumer:
            await (await anext(consumer)).reject()
        assert await take(dead, 1) == [b"bad"]
        strict = topic.shared_subscription("strict")
        found = await strict.trace(0, 0)
        while found.state == "dead-letter":  # the target has it; the subscription is notified next
            found = await strict.trace(0, 0)
        assert (found.events[-1].what, found.events[-1].queue) == ("moved", "dead")


def test_blocking_client_can_browse(plait_broker: PlaitBroker) -> None:
    with plait_broker.connect_blocking() as client:
        topic = client.topic("blocking-events")
        topic.create_subscription("billing")
        topic.publish(b"one")
        assert [message.value for message in topic.shared_subscription("billing").peek()] == [b"one"]
        topic.delete()
        queue = client.queue("blocking")
        queue.publish(b"one")
        assert [message.value for message in queue.peek()] == [b"one"]
        assert len(queue.pending()) == 0
        assert queue.trace(0, 0).state == "ready"


@pytest.mark.verify
async def test_browse_results_survive_failover(tmp_path: Path) -> None:
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)
        async with plait.connect(brokers.addresses) as client:
            queue = await client.queue("orders", lease_ms=600_000)
            await queue.publish(b"done")
            assert await take(queue, 1) == [b"done"]
            await queue.publish_many([b"held", plait.Message(b"later", delay_s=600), b"free"])
            leader = (await client.describe("orders")).details["partitions_detail"][0]["leader"]
            others = [node for node in NODES if node != leader]
            async with (
                plait.connect(brokers.native[others[0]]) as keeper,
                (await keeper.queue("orders")).consume(prefetch=1) as consumer,
            ):
                await anext(consumer)
                before = await queue.peek()
                assert [each.state for each in before] == ["leased", "delayed", "ready"]
                brokers.kill(leader)
                async with plait.connect(brokers.native[others[1]]) as client_of_another:
                    again = await client_of_another.queue("orders")
                    after = await again.peek()
                    (held,) = await again.pending()
                    done = await again.trace(0, 0)
                assert [(each.value, each.state, each.consumer) for each in after] == [
                    (each.value, each.state, each.consumer) for each in before
                ]
                assert (held.first, held.consumer) == (1, before.items[0].consumer)
                assert (done.state, [each.what for each in done.events]) == ("acked", ["leased", "acked"])
            assert await take(queue, 2) == [b"held", b"free"]
    finally:
        brokers.kill_all()
