"""The procedures in docs/operations/clustering.md and upgrades.md, with broker processes and the CLI."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import plait
import plait.blocking
from plait.common.child_process import kill_and_reap
from tests.compat.processes import CURRENT, ROOT, TIMEOUT_S, Version, wait_until
from tests.integration.auth.logins import CLUSTER_SECRET
from tests.integration.brokers import page
from tests.integration.clusters import free_port

VALUES = [b"%d" % number for number in range(100)]


class Machine:
    """A data directory and the addresses of the broker process that runs on it."""

    def __init__(self, folder):
        self.folder = folder
        self.process = None
        folder.mkdir()
        self.move()

    def move(self):
        self.native, self.peer, self.http = (f"127.0.0.1:{free_port()}" for _ in range(3))

    def start(self, *flags, version=CURRENT):
        own = [f"--{name}={getattr(self, name)}" for name in ("native", "peer", "http")]
        with (self.folder / "log").open("a") as log:
            self.process = version.spawn("plait", "serve", f"--data={self.folder}/data", *own, *flags, stderr=log)

    def kill(self):
        if self.process is not None:
            kill_and_reap(self.process)

    def stop(self):
        self.process.terminate()
        assert self.process.wait(TIMEOUT_S) == 0, self.log()

    def log(self):
        return (self.folder / "log").read_text()

    def readiness(self):
        assert self.process.poll() is None, self.log()
        return page(f"http://{self.http}/readyz")[1] or {}

    def wait_ready(self):
        """Wait for /readyz and return the node id."""
        wait_until(lambda: self.readiness().get("ready"), f"{self.folder.name} to be ready")
        return self.readiness()["node_id"]


@pytest.fixture
def machines(tmp_path):
    with ExitStack() as stack:
        found = [Machine(tmp_path / f"machine-{number}") for number in (1, 2, 3)]
        for machine in found:
            stack.callback(machine.kill)
        yield found


def bootstrap(machines, *flags):
    """Start a cluster and return the flags that restart any of its nodes."""
    flags = ("--initial=" + ",".join(each.peer for each in machines), *flags)
    for machine in machines:
        machine.start(*flags)
    assert [machine.wait_ready() for machine in machines] == [1, 2, 3]
    return flags


def cli(server, *arguments):
    command = [sys.executable, "-m", "plait", "--server", server, *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S)


def publish(machine, values=VALUES):
    with plait.blocking.connect(machine.native) as client:
        client.topic("events").publish_many(values)


def stored(machine):
    with plait.blocking.connect(machine.native) as client:
        return [message.value for message in client.topic("events", create=False).read(to_end=True)]


def wait_until_replicated(machine, nodes):
    with plait.blocking.connect(machine.native) as client:

        def replicated():
            (partition,) = client.describe("events").details["partitions_detail"]
            status = client.cluster_status()["nodes"]
            settled = all(each["heard"] and each["leads"] and not each["under_replicated"] for each in status)
            return settled and sorted(partition["caught_up"]) == [each["node"] for each in status] == nodes

        wait_until(replicated, f"replicas on {nodes}")


@pytest.mark.verify
def test_status_names_the_missing_nodes_before_and_after_a_restart(machines, tmp_path):
    (tmp_path / "password").write_text("correct horse battery")
    flags = bootstrap(machines, f"--admin-password-file={tmp_path}/password", *CLUSTER_SECRET)
    survivor, second, third = machines
    server = f"plait://admin:correct%20horse%20battery@{survivor.native},{second.native}"
    second.kill()
    third.kill()
    wait_until(lambda: survivor.readiness()["missing_nodes"] == [2, 3], "the failure detector")
    status = json.loads(cli(server, "cluster", "status", "--json").stdout)
    assert (status["has_majority"], status["missing_nodes"]) == (False, [2, 3])
    shown = cli(server, "cluster", "status").stdout
    assert f"Start nodes 2 (node-2) at {second.peer}, 3 (node-3) at {third.peer}" in shown
    assert "Publishing has stopped. Node 1 cannot reach a majority" in shown

    survivor.kill()
    survivor.start(*flags)
    named = f"missing nodes: 2 at {second.peer}, 3 at {third.peer}"
    wait_until(lambda: named in cli(server, "cluster", "status").stderr, "the restarted node to answer")

    second.start(*flags)
    survivor.wait_ready()  # although node 3 is still missing
    status = json.loads(cli(server, "cluster", "status", "--json").stdout)
    assert (status["has_majority"], status["missing_nodes"]) == (True, [3])


@pytest.mark.verify
def test_grown_cluster_restarts_on_new_addresses(machines):
    first, *others = machines
    first.start()
    first.wait_ready()
    for machine in others:
        machine.start(f"--join={first.peer}")
        machine.wait_ready()
    publish(first)
    wait_until_replicated(first, [1, 2, 3])
    for machine in machines:
        machine.kill()
        machine.move()

    others[1].start(f"--join={others[0].peer}")
    others[0].start(f"--join={first.peer}")
    first.start()
    assert [machine.wait_ready() for machine in machines] == [1, 2, 3]
    with plait.blocking.connect(first.native) as client:
        peers = [each.peer for each in machines]
        wait_until(lambda: [each["peer"] for each in client.cluster_status()["nodes"]] == peers, "new addresses")
    first.kill()
    publish(others[0])
    assert stored(others[1]) == VALUES * 2


@pytest.mark.verify
def test_replacing_a_node_with_join(machines):
    bootstrap(machines)
    first, second, lost = machines
    publish(first)
    lost.kill()
    shutil.rmtree(lost.folder / "data")
    lost.move()

    lost.start(f"--join={first.peer}")
    assert lost.wait_ready() == 4
    assert cli(first.native, "node", "remove", "3", "--wait").returncode == 0
    wait_until_replicated(first, [1, 2, 4])
    first.kill()
    publish(second)
    assert stored(lost) == VALUES * 2


@pytest.mark.verify
def test_replacing_a_pod_that_lost_its_volume_needs_no_other_flags(machines):
    flags = bootstrap(machines)
    pod, second, _ = machines
    publish(second)
    for old, new in ((1, 4), (4, 5)):
        pod.kill()
        shutil.rmtree(pod.folder / "data")
        pod.start(*flags)
        assert pod.process.wait(TIMEOUT_S) != 0
        assert f"plait node drain {old}" in pod.log()
        assert old != 1 or "plait node drain 1" in pod.log().splitlines()[-1]

        assert cli(second.native, "node", "drain", str(old)).returncode == 0
        pod.start(*flags)
        assert pod.wait_ready() == new
        assert cli(second.native, "node", "remove", str(old), "--wait").returncode == 0
        wait_until_replicated(second, [2, 3, new])

    for machine in machines:
        machine.kill()
    for machine in (pod, second):
        machine.start(*flags)
    assert pod.wait_ready() == 5
    publish(pod)
    assert stored(pod) == VALUES * 2


# Drops the partitions' appends, but not the catalogue's, until the process gets SIGUSR1.
HELD_BACK = """
import signal
from replication.peers.peers import Peers
from replication.raft.messages import Append
deliver = Peers.deliver
def held_back(peers, node, group, message):
    if not (group and type(message) is Append and message.entries):
        deliver(peers, node, group, message)
