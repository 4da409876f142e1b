"""Once a deletion has returned on one node, no other node acknowledges an entry for the deleted stream."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from confluent_kafka.admin import AdminClient

from tests.integration.amqp.broker import wait_until
from tests.integration.redis.broker import running_cluster

pytestmark = pytest.mark.verify
PAUSE_S = 0.5
"""Shorter than the silence after which a node counts as down."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_cluster(tmp_path_factory.mktemp("deletion")) as running:
        yield running


@pytest.mark.parametrize("how", ["DEL", "FLUSHALL", "EXPIRE 0", "expiry", "native", "Kafka"])
def test_deletion_waits_for_a_node_that_is_behind(cluster, key, how):
    leader = cluster.catalogue_leader()
    admin = AdminClient({"bootstrap.servers": leader.bootstrap})
    behind = next(node for node in cluster.nodes if node is not leader)
    deleter, writer = leader.client(), behind.client()
    writer.xadd(key, {"data": "old"})
    with leader.native() as native, ThreadPoolExecutor(1) as pool:
        delete = {
            "DEL": lambda: deleter.delete(key),
            "FLUSHALL": deleter.flushall,
            "EXPIRE 0": lambda: deleter.expire(key, 0),
            "expiry": lambda: wait_until(lambda: not deleter.exists(key)),
            "native": lambda: native.delete(key),
            "Kafka": lambda: admin.delete_topics([key])[key].result(30),
        }[how]
        if how == "expiry":  # PEXPIREAT waits for every node, so it must end well before the pause
            deadline_s = time.time() + 3
            deleter.pexpireat(key, int(deadline_s * 1000))
            time.sleep(max(0, deadline_s - PAUSE_S / 2 - time.time()))
        behind.process.send_signal(signal.SIGSTOP)
        try:
            started = time.monotonic()
            deleted = pool.submit(delete)
            wait([deleted], PAUSE_S)
            assert time.monotonic() - started >= PAUSE_S, "the deletion returned before the paused node knew of it"
        finally:
            behind.process.send_signal(signal.SIGCONT)
        deleted.result(30)
    entry_id = writer.xadd(key, {"data": "new"})
    assert deleter.xrange(key) == [(entry_id, {b"data": b"new"})]
