"""A broker process that serves AMQP."""

from __future__ import annotations

import os
import subprocess
import time
import warnings
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import pika

import plait.blocking
from plait.broker_process import BrokerProcess

ROOT = Path(__file__).resolve().parents[3]
WAIT_S = 30.0


def wait_until(condition, timeout_s=None):
    """Poll until `condition` returns a true value, and return that value."""
    deadline_s = time.monotonic() + (timeout_s or WAIT_S)
    while not (result := condition()):
        assert time.monotonic() < deadline_s, "the condition never became true"
        time.sleep(0.01)
    return result


@dataclass(frozen=True)
class AmqpBroker:
    process: subprocess.Popen
    ready: dict
    log: Path
    virtual_host: str = "/"

    @property
    def address(self):
        host, port = self.ready["amqp"].rsplit(":", 1)
        return host, int(port)

    @property
    def url(self):
        return f"amqp://guest:guest@{self.ready['amqp']}/{self.virtual_host.replace('/', '%2F')}"

    def in_new_host(self):
        return replace(self, virtual_host=f"test-{os.urandom(6).hex()}")

    def connect(self, **options):
        """Open a pika connection. Takes the options of `pika.ConnectionParameters`."""
        options.setdefault("virtual_host", self.virtual_host)
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # most programs use this class
            return pika.BlockingConnection(pika.ConnectionParameters(*self.address, **options))

    def native(self, **options):
        """Connect the blocking SDK to the same namespace."""
        return plait.blocking.connect(self.ready["native"], namespace=self.virtual_host.strip("/"), **options)


@contextmanager
def running_broker(folder, *flags):
    broker = BrokerProcess(folder, ["--amqp", "127.0.0.1:0", *flags])
    try:
        broker.launch()
        broker.wait_ready(WAIT_S)
        yield AmqpBroker(broker.process, broker.ready, broker.log)
    finally:
        broker.kill()
    broker.check_log()
