"""Dead letters and redrives when a deletion, a new target or new partitions come at the worst moment."""

from functools import partial

import anyio
import pytest
from msgspec.structs import replace

import node.node
from node.broker.auto_delete.dead_letter_drain import DeadLetterProbe
from node.partition.dead_letters.redrive_mover import RedriveMover
from plait.wire.errors import OutcomeUnknown, ProducerFenced
from plait.wire.partitioning import partition_for_key
from replication.runtime.promise import rejected
from tests.integration.dead_letters.redrive_helpers import arrived
from tests.integration.queues.consuming_helpers import gone
from tests.integration.virtual_time import in_virtual_time
from tests.sampling import sampled_grid


@sampled_grid(deletion=[{"expires_ms": 100}, {"exclusive": True}], cause=["expiry", "overflow"], partitions=[2, 1])
@in_virtual_time
async def test_a_dead_letter_after_the_check_of_an_automatic_deletion_is_moved(
    plait_broker, monkeypatch, deletion, cause, partitions
):
    checked, resume, check = anyio.Event(), anyio.Event(), DeadLetterProbe.pending_in_queue

    async def check_and_pause(probe, topic_id):
        if not (is_pending := await check(probe, topic_id)):
            checked.set()
            await resume.wait()
        return is_pending

    monkeypatch.setattr(DeadLetterProbe, "pending_in_queue", check_and_pause)
    expiry, overflow = {"message_ttl_ms": 5_000, "expired": "dead-letter"}, {"overflow": "dead-letter"}
    settings = deletion | (expiry if cause == "expiry" else overflow | {"max_backlog_records": 1})
    async with plait_broker.connect() as client:
        async with plait_broker.connect() as owner:
            queue = await owner.queue("orders", dead_letter="failed", partitions=partitions, **settings)
            await queue.publish(b"old", partition=partitions - 1)
        await checked.wait()
        if cause == "overflow":
            await (await client.queue("orders", create=False)).publish(b"new", partition=partitions - 1)
        await anyio.sleep(6)
        resume.set()
        await anyio.sleep(1)  # the dead letter cannot move yet
        failed = await client.queue("failed")
        await arrived(failed, 1)
        await gone(client, "orders")
        assert [each.value for each in await failed.peek()] == [b"old"]


@pytest.mark.parametrize("source", ["queue", "exchange", "subscription"])
@in_virtual_time
async def test_a_lost_response_and_a_new_target_store_a_dead_letter_once(plait_broker, monkeypatch, source):
    publish, lost = node.node.publish_dead_letters, []

    def lose_first_response(*arguments):
        stored = publish(*arguments)
        lost.append(stored)
        return stored.and_then(lambda _: rejected(OutcomeUnknown("lost"))) if len(lost) == 1 else stored

    monkeypatch.setattr(node.node, "publish_dead_letters", lose_first_response)
    async with plait_broker.connect() as client:
        old, new = await client.queue("old"), await client.queue("new")
        if source == "subscription":
            orders = await client.topic("orders")
            consuming = orders.subscribe("billing", shared=True, dead_letter="old")
        else:
            orders = await client.queue("orders", dead_letter="old")
            consuming = orders.consume()
        await orders.publish_many([b"first", b"second"])
        async with consuming as consumer:
            await (await anext(consumer)).reject()
            await arrived(old, 1)
            if source == "subscription":
                await orders.change_subscription("billing", dead_letter="new")
            elif source == "queue":
                await orders.change(dead_letter="new")
            else:
                await orders.change(dead_letter=None, dead_letter_exchange="", dead_letter_routing_key="new")
            await (await anext(consumer)).reject()
        await anyio.sleep(5)
        assert [[each.value for each in await dead.peek()] for dead in (old, new)] == [[b"first"], [b"second"]]


