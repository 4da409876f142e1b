"""Runs `plait serve --testing` as a child process, and calls its controls."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from plait.child_process import kill_and_reap

POLL_S = 0.005
LOG_TAIL_BYTES = 4_000
LISTENERS = ("native", "http", "amqp", "kafka", "sqs", "redis", "rabbitmq_api")

_CHILD = """
import os, sys, threading, time
parent = int(sys.argv.pop(1))

def exit_with_parent():
    while os.getppid() == parent:
        time.sleep(0.2)
    os._exit(1)

# PR_SET_PDEATHSIG would end the broker with the thread that started it.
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

    def __init__(self, folder: Path, timeout_s: float, addresses: Mapping[str, str], *flags: str) -> None:
        """`addresses` are by listener. The others get free ports."""
        self.timeout_s = timeout_s
        self._folder = folder
        self._log = folder / "broker.log"
        self._flags = flags
        self._set_addresses(dict.fromkeys(LISTENERS, "127.0.0.1:0") | dict(addresses))

    def _set_addresses(self, addresses: dict[str, str]) -> None:
        self._addresses = addresses
        self.address = addresses["native"]
        self.http_address = addresses["http"]
        self.amqp_address = addresses["amqp"]
        self.kafka_address = addresses["kafka"]
        self.sqs_address = addresses["sqs"]
        self.redis_address = addresses["redis"]
        self.rabbitmq_api_address = addresses["rabbitmq_api"]

    def start(self) -> None:
        folder = self._folder
        folder.mkdir(exist_ok=True)
        (folder / "ready.json").unlink(missing_ok=True)
        flags = [f"--{name.replace('_', '-')}={address}" for name, address in self._addresses.items()]
        flags += ["--testing", f"--data={folder / 'data'}", f"--ready-file={folder / 'ready.json'}"]
        flags += ["--max-record-bytes=1MiB", *self._flags]  # AMQP would raise the default
        path = os.pathsep.join(filter(None, (str(Path(__file__).parents[2]), os.environ.get("PYTHONPATH"))))
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PLAIT_")}
        with self._log.open("ab") as output:
            self.process = subprocess.Popen(
                [sys.executable, "-c", _CHILD, str(os.getpid()), "serve", *flags],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env={**variables, "PYTHONPATH": path},
            )

    def wait_until_ready(self) -> None:
        ready = self._folder / "ready.json"
        if not wait_for(lambda: ready.exists() or not self.is_running, self.timeout_s) or not ready.exists():
            cause = f"within {self.timeout_s:g} s; raise --plait-start-timeout" if self.is_running else ""
            self.kill()
            cause = cause or f"(code {self.process.returncode})"
            raise RuntimeError(f"the broker for the tests did not start {cause}:\n{self._tail()}")
        bound = json.loads(ready.read_text())
        self._set_addresses(self._addresses | {name: bound[name] for name in LISTENERS})

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    def assert_runs(self) -> None:
        """Fail the test, showing the end of the broker's log, if the broker has exited."""
        if not self.is_running:
            pytest.fail(f"the broker ended with code {self.process.returncode}\n{self._tail()}")

    def kill(self) -> None:
        kill_and_reap(self.process)

    def call(self, method: str, *path: str, namespace: str = "", **body: object) -> Any:
        """Send a request to the HTTP API. Raises the PlaitError that it reports."""
        from http.client import HTTPConnection  # unlike urllib, it ignores proxy settings

        from plait.wire.errors import from_wire

        target = f"/api/v1/{'/'.join(quote(each, safe='') for each in path)}?namespace={namespace}"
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

    def _tail(self) -> str:
        return self._log.read_bytes()[-LOG_TAIL_BYTES:].decode(errors="replace")


def wait_for(condition: Callable[[], object], timeout_s: float) -> bool:
    deadline_s = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline_s:
            return False
        time.sleep(POLL_S)
    return True
