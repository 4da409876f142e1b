"""TLS on the client, HTTP and peer ports of real broker processes."""

from __future__ import annotations

import os
import signal
import socket
import ssl
import subprocess
import sys
import urllib.request
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import anyio
import pytest

import plait
import plait.blocking
from plait.client.network.address import parse_target
from plait.client.network.tls import default_scheme
from plait.wire.addresses import split_address
from tests.integration.brokers import ROOT, page
from tests.integration.clusters import free_port
from tests.integration.secured import Authority, peer_flags, running, tls_flags

EXPIRED = {"not_before": datetime(2020, 1, 1, tzinfo=UTC), "not_after": datetime(2021, 1, 1, tzinfo=UTC)}
EXPIRY = datetime(2090, 1, 1, tzinfo=UTC)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("tls")


@pytest.fixture(scope="module")
def ca(folder):
    return Authority(folder, "ca")


@pytest.fixture(scope="module")
def broker(folder, ca):
    flags = ["--tls-client-ca", ca.file, "--tls-client-auth", "optional"]
    with running(folder / "broker", *tls_flags(ca.issue("server", not_after=EXPIRY)), *flags) as broker:
        yield broker


def names(address, **options):
    with plait.blocking.connect(address, connect_timeout_s=30, **options) as client:
        return [each.name for each in client.list()]


def metrics(broker, ca):
    context = ssl.create_default_context(cafile=ca.file)
    with urllib.request.urlopen(f"https://{broker.address('http')}/metrics", context=context) as response:
        return response.read().decode()


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_small_and_large_messages_arrive_intact(broker, ca, backend):
    values = [b"small", *(os.urandom(900_000) for _ in range(12)), b"last"]

    async def main():
        async with plait.connect(f"plaits://{broker.address()}", tls_ca=Path(ca.file)) as client:
            queue = await client.queue(backend)
            async with queue.producer() as producer:
                for value in values:
                    await producer.send(value)
            received = []
            async with queue.consume() as consumer:
                async for message in consumer:
                    received.append(message.value)
                    await message.ack()
                    if len(received) == len(values):
                        break
            return received

    assert anyio.run(main, backend=backend) == values


def test_tls_1_2_works_with_a_ready_context(broker, ca):
    context = ssl.create_default_context(cafile=ca.file)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    assert names(broker.address(), ssl_context=context, namespace="empty") == []


def test_cli_takes_the_ca_from_the_variable(broker, ca):
    command = [sys.executable, "-m", "plait", "--server", f"plaits://{broker.address()}", "queue", "create", "cli"]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"PLAIT_TLS_CA": ca.file}, check=True)
    assert "cli" in names(broker.address(), tls_ca=ca.file)


def test_each_mistake_is_explained_on_both_sides(broker, ca, folder):
    address, other = broker.address(), Authority(folder, "other")
    trusted = {"tls_ca": ca.file}
    for target, options, told, logged in [
        (address, {}, "requires TLS", "sent plaintext"),
        (address, {"tls_ca": other.file}, "PLAIT_TLS_CA", "does not trust the CA"),
        (address.replace("127.0.0.1", "localhost"), trusted, "Hostname mismatch", "host name"),
        (address, trusted | {"tls_cert": other.issue("stranger")}, "does not trust", "local issuer"),
        (address, trusted | {"tls_cert": ca.issue("old", **EXPIRED)}, "expired", "certificate has expired"),
    ]:
        for _ in range(3):
            with pytest.raises(plait.TlsFailed, match=told):
                names(target, **options)
        broker.wait_for_log(logged)
        assert broker.log.count(logged) == 1


def test_probes_need_no_tls_but_metrics_do(broker, ca):
    http = f"http://{broker.address('http')}"
    assert [page(http + path)[0] for path in ("/healthz", "/readyz")] == [200, 200]
    status, body = page(f"{http}/metrics")
    assert (status, "https://" in body["error"]) == (400, True)
    assert f'expiry_timestamp_seconds{{certificate="client"}} {EXPIRY.timestamp()}' in metrics(broker, ca)


def test_tls_on_a_plaintext_port_is_explained(tmp_path, ca):
    with running(tmp_path) as broker:
        with pytest.raises(plait.TlsFailed, match="does not use TLS"):
            names(broker.address(), tls_ca=ca.file)
        broker.wait_for_log("this port has no certificate")


def test_sighup_does_not_end_a_broker_without_tls(tmp_path):
    with running(tmp_path) as broker:
        address = broker.address()
        broker.process.send_signal(signal.SIGHUP)
        assert names(address) == []


def test_required_client_certificate(tmp_path, ca, broker):
    with running(tmp_path, *tls_flags(ca.issue("strict")), "--tls-client-ca", ca.file) as strict:
        with pytest.raises(plait.TlsFailed, match="requires a client certificate"):
            names(strict.address(), tls_ca=ca.file)
        assert names(strict.address(), tls_ca=ca.file, tls_cert=ca.issue("app", "app")) == []
        assert page(f"http://{strict.address('http')}/healthz")[0] == 200
        # One node's refusal does not stop a client that has another address.
        assert names([strict.address(), broker.address()], tls_ca=ca.file, namespace="empty") == []