@pytest.mark.parametrize("source", ["queue", "subscription"])
@in_virtual_time
async def test_a_delayed_batch_does_not_reach_a_replaced_target_that_was_full(plait_broker, monkeypatch, source):
    publish, delayed = node.node.publish_dead_letters, []

    def delay_first_request(*arguments):
        delayed.append(arguments)
        return rejected(OutcomeUnknown("timed out")) if len(delayed) == 1 else publish(*arguments)

    monkeypatch.setattr(node.node, "publish_dead_letters", delay_first_request)
    async with plait_broker.connect() as client:
        old, new = await client.queue("old", max_backlog_records=1, overflow="refuse"), await client.queue("new")
        await old.publish(b"filler")
        orders, consuming, change = await _source(client, source)
        await orders.publish_many([b"first", b"second"])
        async with consuming as consumer:
            await (await anext(consumer)).reject()
            await anyio.sleep(0.5)
            await change(dead_letter="new")
            await arrived(new, 1)
            await old.purge()
            with pytest.raises(ProducerFenced):
                await publish(*delayed[0]).wait()
            await change(dead_letter="old")  # the fence does not block a return
            await (await anext(consumer)).reject()
        await arrived(old, 1)
        assert [[each.value for each in await dead.peek()] for dead in (old, new)] == [[b"second"], [b"first"]]


@pytest.mark.parametrize("source", ["queue", "subscription"])
@in_virtual_time
async def test_dead_letters_go_on_when_each_change_of_target_meets_a_lost_response(
    plait_broker, monkeypatch, source
):
    publish, seen = node.node.publish_dead_letters, set()

    def lose_first_responses(*arguments):
        stored, is_retry = publish(*arguments), arguments[-1] in seen
        seen.add(arguments[-1])
        return stored if is_retry else stored.and_then(lambda _: rejected(OutcomeUnknown("lost")))

    monkeypatch.setattr(node.node, "publish_dead_letters", lose_first_responses)
    async with plait_broker.connect() as client:
        targets = [await client.queue("old"), await client.queue("new")]
        orders, consuming, change = await _source(client, source)
        await orders.publish_many([b"0", b"1", b"2", b"3"])
        async with consuming as consumer:
            for number in range(4):
                await (await anext(consumer)).reject()
                await anyio.sleep(0.5)
                await change(dead_letter=("new", "old")[number % 2])
                await anyio.sleep(5)
        assert [[each.value for each in await dead.peek()] for dead in targets] == [[b"0", b"2"], [b"1", b"3"]]


async def _source(client, kind):
    """Return a source with the dead-letter queue "old", its consumer, and the call that changes its settings."""
    if kind == "queue":
        queue = await client.queue("orders", dead_letter="old")
        return queue, queue.consume(), queue.change
    topic = await client.topic("orders")
    consuming = topic.subscribe("billing", shared=True, dead_letter="old")
    return topic, consuming, partial(topic.change_subscription, "billing")


@in_virtual_time
async def test_a_redrive_on_a_stale_catalogue_uses_the_added_partitions(plait_broker, monkeypatch):
    start, keys = RedriveMover.__init__, [b"%d" % number for number in range(8)]

    class StaleContext:
        """Shows one partition for each queue, until the mover waits for the catalogue."""

        def __init__(self, context):
            self._context, self._is_stale = context, True

        def __getattr__(self, name):
            return getattr(self._context, name)

        def topic(self, name):
            found = self._context.topic(name)
            return replace(found, groups=found.groups[:1]) if self._is_stale else found

        async def refresh_catalogue(self):
            self._is_stale = False

        def send_dead_letters(self, *arguments):
            self._is_stale = True
            return self._context.send_dead_letters(*arguments)

    def start_stale(mover, origin, state, log, context, submit):
        start(mover, origin, state, log, StaleContext(context), submit)

    monkeypatch.setattr(RedriveMover, "__init__", start_stale)
    async with plait_broker.connect() as client:
        failed, orders = await client.queue("failed", partitions=2), await client.queue("orders", partitions=3)
        for number, key in enumerate(keys):
            await failed.publish(key, key=key, partition=number // 4)
        assert (await failed.redrive(to="orders", limit=6)).moved == 6
        found = {each.key: each.partition for each in await orders.peek()}
        assert found == {key: partition_for_key(key, 3) for key in keys[:6]}
