"""`plait cluster compare`, the status, the metrics and the console, with real nodes of which one has a bug."""

import json
import re

import pytest
import trio
from playwright.sync_api import expect

import plait.blocking
from tests.integration.brokers import NODES, READY_LIMIT_S, Brokers, page
from tests.integration.cli.command_line import CommandLine, environment, run_cli
from tests.integration.console.conftest import browser, tab  # noqa: F401 - fixtures
from tests.integration.console.pages import notice, run_shown

pytestmark = pytest.mark.verify

MUTANT = """
import runpy
from node.state.machine import PartitionState

create = PartitionState.__init__

def create_differently(self, is_queue):
    create(self, is_queue)
    self.barrier_version = int(is_queue)

PartitionState.__init__ = create_differently
runpy.run_module("plait", run_name="__main__")
"""
"""A broker in which each new queue starts with another state."""


@pytest.fixture
def brokers(tmp_path):
    brokers = Brokers(tmp_path)
    try:
        brokers.begin(1, 2)
        brokers.python_arguments = ["-c", MUTANT]
        trio.run(brokers.start, 3)
        for node in (1, 2):
            brokers.nodes[node].wait_ready(READY_LIMIT_S)
        yield brokers
    finally:
        brokers.kill_all()


def compare(brokers, *arguments):
    env = environment(PLAIT_SERVER=brokers.addresses)
    done = run_cli(["cluster", "compare", *arguments], stdin=b"", env=env, cwd=None, timeout_s=120)
    return done.returncode, done.stdout.decode(), done.stderr.decode()


def metric(brokers, node, name):
    _, text = page(f"http://{brokers.http[node]}/metrics")
    return float(re.search(rf"^{name} (\S+)$", text, re.MULTILINE)[1])


def test_majority_repairs_and_a_missing_node_is_no_success(brokers):
    with plait.blocking.connect(brokers.addresses) as client:
        assert compare(brokers)[:2] == (0, "replicas compared 0s ago: 9 Raft groups equal\n")
        client.queue("jobs").publish(b"kept")

        code, output, _ = compare(brokers)

        assert code == 0
        assert "10 Raft groups equal" in output
        assert re.search(r"jobs/0 differed. Found .*: nodes 1, 2 against node 3. They were repaired", output)
        assert "diverged/group-9-* on node 3" in CommandLine(brokers.addresses).run("cluster", "status")
        assert list(brokers.nodes[3].folder.glob("**/diverged/group-9-*.state"))
        assert [metric(brokers, node, "plait_raft_mismatches_total") for node in NODES] == [1, 1, 1]
        assert metric(brokers, 1, "plait_raft_mismatched_groups") == 0
        assert [message.value for message in client.queue("jobs").receive()] == [b"kept"]

    brokers.kill(2)
    code, output, progress = compare(brokers)
    assert code == 1
    assert "0 Raft groups equal, 10 not compared" in output
    assert "jobs/0 was not compared: node 2: it is unreachable" in output
    assert "compared 0 of 10 Raft groups" in progress


def test_without_a_majority_every_view_says_what_to_do(brokers, tab):  # noqa: F811
    with plait.blocking.connect(brokers.addresses) as client:
        client.queue("<b>a=b", partitions=3, replicas=2)
        partitions = client.describe("<b>a=b").details["partitions_detail"]
    on_mutant = sum(3 in partition["replicas"] for partition in partitions)

    code, output, _ = compare(brokers, "--json")

    mismatches = json.loads(output)["mismatches"]
    assert (code, [each["state"] for each in mismatches]) == (1, ["no majority"] * on_mutant)
    assert metric(brokers, 1, "plait_raft_mismatched_groups") == on_mutant
    name = mismatches[0]["partition"]
    assert f"plait cluster compare '--keep={name}=" in CommandLine(brokers.addresses).run("cluster", "status")
    tab.goto(f"http://{brokers.http[1]}/")
    expect(notice(tab, "Cluster degraded")).to_contain_text(f"Partitions whose replicas differ: {on_mutant}.")
    expect(notice(tab, f"The replicas of {name} differ")).to_contain_text("No majority agrees")
    tab.get_by_role("link", name="See the nodes").click()
    expect(notice(tab, f"The replicas of {name} differ")).to_contain_text(f"compare '--keep={name}=")
    expect(tab.get_by_role("region", name="Comparison of replicas")).to_contain_text(f"{on_mutant} different")

    assert compare(brokers, "--keep", name)[0] == 2
    assert compare(brokers, "--keep", "other/0=1")[0] == 1
    choices = [f"--keep={each['partition']}={each['sides'][0][0]}" for each in mismatches[1:]]
    compare(brokers, *choices)
    run_shown(notice(tab, f"The replicas of {name} differ").locator(".command").first, brokers.addresses)
    expect(notice(tab, f"The replicas of {name} differed")).to_contain_text("The old state is in diverged/")
