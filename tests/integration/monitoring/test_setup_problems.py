"""Real nodes name the mistakes in their set-up, and keep serving."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer

import plait.blocking
from node.raft_groups.client_tls import outliers
from plait.config.settings import Settings
from plait.wire.batch.checks import IS_COMPILED
from server.self_check import client_tls_of
from server.startup.certificates import client_certificate, peer_certificate
from tests.integration.brokers import page
from tests.integration.clusters import free_port
from tests.integration.secured import Authority, peer_flags, running, tls_flags
from tests.sampling import sampled

PAST = {"not_before": datetime(2020, 1, 1, tzinfo=UTC), "not_after": datetime(2021, 1, 1, tzinfo=UTC)}
FUTURE = {"not_before": datetime(2080, 1, 1, tzinfo=UTC), "not_after": datetime(2081, 1, 1, tzinfo=UTC)}


def without_intermediates(file):
    text = Path(file).read_text()
    end = re.search("-----END CERTIFICATE-----\n", text).end()
    Path(file).write_text(text[:end])
    return file


def problems(broker, ca=None):
    address = f"plait{'s' if ca else ''}://{broker.address()}"
    with plait.blocking.connect(address, tls_ca=ca and ca.file) as client:
        return [(each["nodes"], each["cause"]) for each in client.cluster_status()["setup_problems"]]


@pytest.mark.parametrize(
    ("name", "dates", "host", "refusal"),
    [
        ("node.example.com", {}, "node.example.com", ""),
        ("*.example.com", {}, "node.example.com", ""),
        ("*.example.com", {}, "a.node.example.com", "Hostname mismatch"),
        ("localhost", {}, "127.0.0.1", "IP address mismatch"),
        ("::1", {}, "::1", ""),
        ("node.example.com", PAST, "node.example.com", "certificate has expired"),
        ("node.example.com", FUTURE, "node.example.com", "certificate is not yet valid"),
    ],
)
@pytest.mark.parametrize("has_intermediate", [False, True])
def test_a_certificate_is_judged_as_a_client_would(tmp_path, name, dates, host, refusal, has_intermediate):
    root = Authority(tmp_path, "root")
    issuer = Authority(tmp_path, "intermediate", root) if has_intermediate else root
    file = issuer.issue("node", name, **dates)
    for certificate in (
        client_certificate(Settings(tls_cert=file, tls_key=file)),
        client_certificate(Settings(tls_cert=file, tls_key=file, tls_client_ca=root.file)),
        peer_certificate(Settings(peer_tls_cert=file, peer_tls_key=file, peer_tls_ca=root.file)),
    ):
        cause = re.split(",| or ", certificate.refusal_at(host))[0]  # OpenSSL's versions add different hints
        assert cause == refusal


def test_a_missing_intermediate_shows_for_peers_and_beside_other_nodes(tmp_path):
    root = Authority(tmp_path, "root")
    issuer = Authority(tmp_path, "intermediate", root)
    cut = without_intermediates(issuer.issue("cut"))
    peer = peer_certificate(Settings(peer_tls_cert=cut, peer_tls_key=cut, peer_tls_ca=root.file))
    assert peer.refusal_at("127.0.0.1") == "unable to get local issuer certificate"
    whole, direct, incomplete = (
        client_tls_of(client_certificate(Settings(tls_cert=file, tls_key=file)))
        for file in (issuer.issue("whole"), root.issue("direct"), cut)
    )
    assert whole.authority == direct.authority != incomplete.authority
    assert outliers({1: whole, 2: incomplete, 3: incomplete}) == {2, 3}


@pytest.mark.verify
def test_kafka_clients_avoid_a_node_until_its_certificate_lists_it(tmp_path):
    ca = Authority(tmp_path, "ca")
    wrong = ca.issue("second", "elsewhere.example.com")
    peer = f"127.0.0.1:{free_port()}"
    kafka = "--kafka", "127.0.0.1:0"
    with running(tmp_path / "a", *tls_flags(ca.issue("first")), *kafka, "--peer", peer) as first:
        bootstrap = first.address("kafka")
        joining = "--peer", f"127.0.0.1:{free_port()}", "--join", peer
        with running(tmp_path / "b", *tls_flags(wrong), *kafka, *joining) as second:
            second.address()
            first.wait_until(lambda: problems(first, ca))
            ((nodes, cause),) = problems(first, ca)
            assert (nodes, "refuse its certificate: IP address mismatch" in cause) == ([2], True)
            with plait.blocking.connect(f"plaits://{first.address()}", tls_ca=ca.file) as client:
                client.topic("events", partitions=4, replicas=1)
            settings = {"bootstrap.servers": bootstrap, "security.protocol": "SSL", "ssl.ca.location": ca.file}
            producer = Producer(settings | {"enable.idempotence": True})
            for partition in range(4):
                producer.produce("events", b"x", partition=partition)
            assert producer.flush(30) == 0
            consumer = Consumer(settings | {"group.id": "g", "auto.offset.reset": "earliest"})
            consumer.subscribe(["events"])
            assert sorted(message.partition() for message in consumer.consume(4, 30)) == [0, 1, 2, 3]
            consumer.close()
            assert set(producer.list_topics(timeout=30).brokers) == {1}
            shutil.copy(ca.issue("renewed"), tmp_path / "next")
            os.replace(tmp_path / "next", wrong)
            first.wait_until(lambda: set(producer.list_topics(timeout=30).brokers) == {1, 2})
            first.wait_until(lambda: not problems(first, ca))


def test_a_lone_node_with_such_a_certificate_still_serves_clients_that_skip_the_check(tmp_path):
    ca = Authority(tmp_path, "ca")
    with running(tmp_path / "a", *tls_flags(ca.issue("a", "other.example.com")), "--kafka", "127.0.0.1:0") as node:
        settings = {"security.protocol": "SSL", "ssl.ca.location": ca.file}
        settings |= {"bootstrap.servers": node.address("kafka"), "ssl.endpoint.identification.algorithm": "none"}
        producer = Producer(settings)
        producer.produce("events", b"x")
        assert producer.flush(30) == 0
        assert "set-up problem" in node.log


def test_settings_that_differ_are_named_without_a_secret(tmp_path):
    peer = f"127.0.0.1:{free_port()}"
    archives = []
    for name in "ab":
        (tmp_path / f"{name}.key").write_text(name * 40)
        archives.append(
            ["--archive", f"file://{tmp_path}/archive", "--archive-key-file", f"{tmp_path}/{name}.key"]
        )
    with running(tmp_path / "a", "--peer", peer, "--amqp", "127.0.0.1:0", "--rack", "r1", *archives[0]) as first:
        first.address()
        with running(tmp_path / "b", "--peer", f"127.0.0.1:{free_port()}", "--join", peer, *archives[1]) as second:
            second.address()
            first.wait_until(lambda: problems(first))
            causes = [re.sub("[0-9a-f]{8}", "X", cause) for _, cause in problems(first)]
    assert causes == [
        "listeners: native here, but amqp+native on node 1",
        "--max-record-bytes: 1MiB here, but 17MiB on node 1",
        "fingerprint of the archive key: X here, but X on node 1",
        "--rack: unset here, but set on node 1",
    ]


@pytest.mark.verify
def test_an_advertised_address_that_nothing_serves_is_named(tmp_path):
    advertised = f"127.0.0.1:{free_port()}"
    with running(tmp_path, "--kafka", "127.0.0.1:0", "--advertise-kafka", advertised) as node:
        node.wait_for_log("set-up problem")
        node.wait_until(lambda: problems(node))
        assert problems(node) == [
            ([1], f"it cannot reach its own advertised address {advertised}: the connection failed")
        ]


@pytest.mark.verify
@pytest.mark.parametrize(
    ("mistake", "cause"), [("sqs", "a listener for sqs"), ("first", "another node"), ("closed", "cannot reach")]
)
@pytest.mark.parametrize("has_tls", [False, True])
def test_kafka_clients_are_not_sent_to_a_wrong_address(tmp_path, mistake, cause, has_tls):
    ca = Authority(tmp_path, "ca") if has_tls else None
    tls = tls_flags(ca.issue("node")) if ca else []
    peer, own_peer, kafka, sqs, closed = (f"127.0.0.1:{free_port()}" for _ in range(5))
    with running(tmp_path / "a", *tls, "--kafka", kafka, "--sqs", "127.0.0.1:0", "--peer", peer) as first:
        first.address()
        wrong = {"sqs": sqs, "first": kafka, "closed": closed}[mistake]
        flags = "--kafka", "127.0.0.1:0", "--sqs", sqs, "--advertise-kafka", wrong, "--peer", own_peer
        with running(tmp_path / "b", *tls, *flags, "--join", peer) as second:
            second.address()
            security = {"security.protocol": "SSL", "ssl.ca.location": ca.file} if ca else {}
            producer = Producer({"bootstrap.servers": kafka, **security})
            assert set(producer.list_topics(timeout=30).brokers) == {1}
            first.wait_until(lambda: any(nodes == [2] and cause in text for nodes, text in problems(first, ca)))
            assert set(producer.list_topics(timeout=30).brokers) == {1}


@pytest.mark.verify
def test_an_address_that_leads_to_the_listener_by_another_name_passes(tmp_path):
    peer, own_peer, kafka = (f"127.0.0.1:{free_port()}" for _ in range(3))
    with running(tmp_path / "a", "--kafka", "127.0.0.1:0", "--peer", peer) as first:
        producer = Producer({"bootstrap.servers": first.address("kafka")})
        flags = "--kafka", kafka, "--advertise-kafka", kafka.replace("127.0.0.1", "localhost")
        with running(tmp_path / "b", *flags, "--peer", own_peer, "--join", peer):
            first.wait_until(lambda: set(producer.list_topics(timeout=30).brokers) == {1, 2})
            assert problems(first) == []


def test_a_node_that_its_peers_refuse_names_its_certificate(tmp_path):
    ca = Authority(tmp_path, "ca")
    peer, other, http = (f"127.0.0.1:{free_port()}" for _ in range(3))
    flags = *peer_flags(ca, ca.issue("expired", **PAST)), "--peer", peer, "--initial", f"{peer},{other}"
    with running(tmp_path / "a", *flags, "--http", http) as node:
        node.wait_until(lambda: "certificate has expired" in str(page(f"http://{http}/readyz")))


def test_the_status_names_the_slow_build(tmp_path):
    with running(tmp_path / "a") as node:
        command = [sys.executable, "-m", "plait", "cluster", "status", "--server", node.address()]
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        assert ("the build is pure Python on node 1" in output) == (not IS_COMPILED)
        assert problems(node) == []


@contextmanager
def cluster_of(tmp_path, *flags_by_node):
    peers = [f"127.0.0.1:{free_port()}" for _ in flags_by_node]
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(
                running(tmp_path / f"node-{number}", *flags, "--peer", peer, "--initial", ",".join(peers))
            )
            for number, (peer, flags) in enumerate(zip(peers, flags_by_node, strict=True))
        ]
        for node in nodes:
            node.address()
        yield nodes


def replace_file(source, target):
    shutil.copy(source, f"{target}.next")
    os.replace(f"{target}.next", target)


@pytest.mark.verify
@pytest.mark.parametrize("mistake", sampled(["no TLS", "another CA", "client certificates"], quick=["another CA"]))
def test_kafka_clients_avoid_a_node_that_asks_something_else_of_them(tmp_path, mistake):
    ca = Authority(tmp_path, "ca")
    usual = *tls_flags(ca.issue("usual")), "--kafka", "127.0.0.1:0"
    odd = {
        "no TLS": usual[-2:],
        "another CA": (*tls_flags(Authority(tmp_path, "other").issue("odd")), *usual[-2:]),
        "client certificates": (*usual, "--tls-client-ca", ca.file),
    }[mistake]
    with cluster_of(tmp_path, usual, usual, odd) as (first, _, _):
        first.wait_until(lambda: [nodes for nodes, _ in problems(first, ca)] == [[3]])
        settings = {
            "bootstrap.servers": first.address("kafka"),
            "security.protocol": "SSL",
            "ssl.ca.location": ca.file,
        }
        producer = Producer(settings)
        first.wait_until(lambda: set(producer.list_topics(timeout=30).brokers) == {1, 2})


@pytest.mark.verify
def test_a_reload_that_would_fail_a_restart_is_named(tmp_path):
    old, new = Authority(tmp_path, "old"), Authority(tmp_path, "new")
    certificates = [old.issue("first"), old.issue("second")]
    trusted = [shutil.copy(old.file, tmp_path / f"trusted-{number}.pem") for number in range(2)]
    both = tmp_path / "both.pem"
    both.write_text(Path(old.file).read_text() + Path(new.file).read_text())
    flags = [
        (
            "--peer-tls-cert",
            certificate,
            "--peer-tls-key",
            certificate,
            "--peer-tls-ca",
            str(ca),
            "--http",
            "127.0.0.1:0",
        )
        for certificate, ca in zip(certificates, trusted, strict=True)
    ]
    with cluster_of(tmp_path, *flags) as (first, second):

        def wait_for(*expected):
            def matches():
                found = problems(first)
                return len(found) == len(expected) and all(map(re.search, expected, map(str, found)))

            first.wait_until(matches)

        def counted():
            pages = [page(f"http://{node.address('http')}/metrics") for node in (first, second)]
            return re.findall(r"plait_setup_problems (\d+)", str(pages))

        replace_file(both, trusted[0])
        replace_file(new.issue("renewed"), certificates[0])
        Path(certificates[1]).write_text("")
        wait_for(r"\[1\].*the next connection to node 2 would fail", r"\[2\].*still uses its old peer certificate")
        first.wait_until(lambda: counted() == ["2"])
        replace_file(both, trusted[1])
        replace_file(old.issue("whole"), certificates[1])
        wait_for()


def test_a_node_that_kept_the_old_secret_is_named(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    old.write_text("o" * 32)
    new.write_text("n" * 32)
    flags = [
        ("--cluster-secret-file", str(file), "--previous-cluster-secret-file", str(old)) for file in (new, old)
    ]
    with cluster_of(tmp_path, *flags) as (first, _):
        first.wait_until(lambda: problems(first))
        ((nodes, cause),) = problems(first)
        assert (nodes, cause.split(":")[0]) == ([2], "fingerprint of the cluster secret")
