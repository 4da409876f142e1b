"""The pytest fixtures `plait_broker`, `plait_worker` and `plait_cluster`, and the marker `plait_faults`.

Each test session (or xdist worker) starts one broker on first use, and the broker exits with the session.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from plait.testing import PlaitBroker, PlaitCluster
from plait.testing.controls import Controls, misnamed_faults, report_lines
from plait.testing.process import BrokerProcess

if TYPE_CHECKING:
    from plait.worker.app import Worker

__all__ = ["BrokerProcess", "PlaitBroker", "PlaitCluster"]

MARKER = "plait_faults"
MARKED_FAULTS = {"duplicate": 1.0, "disconnect": 0.1}
"""The marker's default rates."""
DROPPING = ("disconnect", "lose_confirmation")
"""The faults that drop a connection."""
MARKED_DROPS_MAX = 20
"""The most connections that each of the marker's faults drops.

Clients pause before they reconnect, so more would make a large test take minutes.
"""
CLIENT_VARIABLES = (
    "USER",
    "PASSWORD",
    "PASSWORD_FILE",
    "TOKEN",
    "TOKEN_FILE",
    "TLS_CA",
    "TLS_CLIENT_CERT",
    "TLS_CLIENT_KEY",
)
_CONTROLS = pytest.StashKey[list[Controls]]()
"""The stash key for the list of what a test uses: its `PlaitBroker`, its `PlaitCluster` or both."""


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("plait")
    timeout = "seconds to wait for a Plait broker to start"
    group.addoption("--plait-seed", type=int, metavar="N", help="seed of Plait's injected faults; default: random")
    group.addoption("--plait-start-timeout", type=float, metavar="S", help=timeout)
    parser.addini("plait_start_timeout", timeout, default="60")


def pytest_configure(config: pytest.Config) -> None:
    rates = ", ".join(f"{kind}={rate}" for kind, rate in MARKED_FAULTS.items())
    config.addinivalue_line(
        "markers", f"{MARKER}({rates}, seed=None): inject faults into plait_broker or plait_cluster"
    )


@pytest.fixture(scope="session")
def plait_broker_process(pytestconfig: pytest.Config) -> Iterator[BrokerProcess]:
    """The session's broker process. Most tests should use `plait_broker` instead."""
    with _janitor("plait_broker") as (folder, group):
        broker = BrokerProcess(folder, _start_timeout_s(pytestconfig), process_group=group)
        try:
            broker.start()
            broker.wait_until_ready()
            yield broker
        finally:
            broker.kill()


@pytest.fixture
def plait_broker(plait_broker_process: BrokerProcess, request: pytest.FixtureRequest) -> Iterator[PlaitBroker]:
    """A running broker with an empty namespace for this test."""
    process = plait_broker_process
    seed = _seed(request)
    process.assert_runs()
    gateways = process.amqp_address, process.kafka_address, process.sqs_address, process.redis_address
    broker = PlaitBroker(process.address, f"test-{os.urandom(6).hex()}", *gateways, process=process, seed=seed)
    request.node.stash.setdefault(_CONTROLS, []).append(broker)
    with _variables(broker.address, broker.namespace):
        yield broker
    # Skip the cleanup after Ctrl-C, which may have interrupted a restart and left the broker down.
    if request.session.exitstatus != pytest.ExitCode.INTERRUPTED:
        process.assert_runs()
        process.call("POST", "testing", "reset", namespaces=sorted(broker.used_namespaces))


@pytest.fixture
def plait_worker(plait_broker: PlaitBroker) -> Iterator[Callable[[Worker], None]]:
    """A function that runs a `plait.Worker` on `plait_broker`, in this process, until the test ends."""
    from plait.testing.worker import WorkerThread

    with ExitStack() as workers:

        def start(app: Worker) -> None:
            worker = WorkerThread(app, plait_broker.address, plait_broker.namespace)
            workers.callback(worker.stop)
            worker.start()

        yield start


