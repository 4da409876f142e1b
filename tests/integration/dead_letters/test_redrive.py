"""Redrive moves each dead letter exactly once, within its namespace, even across crashes."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

import plait
from node.state.dead_letter_outbox import MOVE_RECORDS
from plait.pytest_plugin import PlaitBroker
from plait.wire.native.requests.queue_admin import Redrive
from plait.wire.native.responses import Listed
from plait.wire.partitioning import partition_for_key
from tests.integration.brokers import NODES, Brokers
from tests.integration.dead_letters.redrive_helpers import arrived, over
from tests.integration.sdk.queues_helpers import take


async def kill(queue: plait.Queue, count: int) -> None:
    """Dead-letter the given number of messages."""
    async with queue.consume() as consumer:
        for _ in range(count):
            (await anext(consumer)).reject_soon()
        await consumer.flush()


async def under_way(queue: plait.Queue) -> plait.RedriveStatus:
    """Wait until a redrive is blocked by a full target."""
    with anyio.fail_after(20):
        while not (found := await queue.redrive_status()).problem:  # noqa: ASYNC110 - nothing would set an event
            await anyio.sleep(0.02)
    return found


async def two_with_dead_letters(client: plait.Client) -> tuple[plait.Queue, plait.Queue, plait.Queue]:
    """Fill a dead-letter queue: 0 and 2 from one queue, 1 and 3 from another, and one direct publish."""
    dead = await client.queue("dead")
    one, other = [await client.queue(name, dead_letter="dead") for name in ("one", "other")]
    for number in range(4):
        queue = (one, other)[number % 2]
        await queue.publish(b"%d" % number, headers={"mine": b"1"}, priority=5)
        await kill(queue, 1)
        await arrived(dead, number + 1)
    await dead.publish(b"stays")
    return dead, one, other


async def test_twice_dead_lettered_message_is_redriven_one_step_at_a_time(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        last = await client.queue("last")
        middle = await client.queue("middle", dead_letter="last")
        first = await client.queue("first", dead_letter="middle")
        await first.publish(b"1")
        for queue, following in ((first, middle), (middle, last)):
            await kill(queue, 1)
            await arrived(following, 1)
        for queue, former in ((last, middle), (middle, first)):
            assert (await queue.redrive()).moved == 1
            assert (await former.backlog()).records == 1


async def test_redrive_does_not_fall_back_to_an_earlier_source_queue(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead, _, other = await two_with_dead_letters(client)
        await dead.redrive(from_="one", to="other")
        await kill(other, 2)
        await arrived(dead, 5)
        await other.delete()
        done = await dead.redrive(from_="other")
        assert (done.moved, done.stayed) == (0, {"its queue is gone": 4})


async def test_redrive_returns_messages_to_their_source_queues(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead, one, other = await two_with_dead_letters(client)
        assert (await dead.redrive_status()).state == "none"
        found = await dead.redrive()
        assert (found.state, found.moved, found.waiting) == ("done", 4, {})
        assert found.stayed == {"no dead letter": 1}
        assert await take(dead, 1) == [b"stays"]
        assert await take(one, 2) == [b"0", b"2"]
        async for message in other.consume():
            assert (message.value, message.deliveries, message.headers["mine"]) == (b"1", 1, b"1")
            assert message.delivery.priority == 5
            assert message.deaths[0].reason == "rejected"
            break


async def test_redrive_with_a_limit_or_another_target(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead, *_ = await two_with_dead_letters(client)
        again = await client.topic("again")
        assert (await dead.redrive(from_="other", limit=1)).moved == 1
        assert (await dead.redrive(to="again", limit=2)).moved == 2
        assert (await dead.redrive(from_="other", to="one")).moved == 1
        assert [message.value async for message in again.read(to_end=True)] == [b"0", b"2"]
        assert (await dead.backlog()).records == 1


async def test_redrive_includes_delayed_dead_letters(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead, one, _ = await two_with_dead_letters(client)
        async with dead.consume() as consumer:
            await (await anext(consumer)).nack(delay_s=3_600)
        assert (await dead.redrive(from_="one")).moved == 2
        assert await take(one, 2) == [b"0", b"2"]


async def test_subscription_dead_letter_is_not_redriven_to_its_topic(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        events = await client.topic("events")
        name = plait_broker.namespace + ".events" if plait_broker.namespace else "events"
        death = {"plait.dead-letter.reason": b"rejected", "plait.dead-letter.queue": name.encode()}
        await dead.publish(b"1", headers=death)
        assert (await dead.redrive()).stayed == {"it comes from a topic": 1}
        assert [message async for message in events.read(to_end=True)] == []


async def test_invalid_redrive_is_rejected_and_moves_nothing(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead, _, _ = await two_with_dead_letters(client)
        with pytest.raises(plait.NotFound, match="nowhere"):
            await dead.redrive(to="nowhere")
        with pytest.raises(plait.BadRequest, match="into itself"):
            await dead.redrive(to="dead")
        with pytest.raises(plait.SettingInvalid, match="limit"):
            await dead.redrive(limit=0)
        assert (await dead.backlog()).records == 5


async def test_redrive_without_a_token_is_rejected(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        with pytest.raises(plait.BadRequest, match="token"):
            await dead._connection.request(lambda: Redrive("dead", "", "", "", 0), Listed)


async def test_partially_started_redrive_is_reported(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead", partitions=2)
        small = await client.queue("small", max_backlog_records=1)
        await small.publish(b"in the way")
        key = next(key for key in (b"%d" % number for number in range(99)) if partition_for_key(key, 2) == 1)
        await dead.publish(b"1", key=key)
        await dead.redrive(to="small", wait=False)
        await under_way(dead)
        with pytest.raises(plait.InUse, match="in only 1 of 2 partitions"):
            await dead.redrive(to="small")
        with pytest.raises(plait.InUse, match="a redrive is already running"):
            await dead.redrive(to="small", limit=1)
        assert await take(small, 2) == [b"in the way", b"1"]


async def test_redrive_waits_for_a_full_target(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        queue = await client.queue("small", dead_letter="dead", max_backlog_records=1)
        await queue.publish(b"1")
        await kill(queue, 1)
        await arrived(dead, 1)
        await queue.publish(b"2")
        found = await dead.redrive(wait=False)
        with anyio.fail_after(20):
            while not found.problem:
                found = await dead.redrive_status()
        assert found.waiting == {"small": 1}
        assert "small" in found.problem
        with pytest.raises(plait.InUse):
            await dead.redrive()
        assert (await dead.stop_redrive()).state == "running"
        assert await take(queue, 2) == [b"2", b"1"]
        with anyio.fail_after(20):
            while found.waiting:  # the target can deliver the message before the source records its move
                found = await dead.redrive_status()
        assert (found.moved, (await dead.backlog()).records) == (1, 0)


async def test_a_forged_header_reaches_no_other_queue_and_no_other_namespace(plait_broker: PlaitBroker) -> None:
    async with (
        plait.connect(plait_broker.address, namespace="acting-a") as mine,
        plait.connect(plait_broker.address, namespace="acting-b") as theirs,
        plait.connect(plait_broker.address) as operator,
    ):
        dead, near, far = await mine.queue("dead"), await mine.queue("near"), await theirs.queue("far")
        for forged in (b"acting-b.far", b"acting-a.near", b"plait.subscriptions", b"\xff"):
            await dead.publish(forged, headers={"plait.dead-letter.queue": forged})
        for asked in (dead, await operator.queue("acting-a.dead", create=False)):
            found = await asked.redrive()
            assert (found.moved, sum(found.stayed.values())) == (0, 4)
        with pytest.raises(plait.NotFound):
            await dead.redrive(to="acting-b.far")
        for queue in (near, far):
            assert (await queue.backlog()).records == 0
            await queue.delete()
        await dead.delete()


async def test_dead_letters_in_a_topic_carry_their_history(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        graves = await client.topic("graves")
        dead = await client.queue("dead", dead_letter="graves")
        queue = await client.queue("orders", dead_letter="dead", max_deliveries=2)
        await queue.publish(b"bad")
        async with queue.consume() as consumer:
            for _ in range(2):
                await (await anext(consumer)).nack()
        await arrived(dead, 1)
        await kill(dead, 1)
        async for message in graves.read():
            last, first = message.deaths
            assert (last.reason, last.queue.endswith("dead"), last.deliveries) == ("rejected", True, 1)
            assert (first.reason, first.queue.endswith("orders"), first.deliveries) == ("max-deliveries", True, 2)
            assert first.first_delivery_ms <= first.time_ms <= last.first_delivery_ms <= last.time_ms
            assert message.headers["plait.dead-letter.reason"] == b"rejected"
            break


async def test_blocking_target_does_not_delay_other_targets(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        slow = await client.queue("slow", dead_letter="dead", max_backlog_records=1, overflow="block")
        other = await client.queue("other", dead_letter="dead")
        for number, queue in enumerate((slow, other)):
            await queue.publish(b"%d" % number)
            await kill(queue, 1)
            await arrived(dead, number + 1)
        await slow.publish(b"in the way")
        await dead.redrive(wait=False)
        await arrived(other, 1)  # shorter than the timeout of a publish to the blocked queue
        assert (await under_way(dead)).waiting == {"slow": 1}
        assert await take(slow, 2) == [b"in the way", b"0"]


async def test_messages_for_a_deleted_target_stay_in_the_dead_letter_queue(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        small = await client.queue("small", max_backlog_records=1)
        await small.publish(b"in the way")
        await dead.publish_many([b"1", b"2"])
        await dead.redrive(to="small", wait=False)
        await under_way(dead)
        await small.delete()
        small = await client.queue("small")
        found = await over(dead)
        assert (found.moved, found.stayed) == (0, {"where it was to go is deleted": 2})
        assert (await small.backlog()).records == 0
        assert await take(dead, 2) == [b"1", b"2"]


async def test_stopping_a_redrive_requeues_unsent_messages(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        small = await client.queue("small", max_backlog_records=1)
        await small.publish(b"in the way")
        await dead.publish_many([b"%d" % number for number in range(1_000)])
        await dead.redrive(to="small", wait=False)
        while (await under_way(dead)).waiting["small"] <= MOVE_RECORDS:
            pass
        found = await dead.stop_redrive()
        assert found.waiting == {"small": MOVE_RECORDS}
        assert (await dead.backlog()).records == 1_000 - MOVE_RECORDS
        assert await take(small, 1) == [b"in the way"]
        found = await over(dead)
        assert (found.state, found.moved) == ("stopped", MOVE_RECORDS)
        assert (await dead.backlog()).records == 1_000 - MOVE_RECORDS


@pytest.mark.verify
async def test_redrive_is_exactly_once_across_failovers(tmp_path: Path) -> None:
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)
        async with plait.connect(brokers.addresses) as client:
            dead = await client.queue("dead")
            again = await client.queue("again", max_backlog_records=1_000)
            values = [b"%d" % number for number in range(3_000)]
            await dead.publish_many(values)
            await dead.redrive(to="again", wait=False)
            assert 0 < (await under_way(dead)).moved <= 1_000
            leader = (await client.describe("dead")).details["partitions_detail"][0]["leader"]
            brokers.kill(leader)
            assert await take(again, len(values)) == values
            found = await over(dead)
            assert (found.state, found.moved) == ("done", len(values))
            assert (await again.backlog()).records == (await dead.backlog()).records == 0
    finally:
        brokers.kill_all()


async def test_redrive_limit_spans_all_partitions(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        orders = await client.queue("orders", dead_letter="dead")
        parked = await client.queue("parked", partitions=3)
        key = next(b"%d" % number for number in range(99) if partition_for_key(b"%d" % number, 3) == 1)
        await orders.publish_many([plait.Message(b"%d" % number, key=key) for number in range(4)])
        await kill(orders, 4)
        await arrived(dead, 4)
        assert (await dead.redrive(to="parked")).moved == 4
        for _ in range(5):
            await parked.publish(b"never died", partition=0)
        for moved in (3, 1, 0):
            found = await parked.redrive(to="dead", from_="orders", limit=3)
            assert (found.state, found.moved) == ("done", moved)
        assert (await parked.backlog()).records == 5
