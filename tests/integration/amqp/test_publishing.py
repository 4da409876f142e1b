"""Publishing through AMQP: confirms, returns, transactions, properties and backpressure."""

import time
from datetime import datetime
from decimal import Decimal

import pytest
from pamqp.commands import Basic, Channel, Confirm, Connection, Queue, Tx
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker

from tests.integration.amqp.broker import running_broker
from tests.integration.amqp.consume_helpers import drain, fill
from tests.integration.amqp.publishing_helpers import count
from tests.integration.amqp.raw import RawClient, message


@pytest.mark.parametrize("size", [0, 131_064, 131_065, 16 << 20])
def test_body_round_trip(channel, size):
    body = (bytes(range(251)) * (size // 251 + 1))[:size]
    channel.queue_declare("q")
    channel.basic_publish("", "q", body)
    assert channel.basic_get("q", auto_ack=True)[2] == body


def test_all_properties_are_preserved(channel):
    headers = {"n": -5, "d": Decimal("1.25"), "t": datetime(2020, 1, 2), "b": b"\xff", "l": [None, {"x": True}]}
    sent = BasicProperties("a/b", "gzip", headers, 1, 200, "c", "r", "60000", "m", 7, "t", "guest", "app", "cl")
    channel.queue_declare("q")
    channel.basic_publish("", "q", b"", sent)
    assert b"".join(channel.basic_get("q")[1].encode()) == b"".join(sent.encode())


def test_messages_cross_protocols(broker, channel):
    channel.queue_declare("q", durable=True, arguments={"x-max-priority": 5})
    with broker.native() as client:
        queue = client.queue("q", create=False)
        queue.publish({"a": 1}, key="k", headers={"h": "v"}, priority=3)
        method, got, body = channel.basic_get("q", auto_ack=True)
        assert (method.exchange, method.routing_key, body) == ("", "q", b'{"a":1}')
        assert (got.content_type, got.priority, got.delivery_mode) == ("application/json", 3, 2)
        assert got.headers.items() >= {"h": "v", "plait.key": "k"}.items()
        channel.basic_publish("", "q", b"[1]", BasicProperties("application/json", headers={"n": 5, "s": "é"}))
        [received] = queue.receive()
        expected = {"content-type": b"application/json", "n": b"5", "s": "é".encode()}
        assert received.value == b"[1]"
        assert dict(received.headers).items() >= expected.items()


def test_cc_and_bcc_add_destinations_and_bcc_is_removed(channel):
    for queue in "abc":
        channel.queue_declare(queue)
    channel.basic_publish("", "a", b"", BasicProperties(headers={"CC": ["b", "a"], "BCC": ["c"]}))
    assert [count(channel, queue) for queue in "abc"] == [1, 1, 1]
    assert channel.basic_get("c")[1].headers == {"CC": ["b", "a"]}


@pytest.mark.parametrize(
    ("exchange", "properties", "size", "text"),
    [
        ("nope", {}, 0, "NOT_FOUND - no exchange 'nope' in vhost"),
        ("", {"expiration": "abc"}, 0, "PRECONDITION_FAILED - invalid expiration 'abc': no_integer"),
        ("", {"user_id": "bob"}, 0, "user_id property set to 'bob' but authenticated user was 'guest'"),
        ("", {"headers": {"CC": "q"}}, 0, "PRECONDITION_FAILED - invalid message"),
        ("", {"headers": {"plait.delay": "soon"}}, 0, "PRECONDITION_FAILED - header plait.delay"),
        ("", {}, 18 << 20, "message size 18874368 is larger than configured max size"),
    ],
)
def test_invalid_publish_closes_the_channel(connection, channel, exchange, properties, size, text):
    channel.queue_declare("q")
    channel.confirm_delivery()
    with pytest.raises(ChannelClosedByBroker, match=text):
        channel.basic_publish(exchange, "q", bytes(size), BasicProperties(**properties))
    assert count(connection.channel()) == 0


@pytest.mark.parametrize("transactional", [False, True])
@pytest.mark.parametrize(("exchange", "code"), [("missing", 404), ("internal", 403)])
def test_a_publish_that_closes_the_channel_discards_what_follows(broker, channel, exchange, code, transactional):
    fill(channel, 1)
    channel.exchange_declare("internal", internal=True)
    with RawClient(broker).open() as client:
        client.send(*[Tx.Select()] * transactional, Basic.Get(queue="q"))
        client.until(Basic.GetOk)
        commands = message("q", b"1"), message("q", exchange=exchange), message("q", b"2"), Basic.Ack(1)
        client.send(*commands, *[Tx.Commit()] * transactional)
        assert client.until(Channel.Close).reply_code == code
    assert drain(channel) == [(0, True)] + ([] if transactional else [(1, False)])


def test_a_connection_error_is_not_preceded_by_replies_to_later_commands(broker, channel):
    fill(channel, 2)
    with RawClient(broker).open() as client:
        client.send(Basic.Get(queue="q"), Basic.Get(queue="q"), Basic.Ack(1))
        client.send(Basic.Recover(requeue=False), Channel.Close(200, "", 0, 0))
        frames = [client.read() for _ in range(7)]  # each message takes three
    assert (frames[-1].name, frames[-1].reply_code) == ("Connection.Close", 540)


def test_confirms_are_coalesced_and_a_return_precedes_its_confirm(broker):
    with RawClient(broker).open() as client:
        setup = Queue.Declare(queue="q", nowait=True), Confirm.Select(nowait=True)
        client.send(*setup, message("q") * 100, message("nowhere", mandatory=True))
        acks = []
        while isinstance(frame := client.read(), Basic.Ack):
            acks.append((frame.delivery_tag, frame.multiple))
        assert len(acks) < 10
        assert acks[-1][0] == 100
        assert any(multiple for _, multiple in acks)
        assert (frame.name, frame.reply_code, frame.routing_key) == ("Basic.Return", 312, "nowhere")
        assert client.until(Basic.Ack).delivery_tag == 101


@pytest.mark.parametrize("closed", [Channel, Connection])
def test_close_waits_for_unconfirmed_publishes(broker, channel, closed):
    with RawClient(broker).open() as client:
        client.send(Queue.Declare(queue="q", nowait=True), message("q") * 500)
        client.send(closed.Close(200, "", 0, 0), channel=int(closed is Channel))
        client.until(closed.CloseOk)
    assert count(channel) == 500


def test_burst_larger_than_the_connection_buffer_is_stored(broker, channel):
    with RawClient(broker).open() as client:
        client.send(Queue.Declare(queue="q", nowait=True), message("q", bytes(100_000)) * 250)
        client.send(Queue.Declare(queue="q", passive=True))
        assert client.until(Queue.DeclareOk).message_count == 250


def test_transaction_delays_publishes_and_acks(connection, channel):
    channel.queue_declare("q")
    channel.tx_select()
    channel.basic_publish("", "q", b"rolled back")
    channel.tx_rollback()
    channel.basic_publish("", "q", b"kept")
    assert count(channel) == 0
    channel.tx_commit()
    method, _, body = channel.basic_get("q")
    assert body == b"kept"
    channel.basic_ack(method.delivery_tag)
    channel.tx_rollback()
    channel.basic_ack(method.delivery_tag)
    channel.tx_commit()
    with pytest.raises(ChannelClosedByBroker, match="cannot switch from tx to confirm mode"):
        channel.confirm_delivery()
    assert connection.channel().basic_get("q")[0] is None


@pytest.mark.verify
def test_full_disk_blocks_the_connection_and_loses_nothing(tmp_path):
    with running_broker(tmp_path) as broker, broker.native() as admin, RawClient(broker).open() as client:
        queue = admin.queue("q")
        admin.change_cluster_settings({"min_free_bytes": 1 << 40})
        client.send(Confirm.Select(nowait=True), message("q", b"1"))
        sent = 1
        while isinstance(frame := client.read(), Basic.Ack):  # until the node notices the setting
            time.sleep(0.05)
            sent += 1
            client.send(message("q", b"%d" % sent))
        assert (frame.name, frame.reason) == ("Connection.Blocked", "low on disk")
        client.send(*(message("q", b"%d" % (sent + more)) for more in (1, 2, 3)))
        admin.change_cluster_settings({}, reset=["min_free_bytes"])
        client.until(Connection.Unblocked)
        while client.until(Basic.Ack).delivery_tag < sent + 3:
            pass
        assert [int(each.value) for each in queue.receive(1_000)] == list(range(1, sent + 4))
