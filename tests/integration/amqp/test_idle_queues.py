"""A single node with many queues opens the empty ones when they are needed."""

import pytest

from node.replicas import LAZY_TOPICS_MIN
from tests.integration.amqp.broker import running_broker, wait_until
from tests.integration.amqp.queues_helpers import publish


@pytest.mark.verify
def test_unopened_queues_serve_every_request_and_delay_no_timer(tmp_path):
    with running_broker(tmp_path) as broker, broker.connect() as connection:
        (channel := connection.channel()).confirm_delivery()
        for number in range(LAZY_TOPICS_MIN):
            channel.queue_declare(f"q{number}", durable=True)
        for name in "q0", "q9":
            publish(channel, name, b"old")
            channel.basic_get(name, auto_ack=True)
        channel.queue_declare("ttl", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q1"})
        publish(channel, "ttl", b"expired", expiration="1000")
    with (
        running_broker(tmp_path, "--log-level", "debug") as broker,
        broker.connect() as connection,
        broker.native() as client,
    ):
        channel, led = connection.channel(), lambda: broker.log.read_text().count("group is led here")
        publish(channel, "q0", b"1", b"2")
        assert [channel.basic_get("q0")[2] for _ in "12"] == [b"1", b"2"]
        assert next(connection.channel().consume("q1"))[2] == b"expired"
        assert channel.basic_get("q2")[0] is None
        assert channel.queue_delete("q3").method.message_count == 0
        client.delete("q4")
        with client.queue("q5").consume() as consumer:
            publish(channel, "q5", b"sdk")
            assert next(consumer).value == b"sdk"
        before = led()
        assert before < 30
        client.set_policy("expiry", "^q6$", {"expires_ms": 1_000})
        wait_until(lambda: led() > before)
        ends = {each.name: each.details["partitions_detail"][0]["end"] for each in client.list()}
        assert (ends["q9"], "q4" in ends) == (1, False)
        assert led() > LAZY_TOPICS_MIN


def test_messages_of_a_queue_that_opened_late_survive_flushes_and_a_crash(tmp_path):
    flags, bodies = ("--storage-wal-file-bytes", "1MiB"), [b"%d" % each + bytes(50_000) for each in range(100)]
    with running_broker(tmp_path, *flags) as broker, broker.connect() as connection:
        channel = connection.channel()
        for number in range(LAZY_TOPICS_MIN):
            channel.queue_declare(f"q{number}", durable=True)
    for name in "q0", "q1":  # the second stays closed during the first one's flushes
        with running_broker(tmp_path, *flags) as broker, broker.connect() as connection:
            (channel := connection.channel()).confirm_delivery()
            publish(channel, name, *bodies)
            wait_until(lambda: len(list(tmp_path.rglob("*.wal"))) == 1)
    with running_broker(tmp_path, *flags) as broker, broker.connect() as connection:
        channel = connection.channel()
        for name in "q0", "q1":
            assert [channel.basic_get(name)[2] for _ in bodies] == bodies
