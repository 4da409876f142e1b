"""Broker processes that serve Kafka."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import contextmanager

import plait.blocking
from plait.child_process import kill_and_reap
from tests.integration.amqp.broker import ROOT, wait_until
from tests.integration.clusters import free_port
from tests.integration.kafka.raw import RawClient


class KafkaBroker:
    """One node, which keeps its Kafka address and its data when it restarts."""

    def __init__(self, folder, *flags, env=None):
        folder.mkdir(exist_ok=True)
        self.bootstrap = f"127.0.0.1:{free_port()}"
        self.log = folder / "broker.log"
        self._ready_file = folder / "ready.json"
        self._flags = [
            "--native",
            "127.0.0.1:0",
            "--kafka",
            self.bootstrap,
            "--data",
            str(folder / "data"),
            *flags,
        ]
        self._env = {**os.environ, "PYTHONPATH": str(ROOT), **(env or {})}

    def spawn(self):
        self._ready_file.unlink(missing_ok=True)
        command = [sys.executable, "-m", "plait", "serve", "--ready-file", str(self._ready_file), *self._flags]
        with self.log.open("ab") as output:
            self.process = subprocess.Popen(command, stderr=output, env=self._env)

    def wait_ready(self):
        wait_until(lambda: self._ready_file.exists() or not self.alive, 120)  # some tests leave a long log
        assert self.alive, self.log.read_text()
        self.ready = json.loads(self._ready_file.read_text())
        self.node_id = self.ready["node_id"]

    def start(self):
        self.spawn()
        self.wait_ready()

    def kill(self):
        kill_and_reap(self.process)

    @property
    def alive(self):
        return self.process.poll() is None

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
        return next(node for node in self.nodes if node.alive).native(**options)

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
        node.spawn()
    try:
        for node in nodes:
            node.wait_ready()
        yield
    finally:
        for node in nodes:
            node.kill()
    for node in nodes:
        assert "Traceback" not in node.log.read_text(), node.log.read_text()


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
