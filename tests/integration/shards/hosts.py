"""A `plait serve --shards N` process on free ports."""

from __future__ import annotations

import json
import os
import time

import plait.blocking
from plait.broker_process import BrokerProcess
from tests.chaos.boxes import children, is_running
from tests.integration.brokers import page
from tests.integration.clusters import WAIT_S, free_port

PROTOCOLS = ("amqp", "kafka", "sqs", "redis")


def until(condition, timeout_s=WAIT_S):
    deadline_s = time.monotonic() + timeout_s
    while not (found := condition()):
        assert time.monotonic() < deadline_s, "timed out"
        time.sleep(0.02)
    return found


class Host:
    def __init__(self, folder, *flags):
        folder.mkdir(exist_ok=True)
        self._broker = BrokerProcess(
            folder, ["--log-format=json", "--shard-port-offset=0", "--storage-wal-file-bytes=1MiB"]
        )
        self.data, self._ready = folder / "data", self._broker.ready_file
        self.native, self.peer, self.http = (f"127.0.0.1:{free_port()}" for _ in range(3))
        self.flags = list(flags)
        self.process = None

    def launch(self, shards, *flags):
        addresses = ["--native", self.native, "--peer", self.peer, "--http", self.http]
        self._broker.launch(*addresses, "--shards", str(shards), *self.flags, *flags, start_new_session=True)
        self.process = self._broker.process

    def start(self, shards, *flags):
        self.launch(shards, *flags)
        return self.wait_ready()

    def wait_ready(self):
        self._broker.wait_ready()
        return self

    def refuses(self, shards, *flags):
        """Return the exit code of a start that fails."""
        self.launch(shards, *flags)
        return self.process.wait(WAIT_S)

    def stop(self):
        self._broker.stop()
        assert not self._ready.exists()

    def kill(self):
        if self.process is not None and self.process.poll() is None:
            shards = children(self.process.pid)
            self._broker.kill()
            until(lambda: not any(map(is_running, shards)))
        self._broker.check_log()

    def signal_shard(self, number, signal_number):
        os.kill(pid := self.pids[number], signal_number)
        return pid

    @property
    def ready(self):
        return json.loads(self._ready.read_text())

    @property
    def pids(self):
        return [each["pid"] for each in self.ready["shards"]]

    @property
    def log(self):
        return self._broker.log.read_text()

    def events(self, name):
        lines = [json.loads(line) for line in self.log.splitlines() if line.startswith("{")]
        return [line for line in lines if line["event"] == name]

    def page(self, path):
        return page(f"http://{self.http}{path}")

    def connect(self):
        return plait.blocking.connect(self.native)

    def status(self):
        with self.connect() as client:
            return client.cluster_status()

    def leaders(self, name):
        with self.connect() as client:
            return [each.get("leader") for each in client.describe(name).details["partitions_detail"]]

    def fill(self, name, count, partitions=4):
        values = [b"%s-%d" % (name.encode(), number) for number in range(count)]
        with self.connect() as client:
            topic = client.topic(name, partitions=partitions)
            for number, value in enumerate(values):
                topic.publish(value, partition=number % partitions)
        return sorted(values)

    def read(self, name):
        with self.connect() as client:
            return sorted(message.value for message in client.topic(name, create=False).read(to_end=True))