Peers.deliver = held_back
signal.signal(signal.SIGUSR1, lambda *_: setattr(Peers, "deliver", deliver))
"""


@pytest.mark.verify
def test_restarted_node_is_not_ready_until_its_replicas_have_caught_up(machines):
    flags = bootstrap(machines)
    first, second, restarted = machines
    publish(first)
    restarted.stop()
    publish(first)

    restarted.start(*flags, version=Version(ROOT, prelude=HELD_BACK))
    wait_until(lambda: "are catching up" in str(restarted.readiness().get("reasons")), "the lag to be reported")
    assert [each.wait_ready() for each in (first, second)] == [1, 2]
    assert not restarted.readiness()["ready"]
    restarted.process.send_signal(signal.SIGUSR1)
    restarted.wait_ready()
    with plait.blocking.connect(first.native) as client:
        (partition,) = client.describe("events").details["partitions_detail"]
    assert sorted(partition["caught_up"]) == [1, 2, 3]


@pytest.mark.verify
def test_recovered_pod_and_empty_pods_can_share_one_join_list(machines):
    (initial,) = bootstrap(machines)
    first, survivor, third = machines
    third.kill()  # so that the publish needs the survivor's sync; "caught up" allows two seconds of lag
    publish(survivor)
    for machine in machines:
        machine.kill()
    for machine in (first, third):
        shutil.rmtree(machine.folder / "data")

    CURRENT.run("plait", "recover", f"--data={survivor.folder}/data", "--yes")
    for machine in machines:
        machine.start(initial.replace("--initial", "--join"))
    wait_until_replicated(survivor, sorted(machine.wait_ready() for machine in machines))
    assert stored(first) == VALUES


@pytest.mark.verify
@pytest.mark.parametrize("flags", [[], ["--cluster-secret=a-secret-for-the-runbook"]], ids=["open", "secret"])
def test_recovery_beside_a_running_majority_is_refused_and_a_forced_one_can_be_undone(machines, flags):
    initial = bootstrap(machines, *flags)
    first, second, third = machines
    third.kill()
    publish(first)
    data = third.folder / "data"

    def recover(*options):
        command = [sys.executable, "-m", "plait", "recover", f"--data={data}", "--yes", *options]
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S)

    refused = recover()
    assert refused.returncode == 1
    assert f"node 1 at {first.peer}" in refused.stderr
    assert f"node 2 at {second.peer}" in refused.stderr
    assert f"Not stopped: node 1 at {first.peer}" in recover("--dry-run").stdout
    assert not (data / "before-recovery-1").exists()

    assert recover("--skip-peer-check").returncode == 0
    third.start(*flags)
    for restart in (False, True):
        for machine in (first, second):
            if restart:
                machine.start(*initial)
            assert machine.process.wait(TIMEOUT_S) == 1
            last = machine.log().splitlines()[-1]
            assert "Keep this data directory" in last
            assert "storage_damaged" not in last

    third.kill()
    shutil.move(data.rename(third.folder / "recovered") / "before-recovery-1", data)
    for machine in machines:
        machine.start(*initial)
    third.wait_ready()
    assert stored(third) == VALUES


SLOW_LISTENER = """
import trio
from gateways.kafka.server import KafkaGateway
start = KafkaGateway.start
async def slow(gateway):
    await trio.sleep(5)
    return await start(gateway)
