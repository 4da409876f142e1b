"""The upgrade steps for clusters of release 0.5.0 that require logins."""

from contextlib import ExitStack
from pathlib import Path
from tempfile import mkdtemp

import pytest

import plait
from tests.compat.processes import CURRENT, Broker, extract_release, wait_until
from tests.compat.three_nodes import three_nodes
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


def has_group_owner(broker, folder):
    backup = Path(mkdtemp(dir=folder)) / "backup"
    CURRENT.run("plait", "backup", backup, "--server", broker.url)
    return "group_owner" in (backup / "manifest.json").read_text()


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


def test_services_keep_sharing_a_reserved_subscription_and_others_get_their_own(release, tmp_path):
    (tmp_path / "password").write_text(PASSWORD)
    with (
        three_nodes(release, tmp_path, admin_password_file=tmp_path / "password") as brokers,
        ExitStack() as stack,
    ):
        with connect(brokers[0]) as admin:
            admin.topic("orders").publish("first")
            for user in ("billing", "helper", "intern"):
                admin.create_user(user, PASSWORD)
                admin.grant(user, read="orders")
            for user in ("billing", "helper"):  # the upgrade step
                admin.grant(user, group="shared")

        with (
            connect(brokers[0], "billing") as client,
            client.topic("orders").subscribe("shared", from_="beginning") as reader,
        ):
            next(reader)
            reader.commit()

        def seek(user, subscription):
            with connect(brokers[0], user) as client:
                client.topic("orders").seek_subscription(subscription, "beginning")

        restart(brokers[0], CURRENT)
        billing = stack.enter_context(connect(brokers[0], "billing"))
        running = stack.enter_context(billing.topic("orders").subscribe("running", from_="beginning"))
        assert next(running).text == "first"
        running.commit()
        for user in ("billing", "helper"):
            seek(user, "shared")
        for broker in brokers[1:]:
            restart(broker, CURRENT)
        wait_until(lambda: has_group_owner(brokers[0], tmp_path), "the running consumer's claim")
        for user in ("billing", "helper"):
            seek(user, "shared")
        for subscription in ("shared", "running"):
            with pytest.raises(plait.PermissionDenied, match="group permission"):
                seek("intern", subscription)
