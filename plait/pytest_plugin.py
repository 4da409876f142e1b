"""The `plait_broker` pytest fixture, available automatically when Plait is installed.

Each test session (or xdist worker) starts one broker on first use, and the broker exits with the session. Each
test gets its own namespace. Imports are lazy, so the plugin does not slow down projects that do not use it.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    import subprocess
    from pathlib import Path

    import plait
    import plait.blocking

READY_S = 20.0
"""Broker startup timeout, allowing for a busy machine."""
READY_POLL_S = 0.005
CLEAN_UP_S = 10.0
"""Socket timeout for deleting a test's topics and queues."""
LOG_TAIL_BYTES = 4_000

_CHILD = """
import ctypes, os, signal, sys, threading, time
parent = int(sys.argv.pop(1))

def exit_with_parent():
    while os.getppid() == parent:
        time.sleep(0.2)
    os._exit(1)

try:
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG
except (OSError, AttributeError):  # only Linux has prctl
    threading.Thread(target=exit_with_parent, daemon=True).start()
if os.getppid() != parent:
    sys.exit("the tests are over already")
from plait.cli.main import main
sys.exit(main())
"""


class BrokerProcess:
    """The broker subprocess shared by a test session."""

    def __init__(
        self,
        process: subprocess.Popen[bytes],
        address: str,
        log: Path,
        amqp: str = "",
        kafka: str = "",
        sqs: str = "",
        redis: str = "",
        rabbitmq_api: str = "",
    ) -> None:
        self.process = process
        self.address = address
        """The native protocol's address, as "host:port"."""
        self.amqp_address = amqp
        self.kafka_address = kafka
        self.sqs_address = sqs
        self.redis_address = redis
        self.rabbitmq_api_address = rabbitmq_api
        self._log = log

    def assert_runs(self) -> None:
        """Fail the test, showing the end of the broker's log, if the broker has exited."""
        if self.process.poll() is not None:
            pytest.fail(f"the broker ended with code {self.process.returncode}\n{_tail(self._log)}")


class PlaitBroker:
    """The value of the `plait_broker` fixture: a broker address and an empty namespace."""

    def __init__(
        self,
        address: str,
        namespace: str,
        amqp: str = "",
        kafka: str = "",
        sqs: str = "",
        redis: str = "",
        rabbitmq_api: str = "",
    ) -> None:
        self.address = address
        """The native protocol's address, as "host:port"."""
        self.namespace = namespace
        """This test's private namespace. Its topics and queues are deleted after the test."""
        self.amqp_url = f"amqp://guest:guest@{amqp}/{namespace}"
        """A URL for RabbitMQ clients, whose virtual host is the test's namespace."""
        self.rabbitmq_api_url = f"http://guest:guest@{rabbitmq_api}/api/"
        self._kafka_address = kafka
        self._sqs_address = sqs
        self._redis_address = redis
        self._used_default_namespace = self._used_redis = False

    @property
    def kafka_address(self) -> str:
        """The bootstrap address for Kafka clients. They use the default namespace, which is emptied afterwards."""
        self._used_default_namespace = True
        return self._kafka_address

    @property
    def sqs_url(self) -> str:
        """The endpoint for SQS and SNS clients. They use the default namespace, which is emptied afterwards."""
        self._used_default_namespace = True
        return f"http://{self._sqs_address}"

    @property
    def redis_url(self) -> str:
        """The URL for Redis clients. They use the default namespace, which is emptied afterwards."""
        self._used_default_namespace = self._used_redis = True
        return f"redis://{self._redis_address}"

    def connect(self, **options: Any) -> plait.connect:
        """Connect to the test's namespace, for use with `async with`. Takes the options of `plait.connect`."""
        import plait

        return plait.connect(self.address, namespace=self.namespace, **options)

    def connect_blocking(self, **options: Any) -> plait.blocking.connect:
        """Connect a blocking client to the test's namespace. Takes the options of `plait.connect`."""
        import plait.blocking

        return plait.blocking.connect(self.address, namespace=self.namespace, **options)


@pytest.fixture(scope="session")
def plait_broker_process() -> Iterator[BrokerProcess]:
    """The session's broker process. Most tests should use `plait_broker` instead."""
    import shutil
    import tempfile
    from pathlib import Path

    from plait.config.platforms import unsupported_platform

    if problem := unsupported_platform():
        pytest.fail(f"the plait_broker fixture needs a local broker, but {problem}", pytrace=False)
    folder = Path(tempfile.mkdtemp(prefix="plait-tests-"))
    broker = _start(folder)
    try:
        yield broker
    finally:
        broker.process.kill()
        broker.process.wait()
        shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture
def plait_broker(plait_broker_process: BrokerProcess) -> Iterator[PlaitBroker]:
    """A running broker with an empty namespace for this test."""
    plait_broker_process.assert_runs()
    namespace = f"test-{os.urandom(6).hex()}"
    process = plait_broker_process
    gateways = process.amqp_address, process.kafka_address, process.sqs_address, process.redis_address
    yield (broker := PlaitBroker(plait_broker_process.address, namespace, *gateways, process.rabbitmq_api_address))
    plait_broker_process.assert_runs()
    _clean_up(plait_broker_process.address, namespace)
    if broker._used_redis:
        _flush_redis(process.redis_address)
    if broker._used_default_namespace:
        _clean_up(plait_broker_process.address, "")


