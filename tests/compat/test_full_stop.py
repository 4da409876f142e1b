"""A cluster of any release upgrades by stopping all its nodes. Only the last release can upgrade node by node."""

from __future__ import annotations

import json
from functools import partial
from subprocess import PIPE

import pytest

import plait.blocking
from tests.compat import homes
from tests.compat.gateway_load import COPIES, AmqpLoad, KafkaLoad, RedisLoad, SqsLoad, StringLoad
from tests.compat.load_processes import finish, wait_for_progress
from tests.compat.processes import CURRENT, RELEASES, Version, extract_release, wait_until
from tests.compat.readiness import is_ready, wait_until_replicated
from tests.compat.recorded import REOPENED_AT_S, unpack_data
from tests.compat.scenario import client_of, read, take
from tests.compat.three_nodes import three_nodes
from tests.integration.brokers import page
from tests.integration.clusters import free_port

SCENARIO = "tests.compat.scenario"
LOADS = [("amqp", AmqpLoad), ("kafka", KafkaLoad), ("sqs", SqsLoad), ("redis", RedisLoad), ("redis", StringLoad)]
ADVICE = "a rolling upgrade starts only from 0.5.0, so stop all nodes and start each with the new version"


@pytest.fixture(scope="module", params=RELEASES)
def release(request, tmp_path_factory) -> Version:
    return extract_release(tmp_path_factory.mktemp(request.param, numbered=False), request.param)


def take_steps(loads, numbers: range, nodes: int) -> None:
    for load in loads:
        for number in numbers:
            load.step(load.addresses[number % nodes], number % COPIES, number)


def run_sdk_load(release: Version, brokers, namespace: str) -> int:
    """Return how many messages were published at least."""
    addresses = ",".join(broker.address for broker in brokers)
    with release.spawn("tests.compat.load", addresses, namespace, stdin=PIPE, stdout=PIPE) as load:
        wait_for_progress([load] * 5)
        print(file=load.stdin, flush=True)
        published = int(load.stdout.readline())
        finish([load])
    return published


def wait_until_released_nodes_have_caught_up(brokers) -> None:
    for broker in brokers:
        wait_until(partial(is_ready, broker), "/readyz")
    wait_until(
        lambda: all("\nplait_raft_under_replicated_groups 0\n" in each.get("/metrics") for each in brokers),
        "all replicas to catch up",
    )


@pytest.mark.verify
@pytest.mark.parametrize("ending", ["stopped", "killed", "killed with a node that lagged"])
def test_cluster_is_whole_after_a_full_stop_upgrade(release, tmp_path, ending):
    gateways = [] if release.source.name == RELEASES[0] else LOADS
    with three_nodes(release, tmp_path, *dict(gateways), storage_wal_file_bytes="1MiB") as brokers:
        wait_until_released_nodes_have_caught_up(brokers)
        release.run(SCENARIO, brokers[0].address, "before", "populate")
        loads = [kind([broker.ready()[protocol] for broker in brokers]) for protocol, kind in gateways]
        take_steps(loads, range(6), nodes=3)
        running = brokers
        if "lagged" in ending:
            wait_until_released_nodes_have_caught_up(brokers)
            brokers[-1].stop()
            running = brokers[:-1]
        published = run_sdk_load(release, running, "later")
        take_steps(loads, range(6, 12), nodes=len(running))
        for broker in running:
            broker.stop() if ending == "stopped" else broker.kill()
        errors_of_release = [broker.logged_errors() for broker in brokers]

        for broker in reversed(brokers):
            broker.start(CURRENT)
        for broker in brokers:
            wait_until(partial(is_ready, broker), "/readyz")
        wait_until_replicated(brokers[-1])

        CURRENT.run(SCENARIO, brokers[-1].address, "before", "check")
        with client_of(brokers[-1].address, "later") as client:
            numbers = sorted(map(int, read(client.topic("events", create=False))))
        assert numbers == list(range(max(published, len(numbers))))
        take_steps(loads, range(12, 15), nodes=3)
        for load in loads:
            load.check()
        comparison = CURRENT.run("plait", "cluster", "compare", "--json", "--server", brokers[0].address)
        assert json.loads(comparison)["mismatches"] == []
        assert [broker.logged_errors() for broker in brokers] == errors_of_release


@pytest.mark.verify
@pytest.mark.parametrize("release", RELEASES[:-1], indirect=True)
def test_older_peers_are_refused_with_advice_and_the_node_can_go_back(release, tmp_path):
    with three_nodes(release, tmp_path) as brokers:
        first, second, _ = brokers
        wait_until_released_nodes_have_caught_up(brokers)
        release.run(SCENARIO, first.address, "before", "populate")
        http = f"127.0.0.1:{free_port()}"

        first.stop()
        first.start(CURRENT, f"--http={http}")
        wait_until(
            lambda: any(ADVICE in line for line in second.logged_errors()), "the old node to log the advice"
        )
        wait_until(lambda: any(ADVICE in line for line in first.logged_errors()), "the new node to log the advice")
        status, text = page(f"http://{http}/readyz")
        assert (status, ADVICE in str(text), first.is_serving) == (503, True, False)
        with (
            pytest.raises(plait.Unavailable, match=ADVICE),
            plait.blocking.connect(first.settings["native"], connect_timeout_s=6),
        ):
            pass
        run_sdk_load(release, brokers[1:], "meanwhile")

        first.kill()
        first.start(release)
        wait_until_released_nodes_have_caught_up(brokers)
        release.run(SCENARIO, first.address, "before", "check")


@pytest.mark.slow
def test_majority_upgrades_without_a_node_that_is_down(tmp_path):
    """The fixture has three killed nodes of 0.4.0."""
    current = CURRENT.at(REOPENED_AT_S)
    with three_nodes(current, unpack_data(tmp_path, RELEASES[4], "homes"), "amqp") as brokers:
        late, *others = brokers
        late.kill()
        first, *rest = homes.QUEUES
        with client_of(others[0].address) as client:
            assert take(client.queue(first, create=False).consume(), 1) == [first.encode()]
            client.topic("needs-the-new-level", dedup_window_ms=1_000)

        late.start(current)
        wait_until_replicated(late)
        with client_of(late.address) as client:
            assert [client.queue(name).backlog().records for name in (first, *rest)] == [0] + [1] * len(rest)
        assert [line for broker in brokers for line in broker.logged_errors()] == []
