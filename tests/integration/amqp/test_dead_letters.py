"""Dead-letter exchanges and the `x-death` headers, through AMQP clients."""

import subprocess
import sys
import time
from datetime import datetime

import kombu
import pika
import pytest
from kombu.transport import native_delayed_delivery as delayed

from tests.integration.amqp.broker import wait_until


def declare(channel, name, exchange=None, routing_key=None, **arguments):
    arguments = {"dead_letter_exchange": exchange, "dead_letter_routing_key": routing_key, **arguments}
    given = {f"x-{key.replace('_', '-')}": value for key, value in arguments.items() if value is not None}
    channel.queue_declare(name, durable=True, arguments=given)


def get(channel, queue):
    def attempt():
        found = channel.basic_get(queue)
        return found[0] and found

    return wait_until(attempt)


def reject(channel, queue):
    channel.basic_reject(get(channel, queue)[0].delivery_tag, requeue=False)


def counts(properties):
    return [(each["queue"], each["reason"], each["count"]) for each in properties.headers["x-death"]]


@pytest.mark.parametrize("ttl", ["0", "1"])
def test_expired_message_keeps_its_keys_and_loses_its_expiration(channel, ttl):
    declare(channel, "jobs", "amq.direct")
    channel.queue_bind("jobs", "amq.fanout")
    for key in ("to", "cc", "bcc"):
        declare(channel, key)
        channel.queue_bind(key, "amq.direct", key)
    sent = pika.BasicProperties(expiration=ttl, message_id="id", headers={"CC": ["cc"], "BCC": ["bcc"], "n": 1})
    channel.basic_publish("amq.fanout", "to", b"body", sent)
    for queue in ("to", "cc", "bcc"):
        method, properties, body = get(channel, queue)
        assert (method.exchange, method.routing_key, method.redelivered) == ("amq.direct", "to", False)
        assert (body, properties.expiration, properties.message_id) == (b"body", None, "id")
        assert isinstance(properties.headers["x-death"][0].pop("time"), datetime)
        death = {"exchange": "amq.fanout", "queue": "jobs", "reason": "expired"}
        assert properties.headers == {
            "CC": ["cc"],
            "n": 1,
            "x-death": [{**death, "count": 1, "routing-keys": ["to", "cc"], "original-expiration": ttl}],
            **{f"x-{which}-death-{key}": value for which in ("first", "last") for key, value in death.items()},
        }


def test_retry_loop_counts_until_a_client_republishes(channel):
    declare(channel, "work", "", "wait")
    declare(channel, "wait", "", "work", message_ttl=1)
    channel.basic_publish("", "work", b"job")
    for _ in range(3):
        reject(channel, "work")
    method, properties, body = get(channel, "work")
    assert counts(properties) == [("wait", "expired", 3), ("work", "rejected", 3)]
    assert [properties.headers[f"x-{which}-death-queue"] for which in ("first", "last")] == ["work", "wait"]
    channel.basic_ack(method.delivery_tag)
    channel.basic_publish("", "work", body, properties)
    method, republished, _ = get(channel, "work")
    assert republished.headers["x-death"] == properties.headers["x-death"]
    channel.basic_nack(method.delivery_tag, requeue=False)
    assert counts(get(channel, "work")[1]) == [("wait", "expired", 1), ("work", "rejected", 1)]


def test_overflow_and_the_delivery_limit_have_rabbitmq_reasons(channel):
    declare(channel, "dead")
    declare(channel, "jobs", "", "dead", max_length=1, delivery_limit=1, queue_type="quorum")
    channel.confirm_delivery()
    for body in (b"old", b"new"):
        channel.basic_publish("", "jobs", body)
    for _ in range(2):
        channel.basic_reject(get(channel, "jobs")[0].delivery_tag, requeue=True)
    found = [(body, counts(properties)) for _, properties, body in (get(channel, "dead") for _ in range(2))]
    assert found == [(b"old", [("jobs", "maxlen", 1)]), (b"new", [("jobs", "delivery_limit", 1)])]


