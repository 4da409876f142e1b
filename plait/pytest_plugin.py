"""The pytest fixtures `plait_broker` and `plait_cluster`, and the marker `plait_faults`.

Each test session (or xdist worker) starts one broker on first use, and the broker exits with the session.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from plait.testing import PlaitBroker, PlaitCluster
from plait.testing.process import BrokerProcess
from plait.testing.report import describe

__all__ = ["BrokerProcess", "PlaitBroker", "PlaitCluster"]

MARKER = "plait_faults"
MARKED_FAULTS = {"duplicate": 1.0, "disconnect": 0.1}
"""The marker's default rates."""
DROPPING = ("disconnect", "lose_confirmation")
MARKED_DROPS_MAX = 20
"""Clients pause before they reconnect, so more would make a large test take minutes."""
CLIENT_VARIABLES = ("USER", "PASSWORD", "PASSWORD_FILE", "TLS_CA", "TLS_CLIENT_CERT", "TLS_CLIENT_KEY")
_STATUS = pytest.StashKey[tuple[BrokerProcess, str]]()
"""Where to ask for the state of a test's broker: a process and a namespace."""


def pytest_addoption(parser: pytest.Parser) -> None:
    group, timeout = parser.getgroup("plait"), "seconds to wait for a Plait broker to start"
    group.addoption("--plait-seed", type=int, metavar="N", help="seed of Plait's injected faults; default: random")
    group.addoption("--plait-start-timeout", type=float, metavar="S", help=timeout)
    parser.addini("plait_start_timeout", timeout, default="60")


def pytest_configure(config: pytest.Config) -> None:
    rates = ", ".join(f"{kind}={rate}" for kind, rate in MARKED_FAULTS.items())
    config.addinivalue_line("markers", f"{MARKER}({rates}, seed=None): inject faults into plait_broker")


@pytest.fixture(scope="session")
def plait_broker_process(pytestconfig: pytest.Config) -> Iterator[BrokerProcess]:
    """The session's broker process. Most tests should use `plait_broker` instead."""
    with _folder("plait_broker") as folder:
        broker = BrokerProcess(folder, _start_timeout_s(pytestconfig), {})
        broker.start()
        try:
            broker.wait_until_ready()
            yield broker
        finally:
            broker.kill()


@pytest.fixture
def plait_broker(plait_broker_process: BrokerProcess, request: pytest.FixtureRequest) -> Iterator[PlaitBroker]:
    """A running broker with an empty namespace for this test."""
    process, marker = plait_broker_process, request.node.get_closest_marker(MARKER)
    process.assert_runs()
    seeds = (
        request.config.getoption("plait_seed"),
        marker and marker.kwargs.get("seed"),
        int.from_bytes(os.urandom(3)),
    )
    gateways = process.amqp_address, process.kafka_address, process.sqs_address, process.redis_address
    seed = next(each for each in seeds if each is not None)
    broker = PlaitBroker(process.address, f"test-{os.urandom(6).hex()}", *gateways, process=process, seed=seed)
    request.node.stash[_STATUS] = process, broker.namespace
    with _variables(broker.address, broker.namespace):
        yield broker
    process.assert_runs()
    process.call("POST", "testing", "reset", namespaces=sorted(broker.used_namespaces))


@pytest.fixture
def plait_cluster(pytestconfig: pytest.Config) -> Iterator[PlaitCluster]:
    """A new cluster of three nodes, which this test may kill, restart and isolate."""
    with _folder("plait_cluster") as folder:
        cluster = PlaitCluster(folder, _start_timeout_s(pytestconfig))
        for node in cluster.nodes:
            node.process.start()
        try:
            for node in cluster.nodes:
                node.process.wait_until_ready()
            with _variables(cluster.address, ""):
                yield cluster
        finally:
            cluster.close()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Inject the marker's faults once the test's fixtures are set up."""
    if (marker := item.get_closest_marker(MARKER)) is not None:
        broker = getattr(item, "funcargs", {}).get("plait_broker")
        if broker is None:
            pytest.fail(f"the marker {MARKER} needs the fixture plait_broker", pytrace=False)
        rates: dict[Any, float] = {**MARKED_FAULTS, **marker.kwargs}
        for kind in sorted(rates.keys() - {"seed"}):
            broker.inject(kind, rate=rates[kind], times=MARKED_DROPS_MAX if kind in DROPPING else None)
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.when == "call" and _STATUS in item.stash:
        from plait.wire.errors import PlaitError

        process, namespace = item.stash[_STATUS]
        with suppress(OSError, PlaitError):  # the fixture reports a broker that has ended
            if report.failed:
                status = process.call("GET", "testing", "status", namespace=namespace)
                report.sections.append(("Plait broker", "\n".join(describe(status, namespace))))
            process.call("DELETE", "testing", "faults")  # before the test's fixtures are torn down
    return report


def _start_timeout_s(config: pytest.Config) -> float:
    return float(config.getoption("plait_start_timeout") or config.getini("plait_start_timeout"))


@contextmanager
def _folder(fixture: str) -> Iterator[Path]:
    from plait.config.platforms import unsupported_platform

    if problem := unsupported_platform():
        pytest.fail(f"the {fixture} fixture needs a local broker, but {problem}", pytrace=False)
    folder = Path(tempfile.mkdtemp(prefix="plait-tests-"))
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def _variables(address: str, namespace: str) -> Iterator[None]:
    """Point the code under test at the broker, and hide the developer's credentials for another one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PLAIT_SERVER", address)
        patch.setenv("PLAIT_NAMESPACE", namespace)
        for name in CLIENT_VARIABLES:
            patch.delenv(f"PLAIT_{name}", raising=False)
        yield
