"""A consumer keeps its leases when its node stops, or its client moves. All times are simulated."""

from contextlib import asynccontextmanager

import pytest
import trio

import plait
from node.broker.consume import attachment
from plait.client.network import connection
from plait.client.queues.consumer import Attachment
from plait.wire.errors import NotLeader
from replication.runtime.promise import Promise, rejected
from tests.integration.simulated_cluster import simulate

LEASE_S = 6


@asynccontextmanager
async def working(world, *node_ids, jobs=1, waiting=0, **settings):
    """Yield a client at node 1, its queue and consumer, the messages that it holds, and those reported as lost."""
    async with world.client(1, *node_ids) as client:
        queue = await client.queue("jobs", **{"partitions": 1, **settings})
        for number in range(jobs + waiting):
            await queue.publish(str(number), partition=0 if number < jobs else number % queue.partitions)
            if number == jobs - 1:
                consumer = queue.consume(prefetch=jobs, lease_s=LEASE_S)
                messages = [await anext(consumer) for _ in range(jobs)]
        lost = []
        for message in messages:
            consumer.watch_lease(message, lambda message=message: lost.append(message))
        async with consumer:
            yield client, queue, consumer, messages, lost


async def available(world, wait_s=0.5):
    """Return (text, deliveries) of what another client gets within `wait_s`."""
    async with world.client(3) as client:
        received = []
        async for message in (await client.queue("jobs")).consume(idle_timeout_s=wait_s):
            received.append((message.text, message.deliveries))
            await message.ack()
        return received


@pytest.mark.verify
@pytest.mark.parametrize("answers", [True, False], ids=["client keeps them", "node keeps them"])
def test_every_settlement_made_while_the_node_is_down_takes_effect_afterwards(answers, monkeypatch):
    if not answers:
        monkeypatch.setattr(Attachment, "on_connection_ending", lambda self: None)

    async def scenario(world):
        async with working(world, jobs=6, leases="soft") as (client, _, consumer, messages, lost):

            async def ack_in_transaction():
                async with client.transaction("t") as transaction:
                    await transaction.ack(messages[4])

            await world.gateways[1].stop()
            async with trio.open_nursery() as calls:
                calls.start_soon(messages[0].ack)
                calls.start_soon(messages[1].nack, 2 * LEASE_S)
                calls.start_soon(messages[2].reject)
                calls.start_soon(consumer.postpone, messages[3], 2 * LEASE_S)
                calls.start_soon(ack_in_transaction)
                consumer.stop()
                assert await available(world) == []
                await world.serve_again(1)
            await trio.sleep(3 * LEASE_S)
            assert sorted(await available(world)) == [("1", 2), ("3", 1)]
            await messages[5].ack()
            assert lost == []

    simulate(0, scenario)


@pytest.mark.verify
def test_ack_that_the_stopping_node_never_read_is_sent_again(monkeypatch):
    monkeypatch.setattr(Attachment, "on_connection_ending", lambda self: None)

    async def scenario(world):
        async with working(world, 2) as (_, queue, _, (message,), _), trio.open_nursery() as tasks:
            (session,) = world.gateways[1].established_sessions()
            tasks.start_soon(world.gateways[1].stop)
            while not session.reading_paused:  # noqa: ASYNC110
                await trio.sleep(0.0001)
            await message.ack()
            assert (await queue.backlog()).records == 0

    simulate(0, scenario)


def test_kept_messages_count_against_the_prefetch_and_are_requeued_when_the_client_crashes():
    async def scenario(world):
        async with working(world, 2, jobs=3, waiting=8, partitions=4) as (client, _, consumer, messages, lost):
            world.gateways[1].suggest_other_hosts()
            with trio.move_on_after(2 * LEASE_S):
                pytest.fail(f"got {await anext(consumer)} beyond the prefetch")
            assert (client._connection.welcome.node_id, lost) == (2, [])
            await messages[0].ack()
            await (await anext(consumer)).ack()
            consumer.pause()
            await trio.sleep(0.2)
            world.gateways[2].abort_connections()
            assert {("1", 2), ("2", 2)} < set(await available(world))
            assert lost == messages[1:]

    simulate(0, scenario)


def test_leases_time_out_without_blame_if_the_client_does_not_return():
    async def scenario(world):
        async with working(world, max_deliveries=1) as (_, _, _, (message,), lost):
            await world.gateways[1].stop()
            assert (await available(world, LEASE_S - 1), lost) == ([], [])
            with pytest.raises(plait.LeaseLost):
                await message.extend(LEASE_S)
            assert lost == [message]
            assert await available(world) == [("0", 2)]

    simulate(0, scenario)


