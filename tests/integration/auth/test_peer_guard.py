"""A broker that requires logins admits only nodes that know its secret."""

import shutil
import stat
from contextlib import contextmanager

import pytest

import plait
from plait.broker_process import BrokerFailed, BrokerProcess
from tests.integration.amqp.broker import wait_until
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.clusters import free_port


def new_node(folder, *flags):
    peer = f"127.0.0.1:{free_port()}"
    node = BrokerProcess(folder, ["--peer", peer, "--http", "off", *flags])
    node.peer = peer
    node.secret_file = folder / "data" / "cluster-secret"
    return node


def hosts(node, **login):
    with plait.blocking.connect(node.address, **login) as client:
        return len(client.cluster_status()["nodes"])


@contextmanager
def launched(node):
    node.launch()
    try:
        yield
    finally:
        node.kill()


def assert_refuses_strangers(folder, node):
    guess = "--cluster-secret", "a guessed cluster secret", "--previous-cluster-secret-file", "none"
    with pytest.raises(BrokerFailed, match="you showed none"):
        new_node(folder / "stranger", "--join", node.peer).start()
    with pytest.raises(BrokerFailed, match="your cluster secret differs"):
        new_node(folder / "guesser", "--join", node.peer, *guess).start()


@pytest.mark.verify
def test_a_single_node_admits_only_a_node_with_the_secret_that_it_has_made(tmp_path):
    with new_node(tmp_path / "first", *password_flags(tmp_path)) as first:
        assert_refuses_strangers(tmp_path, first)
        assert hosts(first, **ADMIN) == 1
        assert stat.S_IMODE(first.secret_file.stat().st_mode) == 0o600
        with new_node(
            tmp_path / "second", "--join", first.peer, "--cluster-secret-file", first.secret_file
        ) as second:
            first.stop()
            first.start()
            assert hosts(second, **ADMIN) == 2
    assert first.secret_file.read_text().strip() not in first.log.read_text()


@pytest.mark.verify
@pytest.mark.parametrize("shards", ["1", pytest.param("2", marks=pytest.mark.verify)])
def test_logins_that_are_only_in_the_catalogue_guard_the_port_too(tmp_path, shards):
    node = new_node(tmp_path / "node", "--shards", shards)
    with launched(node):
        node.wait_ready()
        assert not node.secret_file.exists()
        node.stop()
        node.launch(*password_flags(tmp_path))
        node.wait_ready()
        node.stop()
        node.secret_file.unlink()
        node.start()
        assert_refuses_strangers(tmp_path, node)
        assert node.secret_file.exists()
        with plait.blocking.connect(node.address, **ADMIN) as client:
            assert client.queue("jobs", partitions=2).publish("job").offset == 0


@pytest.mark.verify
def test_nodes_without_logins_need_no_secret_and_cannot_turn_logins_on(tmp_path):
    first = new_node(tmp_path / "first")
    second = new_node(tmp_path / "second", "--join", first.peer)
    with launched(second), first:  # the second node retries while the first one starts
        second.wait_ready()
        assert hosts(first) == 2
        wait_until(
            lambda: any(second.peer.encode() in file.read_bytes() for file in tmp_path.glob("first/data/node.*"))
        )
        for node in (first, second):
            node.stop()
            node.launch(*password_flags(tmp_path), "--insecure")
            with pytest.raises(BrokerFailed, match="its nodes need a cluster secret"):
                node.wait_ready()
            node.start()


def test_the_public_secret_of_docker_compose_does_not_count(tmp_path):
    flags = "--cluster-secret", "only for trying things out", *password_flags(tmp_path)
    with pytest.raises(BrokerFailed, match="public default"):
        new_node(tmp_path, *flags).start()


@pytest.mark.verify
def test_a_directory_that_has_lost_its_logins_does_not_start_without_them(tmp_path):
    with new_node(tmp_path / "old", *password_flags(tmp_path)) as old:
        pass
    recovered = new_node(tmp_path / "recovered")
    recovered.secret_file.parent.mkdir(parents=True)
    shutil.copy(old.secret_file.with_name("logins-required"), recovered.secret_file.parent)
    with pytest.raises(BrokerFailed, match="required logins, but its cluster has no record"):
        recovered.start()
    recovered.flags += password_flags(tmp_path)
    with recovered:
        assert hosts(recovered, **ADMIN) == 1
