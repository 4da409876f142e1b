"""Runs `plait serve --testing` as a child process, and calls its controls."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from plait import broker_process
from plait.common.ports import reserved_port
from plait.config.data_directory import TESTING_LOGS_VARIABLE

POLL_S = 0.005
LISTENERS = ("native", "http", "amqp", "kafka", "sqs", "redis", "rabbitmq_api")

_CHILD = """
import os, sys, threading, time
parent = int(sys.argv.pop(1))

def exit_with_parent():
    while os.getppid() == parent:
        time.sleep(0.2)
    os._exit(1)

# This polls, because PR_SET_PDEATHSIG would end the broker with the thread that started it.
threading.Thread(target=exit_with_parent, daemon=True).start()
from plait.cli.main import main
sys.exit(main())
"""


class BrokerProcess:
    """A broker that exits with pytest. Call `start`, then `wait_until_ready`."""

    process: subprocess.Popen[bytes]
    address: str
    """The native protocol's address, as "host:port"."""
    amqp_address: str
    kafka_address: str
    sqs_address: str
    redis_address: str

    def __init__(
        self,
        folder: Path,
        timeout_s: float,
        *flags: str,
        process_group: int | None = None,
        shared: Path | None = None,
    ) -> None:
        """Its listeners get free ports, which a restart keeps. All nodes of a cluster use one `shared` folder."""
        self._process_group = process_group
        self._names_file = (shared or folder / "data") / "testing-names"
        self.timeout_s = timeout_s
        # With gateways such as AMQP on, the default record limit would be higher than a plain broker's 1 MiB.
        flags = ("--testing", "--max-record-bytes=1MiB", *flags)
        program = (sys.executable, "-c", _CHILD, str(os.getpid()))
        variables = {TESTING_LOGS_VARIABLE: str(shared or "")}
        self._broker = broker_process.BrokerProcess(folder, flags, variables, program=program)
        addresses = {name: f"127.0.0.1:{reserved_port(self)}" for name in LISTENERS}
        self._addresses = addresses
        self.address = addresses["native"]
        self.http_address = addresses["http"]
        self.amqp_address = addresses["amqp"]
        self.kafka_address = addresses["kafka"]
        self.sqs_address = addresses["sqs"]
        self.redis_address = addresses["redis"]
        self.rabbitmq_api_address = addresses["rabbitmq_api"]

    def start(self) -> None:
        flags = (f"--{name.replace('_', '-')}={at}" for name, at in self._addresses.items())
        self._broker.launch(*flags, process_group=self._process_group)
        self.process = self._broker.process

    def wait_until_ready(self) -> None:
        self._broker.wait_ready(self.timeout_s, "; raise --plait-start-timeout")

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    @property
    def is_paused(self) -> bool:
        """Whether SIGSTOP has stopped the broker. False on macOS before Python 3.13, which lacks `waitid`."""
        with suppress(AttributeError, ChildProcessError):
            return os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT) is not None
        return False

    @property
    def is_serving(self) -> bool:
        return self.is_running and not self.is_paused and self._broker.ready_file.exists()

    def has_had(self, key: str) -> bool:
        """Return whether a queue or topic named `key` has existed since the test broker was last reset.

        `key` includes any namespace prefix. The broker writes such names to a file as JSON strings, so this works
        while it is down.
        """
        return json.dumps(key, ensure_ascii=False).encode() in self._names_file.read_bytes()

    def assert_runs(self) -> None:
        """Fail the test, showing the end of the broker's log, if the broker has exited."""
        if not self.is_running:
            pytest.fail(f"the broker ended with code {self.process.returncode}\n{self._broker.log_tail()}")

    def kill(self) -> None:
        self._broker.kill()

    def call(self, method: str, *path: str, namespace: str = "", **body: object) -> Any:
        """Send a request to the HTTP API. Raises the PlaitError that it reports."""
        from http.client import HTTPConnection  # unlike urllib, it ignores proxy settings

        from plait.wire.errors import from_wire

        target = f"/api/v1/{'/'.join(quote(segment, safe='') for segment in path)}?namespace={namespace}"
        connection = HTTPConnection(self.http_address)
        try:
            data = json.dumps(body) if method == "POST" else None
            connection.request(method, target, data, {"Content-Type": "application/json"})
            response = connection.getresponse()
            result = json.load(response)
        finally:
            connection.close()
        if response.status != 200:
            raise from_wire(result.get("code", ""), result["error"], {})
        return result


def wait_for(condition: Callable[[], object], timeout_s: float) -> bool:
    deadline_s = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline_s:
            return False
        time.sleep(POLL_S)
    return True
