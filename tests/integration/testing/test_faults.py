"""Injected faults and inspection, as each protocol's real client sees them."""

import time
from collections import Counter
from contextlib import suppress
from datetime import timedelta

import pytest

import plait
from tests.integration.amqp.broker import wait_until
from tests.integration.testing.clients import NAME, PROTOCOLS, Kafka, Kafka848, Native, Share, polling

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # pika's blocking connection


@pytest.fixture(params=PROTOCOLS)
def client(request, stack, plait_broker):
    return request.param(stack, plait_broker)


def bodies(broker):
    return [each.body for each in broker.published(NAME)]


def send_until_confirmed(client, body):
    """Return the number of attempts."""
    for attempt in range(1, 100):
        with suppress(*client.errors):
            client.send(body)
            return attempt
    raise AssertionError("the publish is never confirmed")


@pytest.mark.parametrize("client", [*PROTOCOLS, Kafka848, Share], indirect=True)
def test_an_acknowledged_message_is_delivered_once_more(plait_broker, client):
    plait_broker.inject("duplicate", NAME)
    client.send("one")
    with polling(client) as received:
        plait_broker.wait_until_drained(NAME)
    assert received == ["one", "one"]
    [message] = plait_broker.published(NAME)
    assert (message.body, message.headers) == ("one", {"colour": "red"})


@pytest.mark.parametrize("options", [{}, {"shared": True}, {"group": True}], ids=str)
def test_the_sdks_subscriptions_get_duplicates(plait_broker, options):
    plait_broker.inject("duplicate")
    with plait_broker.connect_blocking() as client:
        topic = client.topic(NAME)
        topic.publish("one")
        with topic.subscribe("g", **options) as messages:
            for _ in range(2):
                message = next(messages)
                assert message.text == "one"
                message.ack() if "shared" in options else messages.commit()
        plait_broker.wait_until_drained(NAME)


def test_a_lost_confirmation_leaves_the_message_stored(plait_broker, client):
    plait_broker.inject("lose_confirmation", NAME, times=1)
    attempts = send_until_confirmed(client, "one")
    retries_by_itself = isinstance(client, Native | Kafka)
    assert attempts == (1 if retries_by_itself else 2)
    assert bodies(plait_broker) == ["one"] * (1 if isinstance(client, Native) else 2)  # the SDK is idempotent


def test_a_refused_publish_stores_nothing(plait_broker, client):
    with plait_broker.connect_blocking() as native:
        native.queue("other")
    plait_broker.inject("refuse", "other")
    plait_broker.inject("refuse", NAME, times=2)
    assert send_until_confirmed(client, "one") == 3
    assert bodies(plait_broker) == ["one"]


def test_a_throttle_slows_the_publisher_in_order(plait_broker, client):
    plait_broker.inject("throttle", NAME, delay_s=0.1)
    began_s = time.monotonic()
    for body in "abc":
        client.send(body)
    assert time.monotonic() - began_s > 0.19
    assert bodies(plait_broker) == ["a", "b", "c"]


def test_disconnects_lose_no_confirmed_message(plait_broker, client):
    plait_broker.inject("disconnect", NAME, times=2)
    for body in "abc":
        send_until_confirmed(client, body)
    assert bodies(plait_broker) == ["a", "b", "c"]
    plait_broker.inject("disconnect", NAME, times=2)
    with polling(client) as received:
        plait_broker.wait_until_drained(NAME)
    assert set(received) == {"a", "b", "c"}


@pytest.mark.verify
def test_clients_continue_after_a_disconnect_and_a_restart(stack, plait_broker):
    clients = [each(stack, plait_broker) for each in (Native, Kafka)]
    now = plait_broker.advance_time(3_600)
    plait_broker.inject("refuse", "other")
    for body, disturb in (("a", plait_broker.disconnect), ("b", plait_broker.restart)):
        disturb()
        for client in clients:
            client.send(body)
    assert bodies(plait_broker) == ["a", "b", "a", "b"]  # one client in each namespace
    assert plait_broker.advance_time(0) >= now
    with pytest.raises(plait.LimitReached, match="injected"):
        clients[0].client.queue("other").publish("x")


def test_a_seed_chooses_the_same_messages(stack, plait_broker):
    client, outcomes = Native(stack, plait_broker), []
    for plait_broker.seed in 1, 1, 2:
        plait_broker.clear_faults()
        plait_broker.inject("refuse", rate=0.5)
        outcomes.append([send_until_confirmed(client, "x") for _ in range(10)])
    assert outcomes[0] == outcomes[1] != outcomes[2]


@pytest.mark.plait_faults(seed=3)
def test_the_marker_repeats_every_message(plait_broker):
    with plait_broker.connect_blocking() as client:
        queue, seen = client.queue(NAME, max_deliveries=None), Counter()
        queue.publish_many([str(number) for number in range(20)])
        with queue.consume() as messages:
            while len(seen) < 20 or min(seen.values()) < 2:
                seen[(message := next(messages)).text] += 1
                with suppress(plait.LeaseLost, plait.OutcomeUnknown):
                    message.ack()
    assert len(seen) == 20


@pytest.mark.parametrize("kind", ["topic", "queue"])
def test_inspection_skips_uncommitted_messages_and_keeps_bytes(plait_broker, kind):
    with plait_broker.connect_blocking() as client:
        topic = getattr(client, kind)(NAME)
        with suppress(KeyError), client.transaction("t") as transaction:
            for _ in range(4):  # full batches are stored before the commit
                transaction.publish(topic, "aborted" * 100_000)
            raise KeyError
        topic.publish(b"\xff", key="k")
        topic.publish({"id": 1})
    first, second = wait_until(lambda: plait_broker.published(NAME))
    assert (first.body, first.key, second.json()) == (b"\xff", "k", {"id": 1})
    with pytest.raises(plait.NotFound):
        plait_broker.published("missing")


def test_an_empty_namesake_hides_nothing(stack, plait_broker):
    Native(stack, plait_broker)
    Kafka(stack, plait_broker).send("one")
    assert bodies(plait_broker) == ["one"]
    with pytest.raises(pytest.fail.Exception, match="no consumer"):
        plait_broker.wait_until_drained(NAME, 0)


def test_a_reset_removes_a_consumer_that_was_left_open(stack, plait_broker, plait_broker_process):
    for body in "ab":
        client = Kafka(stack, plait_broker)
        client.group = {"heartbeat.interval.ms": 10_000}
        client.send(body)
        assert wait_until(client.poll) == [body]
        plait_broker_process.call("POST", "testing", "reset")


def test_waiting_says_what_is_left(plait_broker):
    with plait_broker.connect_blocking() as client:
        client.queue(NAME).publish("later", delay_s=60)
        client.topic("events").publish("unread")
    plait_broker.wait_until_drained(NAME, ignore_delayed=True)
    for name, left in ((NAME, "backlog 1, unacked 0, delayed 1"), ("events", "no consumer"), ("x", "no such")):
        with pytest.raises(pytest.fail.Exception, match=left):
            plait_broker.wait_until_drained(name, timedelta(0))
