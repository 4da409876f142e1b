"""Runs the first `console` block of each reference page, and checks that no page lacks a tested example.

A block runs against an empty broker that all pages share, unless `SETUPS` prepares what its page assumes.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

import plait.blocking
from plait.broker_process import BrokerProcess
from tests.integration import other_systems
from tests.integration.cli.command_line import ROOT, CommandLine
from tests.integration.clusters import free_port
from tests.integration.kafka.broker import running
from tests.integration.packaging.terminal import SESSION, ShownOutput, Terminal
from tests.integration.packaging.test_docs_examples import BLOCK as PYTHON_BLOCK

pytestmark = pytest.mark.slow

PAGES = {path.stem: path.read_text(encoding="utf-8") for path in sorted((ROOT / "docs/reference").glob("*.md"))}
WITHOUT_FEATURE = {
    "benchmark-method",
    "benchmarks",
    "benchmarks-cloud",
    "benchmarks-jobs",
    "benchmarks-scale",
    "known-issues",
}
TESTED_ELSEWHERE = {"cli": "tests/integration/cli/test_cli.py"}
WITH_MORE_PROCESSES = {"large-clusters", "logging", "mirror"}
"""Pages whose example needs a cluster or another broker. `scripts/verify` runs them."""

DAY_MS = 86_400_000
A_YEAR_AGO = """
import sys, time
from plait.cli.main import main
real_time_ns = time.time_ns
time.time_ns = lambda: real_time_ns() - 365 * 86_400 * 10**9
sys.exit(main())
"""


@pytest.fixture(scope="module")
def shared_broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """Unlike `plait_broker`, it has no other test's queues, which a backup would count."""
    with BrokerProcess(tmp_path_factory.mktemp("broker"), ["--rabbitmq-api", "127.0.0.1:0"]) as broker:
        yield broker


@pytest.fixture
def terminal(tmp_path) -> Iterator[Terminal]:
    with ExitStack() as cleanup:
        yield Terminal(tmp_path, cleanup)


@pytest.fixture
def client(shared_broker: BrokerProcess) -> Iterator[plait.blocking.Client]:
    """A client of the shared broker, which it empties afterwards."""
    with plait.blocking.connect(shared_broker.address) as client:
        yield client
        for each in client.list():
            client.delete(each.name)
        client.change_cluster_settings({}, reset=["moves_paused"])


def empty_broker(terminal, broker, client):
    terminal.connect(broker)


def one_order(terminal, broker, client):
    terminal.connect(broker)
    client.queue("orders").publish("one order")


def purge_after_a_checkpoint(terminal, broker, client):
    one_order(terminal, broker, client)
    terminal.replacements |= {"/backups": str(terminal.folder), " 929": " ..."}  # the sizes vary
    CommandLine(broker.address).run("backup", f"file://{terminal.folder}/plait")
    client.queue("orders").purge()


def acknowledged_leased_and_delayed(terminal, broker, client):
    terminal.connect(broker)
    orders = client.queue("orders", lease_ms=600_000)
    orders.publish("first")
    orders.receive(1)[0].ack()
    orders.publish("second")
    orders.receive(1)
    orders.publish("third", delay_s=3_600)


def windows(terminal, broker, client):
    one_order(terminal, broker, client)
    variables = other_systems.environment(terminal.folder, other_systems.windows)
    terminal.variables["PYTHONPATH"] = variables["PYTHONPATH"]


def users(terminal, *_):
    password = "correct-horse-battery"
    for name in ("admin-password", "shop-password"):
        (terminal.folder / name).write_text(password)
    password_file = str(terminal.folder / "admin-password")
    broker = terminal.cleanup.enter_context(
        BrokerProcess(terminal.folder, ["--admin-password-file", password_file])
    )
    with plait.blocking.connect(broker.address, user="admin", password=password) as admin:
        admin.create_user("shop", password)
        admin.queue("orders")
        admin.queue("payroll")
    terminal.connect(broker)
    terminal.variables.update(PLAIT_USER="admin", PLAIT_PASSWORD_FILE=password_file)


def no_broker(terminal, *_):
    """The example starts its own."""
    terminal.variables["PLAIT_SHARD_PORT_OFFSET"] = "0"  # picks free ports


def stopped_broker(terminal, *_):
    with BrokerProcess(terminal.folder):
        pass
    (terminal.folder / "data").rename(terminal.folder / "plait-data")


