"""Broker processes that serve Kafka."""

from __future__ import annotations

from contextlib import contextmanager

import plait.blocking
from plait.broker_process import BrokerFailed, BrokerProcess
from tests.integration.amqp.broker import wait_until
from tests.integration.clusters import free_port
from tests.integration.kafka.raw import RawClient


class KafkaBroker(BrokerProcess):
    """One node, which keeps its Kafka address and its data when it restarts."""

    def __init__(self, folder, *flags, env=None):
        folder.mkdir(exist_ok=True)
        self.bootstrap = f"127.0.0.1:{free_port()}"
        super().__init__(folder, ["--native", "127.0.0.1:0", "--kafka", self.bootstrap, *flags], env)

    def wait_ready(self, timeout_s=120):  # some tests leave a long log
        return super().wait_ready(timeout_s)

    def native(self, **options):
        """Connect the blocking SDK."""
        return plait.blocking.connect(self.ready["native"], **options)

    def raw(self):
        return RawClient(self.bootstrap)


class KafkaCluster:
    def __init__(self, nodes):
        self.nodes = nodes
        self.bootstrap = ",".join(node.bootstrap for node in nodes)

    def node(self, node_id):
        return next(node for node in self.nodes if node.node_id == node_id)

    def native(self, **options):
        return next(node for node in self.nodes if node.is_running).native(**options)

    def catalogue_leader(self):
        with self.native() as client:
            return self.node(wait_until(lambda: client.cluster_status()["catalogue_leader"]))

    def leader(self, topic, partition=0):
        """Return the node that leads a partition."""
        with self.native() as client:
            return self.node(
                wait_until(lambda: client.describe(topic).details["partitions_detail"][partition]["leader"])
            )


@contextmanager
def running(*nodes):
    for node in nodes:
        node.launch()
    try:
        for node in nodes:
            node.wait_ready()
        yield
    except BrokerFailed as failure:  # a node may only have waited for the one that failed
        for node in nodes:
            failure.add_note(f"{node.folder.name}, with exit code {node.process.poll()}:\n{node.log_tail()}")
        raise
    finally:
        for node in nodes:
            node.kill()
    for node in nodes:
        node.check_log()


@contextmanager
def running_broker(folder, *flags, env=None):
    with running(node := KafkaBroker(folder, *flags, env=env)):
        yield node


@contextmanager
def running_cluster(folder, *flags):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [
        KafkaBroker(folder / str(number), "--peer", peer, "--initial", ",".join(peers), *flags)
        for number, peer in enumerate(peers, start=1)
    ]
    with running(*nodes):
        yield KafkaCluster(nodes)
