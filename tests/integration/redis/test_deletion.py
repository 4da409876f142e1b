"""Once a deletion has returned on one node, no other node acknowledges an entry for the deleted stream."""

import pytest
from confluent_kafka.admin import AdminClient

from tests.integration.amqp.broker import wait_until
from tests.integration.redis.broker import running_cluster

pytestmark = pytest.mark.verify


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with running_cluster(tmp_path_factory.mktemp("deletion")) as cluster:
        yield cluster.nodes


@pytest.mark.parametrize("how", ["DEL", "FLUSHALL", "EXPIRE 0", "expiry", "SET", "native", "Kafka"])
def test_entry_added_through_another_node_after_a_deletion_is_kept(nodes, key, how):
    clients = [node.client() for node in nodes]
    for number in range(12):
        at = number % 3
        deleter, writer = clients[at], clients[(at + 1 + number % 2) % 3]
        writer.xadd(key, {"data": "old"})
        if how == "DEL":
            assert deleter.delete(key) == 1
        elif how == "FLUSHALL":
            deleter.flushall()
        elif how == "EXPIRE 0":
            assert deleter.expire(key, 0)
        elif how == "expiry":
            assert deleter.pexpire(key, 1)
            wait_until(lambda: not deleter.exists(key))  # noqa: B023
        elif how == "SET":
            assert deleter.set(key, "string")
            assert deleter.delete(key) == 1
        elif how == "native":
            with nodes[at].native() as native:
                native.delete(key)
        else:
            admin = AdminClient({"bootstrap.servers": nodes[at].bootstrap})
            admin.delete_topics([key])[key].result(30)
        entry_id = writer.xadd(key, {"data": "new"})
        assert deleter.xrange(key) == [(entry_id, {b"data": b"new"})]