@pytest.fixture
def plait_cluster(request: pytest.FixtureRequest) -> Iterator[PlaitCluster]:
    """A new cluster of three nodes, which this test may kill, restart and isolate."""
    with _janitor("plait_cluster") as (folder, group):
        cluster = PlaitCluster(folder, _start_timeout_s(request.config), _seed(request), group)
        try:
            cluster.restart()  # here, the first start of its nodes
            request.node.stash.setdefault(_CONTROLS, []).append(cluster)
            with _variables(cluster.address, namespace=""):
                yield cluster
        finally:
            cluster.close()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Inject the marker's faults once the test's fixtures are set up.

    Afterwards, fail the test if it injected a fault for a queue or topic that never existed.
    """
    __tracebackhide__ = True
    all_controls = item.stash.setdefault(_CONTROLS, [])
    marker = item.get_closest_marker(MARKER)
    if marker is not None:
        if not all_controls:
            pytest.fail(f"the marker {MARKER} needs the fixture plait_broker or plait_cluster", pytrace=False)
        rates: dict[Any, float] = {**MARKED_FAULTS, **marker.kwargs}
        for kind in sorted(rates.keys() - {"seed"}):
            for controls in all_controls:
                controls.inject(kind, rate=rates[kind], times=MARKED_DROPS_MAX if kind in DROPPING else None)
    try:
        yield
    except KeyboardInterrupt:  # skips `pytest_runtest_makereport`, which normally clears the faults
        _clear_faults(all_controls)
        raise
    errors = []
    for controls in all_controls:
        errors += misnamed_faults(controls)
    if errors:
        pytest.fail("\n".join(errors), pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.when == "call":
        all_controls = item.stash.get(_CONTROLS, [])
        if report.failed:
            for controls in all_controls:
                with _unless_down():
                    report.sections.append(("Plait broker", "\n".join(report_lines(controls))))
        _clear_faults(all_controls)
    elif report.when == "teardown":
        item.stash.get(_CONTROLS, []).clear()  # a plugin may run the test again
    return report


def _clear_faults(all_controls: list[Controls]) -> None:
    """Keep the faults out of the teardown of the test's fixtures."""
    for controls in all_controls:
        with _unless_down():
            controls.clear_faults()


def _unless_down() -> suppress:
    """Ignore the errors of a broker that cannot answer.

    The fixture itself reports a broker that has exited, and a test may leave its cluster without a majority.
    """
    from plait.wire.errors import PlaitError

    return suppress(OSError, PlaitError, RuntimeError)


def _seed(request: pytest.FixtureRequest) -> int:
    marker = request.node.get_closest_marker(MARKER)
    seed: int | None = request.config.getoption("plait_seed")
    if seed is None and marker is not None:
        seed = marker.kwargs.get("seed")
    return int.from_bytes(os.urandom(3)) if seed is None else seed


def _start_timeout_s(config: pytest.Config) -> float:
    return float(config.getoption("plait_start_timeout") or config.getini("plait_start_timeout"))


@contextmanager
def _janitor(fixture: str) -> Iterator[tuple[Path, int]]:
    """Yield a folder and a process group for brokers. A helper process removes both, even if pytest is killed.

    Signals to pytest's own group, such as Ctrl-C, do not reach the brokers.
    """
    from plait.common.platforms import unsupported_platform
    from plait.testing import janitor

    if problem := unsupported_platform():
        pytest.fail(f"the {fixture} fixture needs a local broker, but {problem}", pytrace=False)
    parent = tempfile.gettempdir()
    pipe = subprocess.PIPE
    command = [sys.executable, "-IS", janitor.__file__, str(os.getpid()), parent]
    process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, process_group=0)
    try:
        assert process.stdout is not None, "the process was opened with pipes"
        # The helper prints the group's id and the folder's name, or nothing if it fails.
        if output_fields := process.stdout.readline().split():
            group_id = int(output_fields[0])
            folder = Path(parent, output_fields[1])
            yield folder, group_id
    finally:
        _, errors = process.communicate("done")  # tells the helper to clean up, and waits for it
    if not output_fields:  # nothing was yielded; the helper's error output is available only now
        pytest.fail(f"the {fixture} fixture could not create a directory in {parent}:\n{errors}", pytrace=False)


@contextmanager
def _variables(address: str, namespace: str) -> Iterator[None]:
    """Point the code under test at the broker, and hide the developer's credentials for another one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PLAIT_SERVER", address)
        patch.setenv("PLAIT_NAMESPACE", namespace)
        for name in CLIENT_VARIABLES:
            patch.delenv(f"PLAIT_{name}", raising=False)
        yield