def _start(folder: Path) -> BrokerProcess:
    import json
    import subprocess
    import time

    import plait

    ready, log = folder / "ready.json", folder / "broker.log"
    home = os.path.dirname(os.path.dirname(os.path.abspath(plait.__file__)))
    path = os.pathsep.join(part for part in (home, os.environ.get("PYTHONPATH", "")) if part)
    options = ["--native", "127.0.0.1:0", "--data", str(folder / "data"), "--ready-file", str(ready)]
    options += ["--amqp", "127.0.0.1:0", "--max-record-bytes", "1MiB"]  # AMQP would raise the default
    options += ["--kafka", "127.0.0.1:0", "--sqs", "127.0.0.1:0", "--redis", "127.0.0.1:0"]
    options += ["--rabbitmq-api", "127.0.0.1:0"]
    with log.open("wb") as output:
        process = subprocess.Popen(
            [sys.executable, "-c", _CHILD, str(os.getpid()), "serve", *options],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env={**_environment(), "PYTHONPATH": path},
        )
    deadline_s = time.monotonic() + READY_S
    while not ready.exists():
        if process.poll() is not None or time.monotonic() > deadline_s:
            process.kill()
            code = process.wait()
            raise RuntimeError(f"the broker for the tests did not start (code {code}):\n{_tail(log)}")
        time.sleep(READY_POLL_S)
    addresses = json.loads(ready.read_text())
    gateways = (addresses[name] for name in ("amqp", "kafka", "sqs", "redis", "rabbitmq_api"))
    return BrokerProcess(process, addresses["native"], log, *gateways)


def _environment() -> dict[str, str]:
    """Return the environment without the developer's PLAIT_* settings."""
    return {name: value for name, value in os.environ.items() if not name.startswith("PLAIT_")}


def _tail(log: Path) -> str:
    return log.read_bytes()[-LOG_TAIL_BYTES:].decode(errors="replace")


def _flush_redis(address: str) -> None:
    """Delete all Redis keys. Strings are not topics, so the native protocol cannot delete them."""
    import socket

    from plait.client.network.address import parse_addresses

    [target] = parse_addresses(address)
    with socket.create_connection(target, CLEAN_UP_S) as connection, connection.makefile("rb") as replies:
        connection.sendall(b"FLUSHALL\r\n")
        if (reply := replies.readline()) != b"+OK\r\n":
            raise RuntimeError(f"the broker at {address} answered FLUSHALL with {reply!r} during cleanup")


def _clean_up(address: str, namespace: str) -> None:
    """Delete the namespace and its contents over a plain socket, which avoids starting an event loop.

    NotFound is ignored, because queues of closed connections may be auto-deleted concurrently.
    """
    import socket

    from plait.client.network.address import parse_addresses
    from plait.client.network.protocol import ConnectionCore, ConnectionEnded, ResponseReceived
    from plait.wire.errors import InUse, NotFound, PlaitError
    from plait.wire.native.requests.core import Delete, ListNames
    from plait.wire.native.requests.exchanges import DeleteExchange, ListExchanges
    from plait.wire.native.requests.permissions import DeleteNamespace
    from plait.wire.native.responses import Listed, Ok, read_result

    core: ConnectionCore[str] = ConnectionCore("pytest", namespace)
    [target] = parse_addresses(address)

    def round_trip(connection: socket.socket) -> list[Ok]:
        """Send the queued requests and wait for all responses."""
        responses: list[Ok] = []
        connection.sendall(core.outgoing() or b"")
        while core.pending or core.welcome is None:
            data = connection.recv(1 << 16)
            if not data:
                raise ConnectionError(f"the broker at {address} closed the connection during cleanup")
            for event in core.feed(data):
                if isinstance(event, ConnectionEnded):
                    raise event.error
                result = event.result if isinstance(event, ResponseReceived) else None
                if isinstance(result, PlaitError) and not isinstance(result, NotFound):
                    raise result
                if isinstance(result, Ok):
                    responses.append(result)
        return responses

    with socket.create_connection(target, CLEAN_UP_S) as connection:
        round_trip(connection)
        core.request(ListNames(0, ""), "list")
        [listed] = round_trip(connection)
        for item in read_result(Listed, listed).items:
            core.request(Delete(0, item["name"]), "delete")
        if core.pending:
            round_trip(connection)
        if namespace:  # the default one cannot be deleted
            core.request(DeleteNamespace(0, namespace), "delete")
            with suppress(InUse):  # a client of the test is still running
                round_trip(connection)
        else:  # SNS topics are exchanges
            core.request(ListExchanges(0), "list")
            [listed] = round_trip(connection)
            for item in read_result(Listed, listed).items:
                if item["name"] and not item["name"].startswith("amq."):  # which are built in
                    core.request(DeleteExchange(0, item["name"], False), "delete")
            round_trip(connection)
