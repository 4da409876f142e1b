"""The upgrade steps for clusters of release 0.5.0 that require logins."""

from contextlib import ExitStack

import pytest

import plait
from tests.compat.processes import CURRENT, Broker, extract_release
from tests.integration.clusters import free_port

pytestmark = pytest.mark.verify
PASSWORD = "pencil"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return extract_release(tmp_path_factory.mktemp("release"), "c317a611")


@pytest.fixture
def password_flag(tmp_path):
    (tmp_path / "password").write_text(PASSWORD)
    return f"--admin-password-file={tmp_path / 'password'}"


def connect(broker, user="admin"):
    return plait.blocking.connect(broker.address, user=user, password=PASSWORD)


def restart(broker, version, *flags):
    broker.ready()
    broker.stop()
    broker.start(version, *flags)
    broker.ready()


def assert_refuses_stranger(release, folder, broker):
    with Broker(release, folder, peer=f"127.0.0.1:{free_port()}", join=broker.settings["peer"]) as stranger:
        assert stranger.wait() != 0
    assert "you showed none" in (folder / "log").read_text()


@pytest.mark.parametrize("shards", ["1", "2"])
def test_a_single_host_is_guarded_without_any_step(release, tmp_path, password_flag, shards):
    with Broker(release, tmp_path / "node", peer=f"127.0.0.1:{free_port()}", shards=shards) as broker:
        restart(broker, release, password_flag)
        with connect(broker) as client:
            client.queue("jobs").publish("job")
        restart(broker, CURRENT)
        assert_refuses_stranger(release, tmp_path / "stranger", broker)
        with connect(broker) as client:
            assert [message.text for message in client.queue("jobs").peek()] == ["job"]


def test_a_cluster_gets_its_first_secret_in_two_rolling_restarts(release, tmp_path, password_flag):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    secret = "--cluster-secret=the first secret of this cluster"
    with ExitStack() as stack:
        brokers = [
            stack.enter_context(Broker(release, tmp_path / str(number), peer=peer, initial=",".join(peers)))
            for number, peer in enumerate(peers)
        ]
        for broker in brokers:
            broker.ready()
        restart(brokers[0], release, password_flag)

        brokers[1].stop()
        brokers[1].start(CURRENT)
        assert brokers[1].wait() != 0
        assert "--previous-cluster-secret-file none" in (tmp_path / "1" / "log").read_text()
        assert not (tmp_path / "1" / "ready.json").exists()
        brokers[1].start(CURRENT, secret, "--previous-cluster-secret-file=none")
        brokers[1].ready()
        assert "not guarded" in (tmp_path / "1" / "log").read_text()

        for flags in ([secret, "--previous-cluster-secret-file=none"], [secret]):
            for broker in brokers:
                restart(broker, CURRENT, *flags)
                with connect(broker) as client:
                    client.queue("jobs").publish("job")
        with connect(brokers[0]) as client:
            assert client.queue("jobs").backlog().records == 6
        assert_refuses_stranger(release, tmp_path / "stranger", brokers[2])