def broker_stopped_a_year_ago(terminal, *_):
    broker = BrokerProcess(terminal.folder, program=[sys.executable, "-c", A_YEAR_AGO])
    with broker, plait.blocking.connect(broker.address) as client:
        client.topic("events", retention_ms=7 * DAY_MS).publish("one event")
        client.queue("jobs", message_ttl_ms=DAY_MS).publish("one job")
    (terminal.folder / "data").rename(terminal.folder / "plait-data")


def silent_node(terminal, *_):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    flags = ["--initial", ",".join(peers), "--log-format", "json"]
    nodes = [BrokerProcess(terminal.folder / peer, ["--peer", peer, *flags]) for peer in peers]
    terminal.cleanup.enter_context(running(*nodes))
    first, second = sorted(nodes, key=lambda node: node.node_id)
    (terminal.folder / "node-1.log").symlink_to(first.log)
    second.process.send_signal(signal.SIGSTOP)


def old_kafka(terminal, *_):
    """A second Plait stands for Kafka."""
    old, new = (BrokerProcess(terminal.folder / name, ["--kafka", "127.0.0.1:0"]) for name in ("old", "new"))
    terminal.cleanup.enter_context(running(old, new))
    with plait.blocking.connect(old.address) as client:
        for name in ("orders", "orders-eu", "orders-test", "payments"):
            client.topic(name).publish("one record")
    terminal.connect(new)
    terminal.replacements["old-kafka:9092"] = old.ready["kafka"]


SETUPS = {
    "clocks": broker_stopped_a_year_ago,
    "large-clusters": no_broker,
    "logging": silent_node,
    "metrics": one_order,
    "mirror": old_kafka,
    "permissions": users,
    "platforms": windows,
    "recovery": purge_after_a_checkpoint,
    "restore": acknowledged_leased_and_delayed,
    "settings": no_broker,
    "storage": stopped_broker,
}
SESSIONS = [
    pytest.param(name, marks=[pytest.mark.verify] if name in WITH_MORE_PROCESSES else [])
    for name, text in PAGES.items()
    if SESSION.search(text)
]


@pytest.mark.parametrize("name", SESSIONS)
def test_first_session_prints_what_the_page_shows(name, shared_broker, client, terminal):
    SETUPS.get(name, empty_broker)(terminal, shared_broker, client)
    terminal.run_first_session(PAGES[name])


def test_every_page_about_a_feature_has_a_tested_example():
    without_example = {
        name for name, text in PAGES.items() if not (SESSION.search(text) or PYTHON_BLOCK.search(text))
    }
    assert without_example == WITHOUT_FEATURE | TESTED_ELSEWHERE.keys(), "begin with a python or console block"
    for name, test in TESTED_ELSEWHERE.items():
        assert f"docs/reference/{name}.md" in (ROOT / test).read_text()


@pytest.mark.parametrize(
    ("shown", "printed", "is_match"),
    [
        ("a  b\n", " a b", True),
        ("1 message\n", "2 messages\n", False),
        ("a\n", "a\nb\n", False),
        ("", "an error\n", False),
        ("a ... d\n", "a b c d\n", True),
        ("a ... d\n", "a b\nc d\n", False),
        ("a\n...\nd\n", "a\nb\nc\nd\n", True),
        ("at 2026-01-31T12:00:00Z\n", "at 2027-02-01T01:02:03.456Z\n", True),
        ("at 2026-01-31T12:00:00Z\n", "at noon\n", False),
    ],
)
def test_only_spacing_times_and_omissions_may_differ(shown, printed, is_match):
    assert ShownOutput().matches(shown, printed) == is_match


def test_an_id_stands_for_one_value_throughout_a_block():
    output = ShownOutput()
    assert output.matches("a" * 16, "b" * 16)
    assert not output.matches("a" * 16, "c" * 16)
    assert output.matches("a" * 16, "b" * 16)


@pytest.mark.parametrize("session", ["$ echo one\ntwo\n", "$ echo one; false\none\n", "$ true\n"])
def test_a_wrong_output_a_failure_or_a_missing_outcome_fails_the_example(terminal, session):
    with pytest.raises(AssertionError, match=r"The page shows|shows no outcome"):
        terminal.run_first_session(f"```console\n{session}```\n")
