"""AMQP connections and channels."""

import random
import resource
import signal
import socket
import ssl
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import amqp
import pika
import pytest
from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel, Confirm, Connection, Exchange, Queue, Tx
from pamqp.header import ContentHeader
from pamqp.heartbeat import Heartbeat

import plait.blocking
from gateways.common.connection import LINGER_S
from tests.integration.amqp.broker import ROOT, running_broker, wait_until
from tests.integration.amqp.raw import CAPABILITIES, RawClient, encode, handshake, message
from tests.integration.auth.logins import password_flags
from tests.integration.brokers import page
from tests.integration.secured import Authority, tls_flags


def test_channel_error_leaves_the_connection_open(connection, channel):
    with pytest.raises(pika.exceptions.ChannelClosedByBroker) as closed:
        channel.tx_commit()
    assert closed.value.args == (406, "PRECONDITION_FAILED - channel is not transactional")
    again = connection.channel(channel.channel_number)
    assert again.flow(True)
    again.close()


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (encode(Channel.Open()), 504),
        (encode(Tx.Select(), channel=2), 504),
        (encode(Tx.Select(), channel=0), 504),
        (encode(Channel.Flow(False)), 540),
        (encode(Tx.SelectOk()), 503),
        (encode(ContentBody(b"x")), 505),
        (encode(Basic.Publish(), Tx.Select()), 505),
        (encode(Basic.Publish(), ContentHeader(body_size=1), ContentBody(b"xx")), 501),
        (encode(Tx.Select())[:-1] + b"\0", 501),
        (b"\1\0\1\xff\xff\xff\xff", 501),
        (b"\1\0\1\0\0\0\5\0\x32\0\x0a\0\xce", 502),
        (message("q", immediate=True), 540),
    ],
    ids=lambda value: value if isinstance(value, int) else "",
)
def test_protocol_violation_closes_the_connection(broker, data, code):
    with RawClient(broker).open() as client:
        client.send(data)
        assert client.until(Connection.Close).reply_code == code
        assert client.input.read() == b""


def test_client_gets_time_to_end_the_stream_after_close_ok(broker):
    with RawClient(broker).open() as client:
        began_s = time.monotonic()
        client.send(Connection.Close(200, "", 0, 0), channel=0)
        client.until(Connection.CloseOk)
        assert client.input.read() == b""
        assert time.monotonic() - began_s >= LINGER_S


def test_other_protocol_gets_the_supported_header(broker):
    with RawClient(broker) as client:
        client.send(b"AMQP\3\1\0\0")
        assert client.input.read() == b"AMQP\0\0\x09\x01"


def test_frame_max_below_the_minimum_is_refused(broker):
    with RawClient(broker) as client:
        client.send(handshake(broker, frame_max=100))
        assert "frame_max = 100 is lower than the minimum" in client.until(Connection.Close).reply_text


def test_virtual_hosts_need_no_creation_and_are_isolated(broker, channel):
    channel.queue_declare("q")
    with broker.in_new_host().connect() as other:
        other.channel().exchange_declare("amq.direct", passive=True)
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="404"):
            other.channel().queue_declare("q", passive=True)
    with pytest.raises(pika.exceptions.ProbableAccessDeniedError, match=r"vhost a\.b not found"):
        broker.connect(virtual_host="a.b")


def test_broker_sends_heartbeats_and_drops_a_silent_client(broker):
    with RawClient(broker).open(heartbeat=1) as client:
        assert isinstance(client.read(), Heartbeat)
        assert "no heartbeat" in client.until(Connection.Close).reply_text


def test_metrics_count_connections_by_protocol(broker, connection):
    _, text = page(f"http://{broker.ready['http']}/metrics")
    assert 'plait_client_connections{protocol="amqp"} 0' not in text
    assert 'plait_client_internal_errors_total{protocol="amqp"} 0' in text


def test_exposed_listener_is_refused(tmp_path):
    command = [sys.executable, "-m", "plait", "serve", "--amqp", "0.0.0.0:0", "--data", tmp_path]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=30)
    assert result.returncode == 2
    assert "setting amqp: 0.0.0.0:0 can be reached from other machines" in result.stderr


@pytest.mark.verify
def test_tls_logins_revocation_and_shutdown(tmp_path):
    authority = Authority(tmp_path, "ca")
    (tmp_path / "password").write_text("admin-password")
    flags = [*tls_flags(authority.issue("node")), "--admin-password-file", str(tmp_path / "password")]
    context = ssl.create_default_context(cafile=authority.file)
    with running_broker(tmp_path, *flags) as broker:

        def connect(user, password, **options):
            credentials = pika.PlainCredentials(user, password)
            return broker.connect(credentials=credentials, ssl_options=pika.SSLOptions(context), **options)

        for user, password in [("admin", "wrong"), ("nobody", "admin-password"), ("admin", "")]:
            with pytest.raises(pika.exceptions.ProbableAuthenticationError, match="403"):
                connect(user, password)
        with pytest.raises(pika.exceptions.ProbableAccessDeniedError, match="vhost nope not found"):
            connect("admin", "admin-password", virtual_host="nope")
        with pytest.raises(pika.exceptions.AMQPConnectionError, match=r"requires TLS.*amqps://"):
            broker.connect()
        tls = {"ca_certs": authority.file, "server_hostname": "127.0.0.1"}
        with amqp.Connection(broker.ready["amqp"], "admin", "admin-password", "AMQPLAIN", ssl=tls) as other:
            assert other.channel().queue_declare("jobs", auto_delete=False).queue == "jobs"

        address = f"plaits://admin:admin-password@{broker.ready['native']}"
        with plait.blocking.connect(address, tls_ca=authority.file) as admin:
            admin.create_user("ann", "ann-password")
            with pytest.raises(pika.exceptions.ProbableAccessDeniedError, match="refused for user 'ann'"):
                connect("ann", "ann-password")
            admin.grant("ann", read="jobs")
            ann = connect("ann", "ann-password")
            ann.update_secret("ann-password", "refresh")
            channel = ann.channel()
            channel.confirm_delivery()
            with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="403"):
                channel.basic_publish("", "jobs", b"")
            ann.close()
            ann = connect("ann", "ann-password")
            admin.change_password("new-password", user="ann")
            with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="has a new password"):
                ann.sleep(30)
            with pytest.raises(pika.exceptions.ProbableAuthenticationError):
                connect("ann", "ann-password")

        connection = connect("admin", "admin-password")
        broker.process.send_signal(signal.SIGTERM)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match=r"320.*shutting down"):
            connection.sleep(30)
        assert broker.process.wait() == 0