@pytest.mark.verify
def test_reload_replaces_an_expired_certificate_and_survives_bad_files(tmp_path, ca):
    link = tmp_path / "current.pem"

    def point_at(file):
        (tmp_path / "next").symlink_to(file)
        (tmp_path / "next").replace(link)

    point_at(expired := ca.issue("expired", **EXPIRED))
    with running(tmp_path, *tls_flags(link)) as broker:
        with pytest.raises(plait.TlsFailed, match="certificate has expired"):
            names(broker.address(), tls_ca=ca.file)
        point_at(ca.issue("renewed"))
        broker.wait_for_log("certificate loaded")
        for number, bad in enumerate([ca.file, tmp_path / "missing", expired], 1):
            point_at(bad)
            broker.process.send_signal(signal.SIGHUP)
            broker.wait_for_log("certificate not reloaded", number)
            assert names(broker.address(), tls_ca=ca.file) == []
        assert 'plait_tls_reload_failed{certificate="client"} 1' in metrics(broker, ca)


@pytest.mark.verify
def test_stalled_handshakes_count_against_the_limit_and_time_out(tmp_path, ca):
    with (
        running(tmp_path, *tls_flags(ca.issue("limited")), "--connections-max", "3") as broker,
        ExitStack() as stack,
    ):
        client = stack.enter_context(plait.blocking.connect(broker.address(), tls_ca=ca.file))
        stalled = [
            stack.enter_context(socket.create_connection(split_address(broker.address()), 30)) for _ in "ab"
        ]
        stalled[0].sendall(b"\x16\x03\x01")
        with pytest.raises(plait.Unavailable, match="its limit"):
            plait.blocking.connect(broker.address(), tls_ca=ca.file, connect_timeout_s=1).list()
        assert client.list() == []
        assert [each.recv(1) for each in stalled] == [b"", b""]
        broker.wait_for_log("did not finish in time")


@pytest.mark.verify
def test_only_a_node_certificate_can_join(tmp_path, ca):
    nodes, peer = Authority(tmp_path, "nodes"), f"127.0.0.1:{free_port()}"
    as_node = peer_flags(nodes, nodes.issue("node"))
    with running(tmp_path / "first", "--peer", peer, *as_node) as first:
        first.address()
        join = ["--join", peer, "--peer", f"127.0.0.1:{free_port()}"]
        with running(tmp_path / "client", *join, *peer_flags(nodes, ca.issue("client"))) as refused:
            refused.wait_for_log("does not trust the CA")
        with running(tmp_path / "plain", *join):
            first.wait_for_log("sent plaintext")
        with (
            running(tmp_path / "node", *join, *as_node) as second,
            plait.blocking.connect(second.address()) as client,
        ):
            assert len(client.cluster_status()["nodes"]) == 2


@pytest.mark.verify
def test_cluster_adopts_peer_tls_by_rolling_restarts(tmp_path, ca):
    nodes = Authority(tmp_path, "nodes")
    native, peers = ([f"127.0.0.1:{free_port()}" for _ in range(3)] for _ in range(2))
    server, as_node = tls_flags(ca.issue("rolling")), peer_flags(nodes, nodes.issue("node"))
    with ExitStack() as stack:

        def start(n, *flags):
            addresses = ["--native", native[n], "--peer", peers[n], "--http", "off", "--initial", ",".join(peers)]
            return stack.enter_context(running(tmp_path / str(n), *addresses, *server, *flags))

        brokers = [start(n) for n in range(3)]
        client = stack.enter_context(plait.blocking.connect([each.address() for each in brokers], tls_ca=ca.file))
        queue, sent = client.queue("jobs", partitions=3), []
        for mode in ("accept", "prefer", "require"):
            for n in range(3):
                brokers[n].process.terminate()
                assert brokers[n].process.wait() == 0
                assert "plaintext" not in brokers[n].log
                assert "no certificate" not in brokers[n].log
                brokers[n] = start(n, *as_node, "--peer-tls-mode", mode)
                brokers[n].address()
                for _ in range(30):  # enough for direct connections to leaders
                    sent.append(os.urandom(20_000))
                    queue.publish(sent[-1])
        received = []
        with queue.consume() as consumer:
            for message in consumer:
                received.append(message.value)
                message.ack()
                if len(received) == len(sent):
                    break
        assert sorted(received) == sorted(sent)
        assert not any("sent plaintext" in each.log for each in brokers)


@pytest.mark.parametrize(
    ("address", "scheme"),
    [
        ("broker", "plaits://"),
        ("localhost,10.0.0.1", "plaits://"),
        ("plait://broker", "plait://"),
        ("127.0.0.1", ""),
    ],
)
def test_a_tls_variable_turns_tls_on_beyond_loopback(monkeypatch, address, scheme):
    monkeypatch.setenv("PLAIT_TLS_CA", "ca.pem")
    assert default_scheme(parse_target(address)) == scheme