@pytest.mark.verify
def test_cli_sets_the_default_exchange(broker, channel):
    declare(channel, "007")
    command = [sys.executable, "-m", "plait", "queue", "create", "jobs", "--dead-letter-exchange", ""]
    where = ["--server", broker.ready["native"], "--namespace", broker.virtual_host]
    subprocess.run([*command, "--dead-letter-routing-key", "007", *where], check=True)
    channel.basic_publish("", "jobs", b"job")
    reject(channel, "jobs")
    assert counts(get(channel, "007")[1]) == [("jobs", "rejected", 1)]


@pytest.mark.verify
def test_many_and_large_messages_arrive_in_order(broker, channel):
    declare(channel, "dead")
    declare(channel, "jobs", "", "dead", message_ttl=500)
    bodies = [b"%d" % number * (500_000 if number % 1_000 == 0 else 1) for number in range(10_000)]
    for body in bodies:
        channel.basic_publish("", "jobs", body)
    wait_until(lambda: channel.queue_declare("dead", passive=True).method.message_count == len(bodies))
    deliveries = channel.consume("dead", auto_ack=True, inactivity_timeout=30)
    assert all(next(deliveries)[2] == body for body in bodies)


@pytest.mark.verify
def test_celery_native_delayed_delivery(broker, channel):
    tasks = kombu.Queue("tasks", kombu.Exchange("tasks", "topic"), "tasks")
    with kombu.Connection(broker.url) as connection:
        tasks(connection).declare()
        delayed.declare_native_delayed_delivery_exchanges_and_queues(connection, "quorum")
        delayed.bind_queue_to_native_delayed_delivery_exchange(connection, tasks)
    start_s = time.monotonic()
    for countdown in (7, 2):
        key = delayed.calculate_routing_key(countdown, "tasks")
        channel.basic_publish(delayed.level_name(delayed.MAX_LEVEL), key, b"%d" % countdown)
    for countdown, levels in ((2, [1]), (7, [0, 1, 2])):
        _, properties, body = get(channel, "tasks")
        assert countdown - 0.1 < time.monotonic() - start_s < countdown + 5
        assert body == b"%d" % countdown
        assert counts(properties) == [(delayed.level_name(level), "expired", 1) for level in levels]


def test_at_least_once_keeps_a_dead_letter_until_it_has_a_route(broker, channel):
    strategy = {"queue_type": "quorum", "overflow": "reject-publish", "dead_letter_strategy": "at-least-once"}
    declare(channel, "jobs", "", "failed", **strategy)
    channel.basic_publish("", "jobs", b"job")
    reject(channel, "jobs")
    with broker.native() as client:
        wait_until(lambda: "has no route" in repr(client.queue("jobs").describe().details))
    declare(channel, "failed")
    assert get(channel, "failed")[2] == b"job"


def test_a_headers_exchange_routes_by_the_reason_of_death(channel):
    declare(channel, "jobs", "amq.headers")
    declare(channel, "failed")
    match = {"x-match": "all-with-x", "x-first-death-reason": "rejected", "x-last-death-queue": "jobs"}
    channel.queue_bind("failed", "amq.headers", arguments=match)
    channel.basic_publish("", "jobs", b"job")
    reject(channel, "jobs")
    assert get(channel, "failed")[2] == b"job"


def test_deleting_a_queue_right_after_a_reject_keeps_the_dead_letters(channel):
    count = 1_000
    declare(channel, "failed")
    declare(channel, "jobs", "", "failed")
    for _ in range(count):
        channel.basic_publish("", "jobs", b"job")
    for method, _, _ in channel.consume("jobs"):
        if method.delivery_tag == count:
            break
    channel.basic_nack(count, multiple=True, requeue=False)
    channel.queue_delete("jobs")
    assert channel.queue_declare("failed", passive=True).method.message_count == count


@pytest.mark.verify
def test_blocked_dead_letters_prevent_only_a_conditional_deletion(channel):
    at_least_once = {"queue_type": "quorum", "overflow": "reject-publish", "dead_letter_strategy": "at-least-once"}
    declare(channel, "jobs", "missing", **at_least_once)
    channel.basic_publish("", "jobs", b"job")
    reject(channel, "jobs")
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="not empty"):
        channel.connection.channel().queue_delete("jobs", if_empty=True)
    channel.queue_delete("jobs")
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="NOT_FOUND"):
        channel.queue_declare("jobs", passive=True)