STEPS = [
    encode(Confirm.Select()),
    encode(Tx.Select()),
    encode(Tx.Commit()),
    encode(Tx.Rollback()),
    encode(Queue.Declare(queue="q", passive=True, arguments={"a": [1, {"b": 2.5}]})),
    encode(Queue.Bind(queue="q", exchange="amq.topic", routing_key="#")),
    encode(Exchange.Declare(exchange="amq.topic", passive=True)),
    encode(Basic.Qos(prefetch_count=2)),
    encode(Basic.Consume(queue="q", consumer_tag="c")),
    encode(Basic.Cancel("c")),
    encode(Basic.Get(queue="q")),
    encode(Basic.Ack(0, True)),
    encode(Basic.Nack(0, True)),
    encode(Basic.Recover(True)),
    encode(Channel.Close(200, "", 0, 0), Channel.Open()),
    encode(Channel.CloseOk(), Channel.Open()),
    encode(Connection.Close(200, "", 0, 0), channel=0),
    message("q"),
    message("nowhere", mandatory=True),
    encode(
        Basic.Publish(exchange="amq.topic"),
        ContentHeader(properties=Basic.Properties(headers={"CC": ["q"], "n": 1}, expiration="50", priority=3)),
    ),
]


@pytest.mark.parametrize("sessions", [150, pytest.param(10_000, marks=pytest.mark.verify)])
def test_damaged_sessions_harm_only_their_client(broker, channel, sessions):
    """The `broker` fixture fails the test if the broker logs an exception."""
    channel.queue_declare("q")
    rng = random.Random(sessions)
    start = handshake(broker) + encode(Channel.Open())
    for _ in range(sessions):
        data = bytearray(start + b"".join(rng.choices(STEPS, k=12)))
        first = rng.choice([0, len(start), len(start)])
        for _ in range(rng.randrange(3)):
            data[rng.randrange(first, len(data))] = rng.choice([0, 1, 255, rng.randrange(256)])
        with RawClient(broker) as client, suppress(ConnectionError):
            client.send(bytes(data), Connection.Close(200, "", 0, 0), channel=0)
            client.socket.shutdown(socket.SHUT_WR)
            client.input.read()
        channel.connection.process_data_events()  # sends heartbeats
    assert channel.queue_declare("q", passive=True).method.queue == "q"


@pytest.mark.verify
def test_5000_idle_connections_take_under_150_mb(tmp_path):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with running_broker(tmp_path) as broker, ExitStack() as clients:

        def resident_bytes():
            return int(Path(f"/proc/{broker.process.pid}/statm").read_text().split()[1]) * resource.getpagesize()

        before = resident_bytes()
        for _ in range(5_000):
            clients.enter_context(RawClient(broker)).open(heartbeat=60)
        assert resident_bytes() - before < 150_000_000


@pytest.mark.parametrize(
    ("protocol", "greeting", "response"),
    [
        ("AMQP 1.0", b"AMQP\3\1\0\0", b"AMQP\0\0\x09\1"),
        ("MQTT", b"\x10\x0c\0\4MQTT\4\2\0\x3c\0\0", b"\x20\2\0\1"),
        ("STOMP", b"CONNECT\naccept-version:1.2\n\n\0", b"ERROR\nmessage:STOMP is not supported"),
    ],
)
def test_another_protocol_is_refused_in_its_own_terms_and_logged(tmp_path, protocol, greeting, response):
    with running_broker(tmp_path) as broker, RawClient(broker) as client:
        client.send(greeting)
        assert client.input.read().startswith(response)
        client.socket.shutdown(socket.SHUT_WR)
        wait_until(lambda: "protocol is not supported" in broker.log.read_text())
        assert protocol in broker.log.read_text()


@pytest.mark.parametrize("secured", [False, True])
def test_anonymous_login_works_only_while_authentication_is_off(tmp_path, secured):
    with running_broker(tmp_path, *password_flags(tmp_path) * secured) as broker, RawClient(broker) as client:
        client.send(b"AMQP\0\0\x09\1")
        assert client.read().mechanisms.split() == ["PLAIN", "AMQPLAIN"] + ["ANONYMOUS"] * (not secured)
        client.send(Connection.StartOk(CAPABILITIES, "ANONYMOUS", ""), channel=0)
        if secured:
            assert "A user name and password are required" in client.until(Connection.Close).reply_text
        else:
            client.until(Connection.Tune)
            client.send(Connection.TuneOk(), Connection.Open("/"), channel=0)
            client.until(Connection.OpenOk)
