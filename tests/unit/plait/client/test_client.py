"""Client guarantees against a scripted broker, especially across connection failures."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import anyio
import pytest
import trio
import trio.testing

import plait
from plait.client.network.connection import DEAD_S
from plait.client.publishing import accumulator
from plait.wire.batch import read_header
from plait.wire.errors import BatchInvalid, Overloaded, PlaitError
from plait.wire.native.declaration import Request
from plait.wire.native.requests.core import (
    Commit,
    Consume,
    Create,
    Delete,
    DescribeAvailable,
    Ping,
    Publish,
    Settle,
)
from tests.unit.plait.client.client_helpers import connect, first_of
from tests.unit.plait.client.peer import Peer, Verdict


@pytest.fixture
def peer() -> Peer:
    return Peer()


async def test_publish_returns_its_position(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        assert (await queue.publish(b"one")).offset == 0
        receipt = await queue.publish(b"two", key=b"k", headers={"a": b"b"})
        assert (receipt.partition, receipt.offset, receipt.duplicate) == (0, 1, False)
    assert peer.values("orders") == [b"one", b"two"]


async def test_concurrent_publishes_share_a_batch(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        offsets = []

        async def publish(number: int) -> None:
            offsets.append((await queue.publish(b"%d" % number)).offset)

        async with anyio.create_task_group() as tasks:
            for number in range(50):
                tasks.start_soon(publish, number)
    assert sorted(offsets) == list(range(50))
    assert peer.count(Publish) < 5


@pytest.mark.parametrize("fate", ["lose", "mute"])
async def test_lost_response_causes_no_duplicate(
    peer: Peer, fate: str, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"zero")
        peer.script = first_of(Publish, fate)
        receipt = await queue.publish(b"one")
        assert receipt.duplicate is (fate == "mute")
        await queue.publish(b"two")
    assert peer.values("orders") == [b"zero", b"one", b"two"]


async def test_a_pipelined_producer_keeps_its_order_through_broken_connections(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    fates = Random(7)
    async with connect(peer) as client:
        topic = await client.topic("events")
        peer.script = lambda request: (
            fates.choice(["lose", "mute", "carry out", "carry out", Overloaded("full", retry_after_ms=20)])
            if isinstance(request, Publish)
            else "carry out"
        )
        async with topic.producer(batch_bytes=200, linger_ms=1) as producer:
            for number in range(300):
                await producer.send(b"%d" % number)
    assert peer.values("events") == [b"%d" % number for number in range(300)]


async def test_lost_response_without_idempotence_is_an_unknown_outcome(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events")
        producer = topic.producer(idempotent=False)
        peer.script = first_of(Publish, "mute")
        await producer.send(b"one")
        with pytest.raises(plait.OutcomeUnknown):
            await producer.flush()
        await producer.send(b"two")
        await producer.aclose()
    assert peer.values("events") == [b"one", b"two"]


async def test_overloaded_publish_is_retried(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        peer.script = first_of(Publish, Overloaded("full", retry_after_ms=5000))
        began_s = trio.current_time()
        await queue.publish(b"one")
        assert trio.current_time() - began_s >= 5


async def test_publish_sends_a_wait_limit_shorter_than_its_deadline(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer, deadline_s=10) as client:
        queue = await client.queue("orders")
        peer.script = first_of(Publish, Overloaded("full", retry_after_ms=5_000))
        await queue.publish(b"one")
    waits_ms = [request.wait_ms for request in peer.requests if isinstance(request, Publish)]
    assert len(waits_ms) == 2
    assert 7_000 < waits_ms[0] <= 7_500
    assert 3_000 < waits_ms[1] <= 3_750


async def test_broker_before_0_5_is_refused_at_once(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        await client.queue("orders")
    peer.features.remove("compare")  # the only one that 0.4.0 lacks
    peer.requests.clear()
    with pytest.raises(plait.UnsupportedVersion, match=r"older than version 0\.5\.0\. Upgrade it, or use the SDK"):
        async with connect(peer):
            pass
    assert len(peer.requests) == 1


async def test_overloaded_beyond_the_deadline_is_raised(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer, deadline_s=3) as client:
        queue = await client.queue("orders")
        peer.script = lambda request: Overloaded("full") if isinstance(request, Publish) else "carry out"
        with pytest.raises(plait.Overloaded):
            await queue.publish(b"one")
    assert peer.values("orders") == []


async def test_an_error_of_a_batch_is_raised_by_the_next_flush_and_the_rest_is_stored(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events")
        peer.script = first_of(Publish, BatchInvalid("bad"))
        producer = topic.producer(batch_bytes=1)
        await producer.send(b"bad")
        with pytest.raises(plait.BatchInvalid):
            await producer.flush()
        await producer.send(b"good")
        await producer.aclose()
    assert peer.values("events") == [b"good"]


async def test_publish_many_waits_for_all(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events", partitions=3)
        messages = [b"plain", plait.Message(b"keyed", key=b"k"), *[b"%d" % number for number in range(100)]]
        assert await topic.publish_many(messages) == 102
    stored = [value for partition in range(3) for value in peer.values("events", partition)]
    assert sorted(stored) == sorted([b"plain", b"keyed", *[b"%d" % number for number in range(100)]])


async def test_messages_with_delivery_options_are_limited_per_batch(
    peer: Peer, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They cost the broker more than their bytes."""
    monkeypatch.setattr(accumulator, "HEADER_RECORDS_MAX", 4)
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish_many([plait.Message(b"x", group=str(number)) for number in range(10)])
        assert peer.count(Publish) == 3
        await queue.publish_many([b"x"] * 10)
        assert peer.count(Publish) == 4
    assert len(peer.values("orders")) == 20