KafkaGateway.start = slow
"""


@pytest.mark.verify
def test_node_that_is_slow_to_open_its_kafka_listener_causes_no_warning(machines):
    flags = bootstrap(machines, "--kafka=127.0.0.1:0")
    first, _, restarted = machines
    restarted.stop()
    restarted.start(*flags, version=Version(ROOT, prelude=SLOW_LISTENER))
    wait_until(lambda: restarted.log().count("Stop it with Ctrl-C") == 2, "the listener")
    assert "announced no" not in first.log()


@pytest.mark.verify
def test_restarted_node_becomes_ready_under_steady_load_even_if_no_round_is_fast(machines):
    flags = bootstrap(machines)
    first = machines[0]
    slow = "from node.monitoring import catch_up; catch_up.CAUGHT_UP_MS = 0; catch_up.TARGETS_MAX = 2"
    done = threading.Event()

    def load():
        with plait.blocking.connect(first.native) as client:
            topic = client.topic("events", partitions=64)
            while not done.is_set():
                for key in range(64):
                    topic.publish(b"value", key=b"%d" % key)

    with ThreadPoolExecutor(4) as pool:
        loads = [pool.submit(load) for _ in range(4)]
        try:
            for machine in machines[1:]:
                machine.stop()
                machine.start(*flags, version=Version(ROOT, prelude=slow))
                machine.wait_ready()
        finally:
            done.set()
    for each in loads:
        each.result()