def test_below_the_feature_level_a_shutdown_requeues_the_message_and_the_client_is_told(monkeypatch):
    monkeypatch.setattr("node.broker.consume.attachment.Attachment.may_keep_leases", False)

    async def scenario(world):
        async with working(world, 2) as (client, _, consumer, messages, lost):
            world.gateways[1].suggest_other_hosts()
            await trio.sleep(1)
            assert (client._connection.welcome.node_id, lost) == (1, [])
            await world.gateways[1].stop()
            assert ((await anext(consumer)).deliveries, lost) == (2, messages)

    simulate(0, scenario)


def test_prefetched_messages_go_to_others_at_once_and_uncounted():
    async def scenario(world):
        async with world.client(1) as client:
            queue = await client.queue("jobs", partitions=1)
            await queue.publish_many(["held", "prefetched"])
            async with queue.consume() as consumer:
                message = await anext(consumer)
                await world.gateways[1].stop()
                assert await available(world) == [("prefetched", 1)]
                message.ack_soon()
                await world.serve_again(1)
            assert (await queue.backlog()).records == 0, "closing waits for the connection, and sends the ack"

    simulate(0, scenario)


def test_kept_lease_does_not_settle_a_message_of_a_new_queue_with_the_same_name():
    async def scenario(world):
        async with working(world) as (_, _, consumer, (old,), lost), world.client(3) as other:
            await world.gateways[1].stop()
            await other.delete("jobs")
            again = await other.queue("jobs", partitions=1)
            await again.publish("new")
            await world.serve_again(1)
            new = await anext(consumer)
            assert (new.text, lost) == ("new", [old])
            with pytest.raises(plait.LeaseLost):
                await old.ack()
            assert (await again.backlog()).records == 1

    simulate(0, scenario)


def test_next_single_active_consumer_waits_for_the_kept_message():
    async def scenario(world):
        async with working(world, 2, waiting=1, single_active_consumer=True) as (_, _, consumer, (message,), _):
            await world.gateways[1].stop()
            assert await available(world, 2 * LEASE_S) == []
            await message.ack()
            assert (await anext(consumer)).text == "1"

    simulate(0, scenario)


def test_client_that_is_redirected_to_a_leader_keeps_its_leases():
    async def scenario(world):
        async with working(world, 2) as (client, queue, _, (message,), lost):
            client._connection._check_redirect(NotLeader("metadata is led by node 2", leader=2))
            assert await available(world) == []
            assert (client._connection.welcome.node_id, lost) == (2, [])
            await message.ack()
            assert (await queue.backlog()).records == 0

    simulate(0, scenario)


@pytest.mark.parametrize("drain_s", [connection.DRAIN_S, 0.0005], ids=["answered", "answered too late"])
def test_ack_that_meets_a_redirect_is_sent_again_and_the_other_lease_is_kept(drain_s, monkeypatch):
    monkeypatch.setattr(connection, "DRAIN_S", drain_s)
    settle = attachment.Attachment.settle

    def redirect_once(*_):
        monkeypatch.setattr(attachment.Attachment, "settle", settle)
        return rejected(NotLeader("the partition is led by node 2", leader=2))

    async def scenario(world):
        async with working(world, 2, jobs=2) as (client, queue, _, (first, second), lost):
            monkeypatch.setattr(attachment.Attachment, "settle", redirect_once)
            await first.ack()
            await trio.sleep(3)
            assert client._connection.welcome.node_id == 2
            assert not any(message is second for message in lost)
            await second.ack()
            assert (await queue.backlog()).records == 0

    simulate(0, scenario)


def test_closing_a_consumer_does_not_overtake_an_ack_that_looks_for_the_leader(monkeypatch):
    settle = attachment.Attachment.settle

    def settle_late(self, *arguments):
        late = Promise()
        self._proxies[0].call_later(300, lambda: settle(self, *arguments).then(late.complete_from))
        return late

    async def scenario(world):
        async with working(world) as (_, _, _, (message,), _):
            monkeypatch.setattr(attachment.Attachment, "settle", settle_late)
            message.ack_soon()
        assert await available(world) == []

    simulate(0, scenario)


def test_an_ack_whose_response_a_redirect_has_cut_off_is_not_reported_as_lost(monkeypatch):
    """The broker has stored it, so its repetition on the next connection finds no lease."""
    settle = attachment.Attachment.settle

    def settle_without_response(self, *arguments):
        monkeypatch.undo()
        settle(self, *arguments)
        return Promise()

    async def scenario(world):
        async with working(world, 2) as (client, queue, _, (message,), _), trio.open_nursery() as calls:

            async def redirect():
                await trio.sleep(0.1)
                client._connection._check_redirect(NotLeader("metadata is led by node 2", leader=2))

            monkeypatch.setattr(attachment.Attachment, "settle", settle_without_response)
            calls.start_soon(redirect)
            with pytest.raises(plait.OutcomeUnknown):
                await message.ack()
            assert (await queue.backlog()).records == 0

    simulate(0, scenario)