async def test_records_of_a_key_go_to_one_partition(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events", partitions=8)
        receipts = [await topic.publish(b"x", key=b"same") for _ in range(5)]
    assert len({receipt.partition for receipt in receipts}) == 1


async def test_a_record_over_the_limit_is_refused_before_it_is_sent(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        with pytest.raises(plait.RecordTooLarge):
            await queue.publish(bytes((1 << 20) + 1))
        await queue.publish(bytes(1 << 20))


async def test_number_is_refused_with_advice(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        with pytest.raises(TypeError, match="encode"):
            await queue.publish(7)  # type: ignore[arg-type]  # the point


async def test_unreachable_broker_raises_a_clear_error(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    peer.unreachable = True
    with pytest.raises(plait.Unavailable, match=r"127\.0\.0\.1:4150.*nobody listens.*plait serve"):
        await connect(peer).__aenter__()


async def test_context_manager_propagates_exceptions_unchanged(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    with pytest.raises(ZeroDivisionError):
        async with connect(peer):
            raise ZeroDivisionError


async def test_consumes_and_acknowledges(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish_many([b"%d" % number for number in range(250)])
        seen = []
        async with queue.consume(prefetch=20) as consumer:
            async for message in consumer:
                seen.append(message.value)
                message.ack_soon()
                if len(seen) == 250:
                    break
        assert seen == [b"%d" % number for number in range(250)]
        assert (await queue.backlog()).records == 0
    assert peer.count(Settle) < 100


async def test_ack_waits_for_the_broker(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        async for message in queue.consume():
            await message.ack()
            break
        assert peer.logs["orders"].acked == {0}


async def test_requeued_message_is_redelivered(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        async for message in queue.consume():
            if message.deliveries == 1:
                await message.nack()
            else:
                await message.ack()
                break
        assert message.deliveries == 2


async def test_consumer_survives_the_loss_of_its_ping(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        async with queue.consume(auto_extend=False) as consumer:
            await trio.sleep(1)
            peer.script = first_of(Ping, "lose")
            autojump_clock.jump(DEAD_S / 2 + 30)  # the late timer pings, and would then release the unseen message
            await trio.sleep(5)
            await (await anext(consumer)).ack()
            with trio.fail_after(5):
                await consumer.flush()
    assert (peer.count(Consume), peer.logs["orders"].acked) == (2, {0})


async def test_request_from_the_callback_of_a_lost_one_fails_as_unsent(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        connection, replies = client._connection, []
        peer.script = first_of(Ping, "lose")
        connection.post(Ping(), lambda _: connection.post(Ping(), replies.append))
        await trio.sleep(1)
        assert [type(each) for each in replies] == [plait.Unavailable]
        assert await client.list() == []


async def test_consumer_exit_requeues_unsettled_messages(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish_many([b"1", b"2", b"3"])
        async with queue.consume() as consumer:
            async for _ in consumer:
                break
        assert peer.logs["orders"].leased == {}
        assert peer.logs["orders"].acked == set()


async def test_abandoned_consumer_closes_when_current_message_is_settled(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish_many([b"1", b"2", b"3"])
        message = await anext(queue.consume())
        await anyio.sleep(1)
        assert len(peer.logs["orders"].leased) == 3
        await message.ack()
        await anyio.sleep(1)
        assert peer.logs["orders"].leased == {}
        assert peer.logs["orders"].acked == {0}


async def test_abandoned_consumer_closes_at_lease_timeout(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"1")
        async for _message in queue.consume(lease_s=10):
            break
        await anyio.sleep(11)
        assert peer.logs["orders"].leased == {}


async def test_a_consumer_attaches_again_and_old_leases_are_lost(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish_many([b"1", b"2"])
        values = []
        async with queue.consume() as consumer:
            async for message in consumer:
                values.append(message.value)
                if len(values) == 1:
                    peer.break_all()
                    await anyio.sleep(1)
                    with pytest.raises(plait.LeaseLost):
                        await message.ack()
                    continue
                await message.ack()
                if len(values) == 3:
                    break
    assert values == [b"1", b"1", b"2"]
    assert peer.count(Consume) == 2


async def test_an_acknowledgement_whose_response_is_lost_has_an_unknown_outcome(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"1")
        async with queue.consume() as consumer:
            async for message in consumer:
                peer.script = first_of(Settle, "lose")
                with pytest.raises(plait.OutcomeUnknown):
                    await message.ack()
                break


async def test_flush_reports_late_acks(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish_many([b"1", b"2"])
        async with queue.consume() as consumer:
            async for message in consumer:
                peer.logs["orders"].leased.clear()
                message.ack_soon()
                with pytest.raises(plait.LeaseLost):
                    await consumer.flush()
                await consumer.flush()
                break


async def test_leases_are_extended_while_a_message_is_processed(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"1")
        async with queue.consume(lease_s=3) as consumer:
            async for message in consumer:
                await anyio.sleep(30)
                await message.ack()
                break
    extensions = [each for each in peer.requests if isinstance(each, Settle) and each.action == "extend"]
    assert len(extensions) >= 9
    assert all(each.span_ms == 3000 for each in extensions)


async def test_replays_to_the_end(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events", partitions=2)
        await topic.publish_many([plait.Message(b"%d" % number, key=b"%d" % number) for number in range(100)])
        seen = [message.value async for message in topic.read(to_end=True)]
        assert sorted(seen) == sorted(b"%d" % number for number in range(100))
        [first] = [message async for message in topic.read(partition=0, from_=3, to_end=True)][:1]
        assert first.offset == 3


async def test_read_resumes_after_reconnect(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events")
        for number in range(20):
            await topic.publish(b"%d" % number)
        seen = []
        async for message in topic.read():
            seen.append(message.value)
            if len(seen) % 5 == 0:
                peer.break_all()
            if len(seen) == 20:
                break
    assert seen == [b"%d" % number for number in range(20)]


async def test_subscription_resumes_at_committed_offset(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events")
        await topic.publish_many([b"%d" % number for number in range(10)])
        async with topic.subscribe("billing", auto_commit_s=None) as subscription:
            async for message in subscription:
                if message.offset == 3:
                    await subscription.commit()
                if message.offset == 6:
                    break
        assert peer.committed["billing", "events"] == {0: 4}
        async with topic.subscribe("billing") as subscription:
            assert await subscription.lag() == {0: 6}
            async for message in subscription:
                assert message.offset == 4
                break
        assert peer.committed["billing", "events"] == {0: 5}


async def test_failed_message_is_not_committed(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events")
        await topic.publish_many([b"0", b"1", b"2"])

        async def fail_at_the_second() -> None:
            async with topic.subscribe("billing") as subscription:
                async for message in subscription:
                    if message.offset == 1:
                        raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            await fail_at_the_second()
        assert peer.committed["billing", "events"] == {0: 1}


async def test_processed_messages_are_committed_periodically(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events")
        await topic.publish_many([b"0", b"1", b"2"])
        async with topic.subscribe("billing", auto_commit_s=1) as subscription:
            async for message in subscription:
                await anyio.sleep(1.5)
                if message.offset == 2:
                    break
            assert peer.committed["billing", "events"] == {0: 2}


async def test_auto_commit_does_not_undo_a_manual_commit(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events")
        await topic.publish_many([b"0", b"1", b"2"])
        async with topic.subscribe("billing", auto_commit_s=1) as subscription:
            async for message in subscription:
                if message.offset == 1:
                    await subscription.commit()
                    await anyio.sleep(1.5)
                    break
            assert peer.committed["billing", "events"] == {0: 2}


async def test_slow_commit_does_not_overwrite_the_final_commit(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    """The broker may be looking for a new leader with the first one, and know it when the next one comes."""
    held: list[Request] = []

    def script(request: Request) -> Verdict:
        if isinstance(request, Commit) and not held:
            held.append(request)
            return "ignore"
        return "carry out"

    async def late() -> None:
        await anyio.sleep(4)
        stream = peer.streams[0]
        stream.reply(peer.subscribe(stream, held[0]) or [])

    peer.script = script
    async with connect(peer) as client, anyio.create_task_group() as tasks:
        topic = await client.topic("events")
        await topic.publish_many([b"0", b"1", b"2"])
        tasks.start_soon(late)
        async with topic.subscribe("billing", auto_commit_s=1) as subscription:
            async for message in subscription:
                await anyio.sleep(0.7)
                if message.offset == 2:
                    break
    assert len(held) == 1
    assert peer.committed["billing", "events"] == {0: 3}


async def test_seek_goes_back(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        topic = await client.topic("events")
        await topic.publish_many([b"0", b"1", b"2"])
        offsets = []
        async with topic.subscribe("billing") as subscription:
            async for message in subscription:
                offsets.append(message.offset)
                if offsets == [0, 1, 2]:
                    await subscription.seek(1)
                if len(offsets) == 5:
                    break
    assert offsets == [0, 1, 2, 1, 2]
    assert peer.committed["billing", "events"] == {0: 3}


async def test_requests_time_out_without_a_connection(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer, deadline_s=10) as client:
        await client.queue("orders")
        peer.unreachable = True
        peer.break_all()
        await anyio.sleep(1)
        with pytest.raises(plait.Unavailable):
            await client.describe("orders")
        peer.unreachable = False
        assert (await client.describe("orders")).name == "orders"


@pytest.mark.parametrize("fate", ["mute", "ignore"])
async def test_possibly_executed_request_reports_unknown_outcome(
    peer: Peer, fate: str, autojump_clock: trio.testing.MockClock
) -> None:
    def script(request: Request) -> Verdict:
        if not isinstance(request, Delete):
            return "carry out"
        peer.unreachable = fate == "mute"
        return fate

    async with connect(peer, deadline_s=10) as client:
        await client.queue("orders")
        peer.script = script
        with pytest.raises(plait.OutcomeUnknown):
            await client.delete("orders")


async def test_unanswered_read_is_not_an_unknown_outcome(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer, deadline_s=10) as client:
        await client.queue("orders")
        peer.script = lambda request: "ignore" if isinstance(request, DescribeAvailable) else "carry out"
        with pytest.raises(plait.TimedOut):
            await client.describe("orders")


@pytest.mark.parametrize(
    "read",
    [
        lambda client: client.access_keys(user="ann"),
        lambda client: client.namespaces(),
        lambda client: client.diagnose("orders"),
    ],
    ids=["access_keys", "namespaces", "diagnose"],
)
async def test_an_unanswered_read_times_out_with_a_known_outcome(
    read: Callable, peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer, deadline_s=10) as client:
        peer.script = lambda request: "carry out" if isinstance(request, Ping) else "ignore"
        with pytest.raises(plait.TimedOut):
            await read(client)


async def test_a_consumer_without_a_connection_times_out_at_the_deadline(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer, deadline_s=10) as client:
        queue = await client.queue("orders")
        async with queue.consume() as consumer:
            peer.unreachable = True
            peer.break_all()
            began_s = trio.current_time()
            with pytest.raises(plait.Unavailable):
                await anext(consumer)
            assert trio.current_time() - began_s == pytest.approx(10, abs=1)


async def test_half_open_connection_is_detected(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        first = peer.streams[0]
        peer.script = lambda request: "ignore" if first in peer.streams else "carry out"
        began_s = trio.current_time()
        receipt = await queue.publish(b"two")
        assert receipt.offset == 1
        assert DEAD_S <= trio.current_time() - began_s < DEAD_S + 5


async def test_full_buffer_blocks_send(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    sent = 0
    async with connect(peer, deadline_s=1000) as client, anyio.create_task_group() as tasks:
        topic = await client.topic("events")
        peer.unreachable = True
        peer.break_all()

        async def produce() -> None:
            nonlocal sent
            async with topic.producer(batch_bytes=1_000, buffer_bytes_max=10_000) as producer:
                for _ in range(1000):
                    await producer.send(bytes(88))
                    sent += 1

        tasks.start_soon(produce)
        await anyio.sleep(60)
        assert 90 <= sent <= 110
        peer.unreachable = False
    assert len(peer.values("events")) == 1000


async def test_a_publish_without_a_connection_times_out_at_the_deadline(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer, deadline_s=10) as client:
        queue = await client.queue("orders")
        peer.unreachable = True
        peer.break_all()
        began_s = trio.current_time()
        with pytest.raises(plait.TimedOut):
            await queue.publish(b"one")
        assert trio.current_time() - began_s == pytest.approx(10, abs=0.1)
        peer.unreachable = False
        assert (await queue.publish(b"two")).offset == 0


async def test_publishes_end_at_their_deadline_behind_a_window_without_responses(peer, autojump_clock):
    async with connect(peer, deadline_s=8) as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        peer.script = lambda request: "ignore" if isinstance(request, Publish) else "carry out"
        for error in [plait.OutcomeUnknown] * 5 + [plait.TimedOut] * 2:
            with trio.fail_after(8.1), pytest.raises(error):
                await queue.publish(b"two")
        peer.script = lambda request: "carry out"
        peer.break_all()
        assert (await queue.publish(b"three")).offset == 1


async def test_consumer_exit_does_not_raise_for_messages_that_will_be_redelivered(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        async with queue.consume() as consumer:
            message = await anext(consumer)
            peer.break_all()
            await anyio.sleep(1)
            message.ack_soon()
    assert peer.logs["orders"].acked == set()


async def test_closing_the_client_ends_its_iterators(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    errors: list[PlaitError] = []

    async def consume(queue: plait.Queue) -> None:
        try:
            await anext(queue.consume())
        except PlaitError as error:
            errors.append(error)

    async with anyio.create_task_group() as tasks, connect(peer) as client:
        tasks.start_soon(consume, await client.queue("orders"))
        await anyio.sleep(1)
    assert [type(error) for error in errors] == [plait.Closed]


async def test_cancelling_the_block_is_quick_and_clean(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    with anyio.move_on_after(5) as scope:
        async with connect(peer) as client:
            queue = await client.queue("orders")
            async with queue.consume() as consumer:
                await anext(consumer)
    assert scope.cancelled_caught


async def test_create_is_sent_only_for_a_missing_resource(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        with pytest.raises(plait.NotFound):
            await client.queue("orders", create=False)
        await client.queue("orders")
        await client.queue("orders")
        assert peer.count(Create) == 1
        with pytest.raises(plait.WrongKind):
            await client.topic("orders")
        await client.delete("orders")
        assert await client.list() == []


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_works_on_both_event_loops(peer: Peer, backend: str) -> None:
    async def main() -> list[bytes]:
        async with connect(peer) as client:
            queue = await client.queue("orders")
            await queue.publish_many([b"1", b"2"])
            seen = []
            async for message in queue.consume():
                seen.append(message.value)
                await message.ack()
                if len(seen) == 2:
                    return seen
        return []

    assert anyio.run(main, backend=backend) == [b"1", b"2"]


async def test_producer_gets_a_new_id_from_a_replaced_cluster(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        peer.cluster_id, peer.script = "replaced", first_of(Publish, "lose")
        await queue.publish(b"two")
    assert peer.values("orders") == [b"one", b"two"]
    assert [read_header(batch).producer_id for batch in peer.logs["orders"].batches[0]] == [1, 2]
