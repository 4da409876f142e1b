"""A catalogue that 0.4.0 has split is upgraded and repaired by the steps in docs/operations/upgrades.md.

While 0.3.0 nodes remain, a 0.4.0 node applies a policy with a key that they refuse. That node is then *ahead*: its
catalogue has counted one change more than theirs.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

import plait
from plait.blocking import Client
from tests.compat.processes import CURRENT, Broker, Version, admitting_old_brokers, extract_release, wait_until
from tests.compat.readiness import is_ready, wait_until_replicated
from tests.compat.scenario import client_of, take
from tests.compat.three_nodes import flush_wals, three_nodes

POLICY = {"leader_rack": "a", "message-ttl": 1}
"""0.3.0 lacks the first key. The second deletes each new message wherever the policy is in effect."""
JOBS = [f"jobs-{number}" for number in range(6)]
"""The queues that the policy matches. Each node leads some."""
PARTITIONS = 3
ATTEMPTS = 4
HEADERS = {"kind": "wanted"}
PASSWORD = "compatibility-test"


@dataclass(frozen=True)
class Split:
    nodes_ahead: int
    is_in_snapshots: bool
    """Otherwise an upgraded node finds the policy in its log, and applies it."""
    reaches_0_4: bool
    """Whether the other nodes were upgraded to 0.4.0 after the split."""
    has_later_definitions: bool


SPLITS = {
    "one node, in the log": Split(1, is_in_snapshots=False, reaches_0_4=False, has_later_definitions=True),
    "two nodes, in the log, all 0.4": Split(
        2, is_in_snapshots=False, reaches_0_4=True, has_later_definitions=False
    ),
    "one node": Split(1, is_in_snapshots=True, reaches_0_4=False, has_later_definitions=False),
    "one node, all 0.4": Split(1, is_in_snapshots=True, reaches_0_4=True, has_later_definitions=True),
    "two nodes": Split(2, is_in_snapshots=True, reaches_0_4=False, has_later_definitions=True),
    "two nodes, all 0.4": Split(2, is_in_snapshots=True, reaches_0_4=True, has_later_definitions=True),
}


@pytest.fixture(scope="module")
def release_0_3(tmp_path_factory) -> Version:
    return extract_release(tmp_path_factory.mktemp("release"), "e93e791d")


@pytest.fixture(scope="module")
def release_0_4(tmp_path_factory) -> Version:
    return extract_release(tmp_path_factory.mktemp("release"), "b4a92729")


@pytest.mark.verify
@pytest.mark.parametrize("split", SPLITS.values(), ids=SPLITS)
def test_split_cluster_is_upgraded_and_repaired(tmp_path: Path, release_0_3, release_0_4, split):
    """A node that restarts slowly may get the leader's snapshot, which ends the split. The test then repeats."""
    for attempt in range(ATTEMPTS):
        folder = tmp_path / str(attempt)
        folder.mkdir()
        with three_nodes(release_0_3, folder, storage_wal_file_bytes="1MiB") as brokers, admitting_old_brokers():
            make_split(split, brokers, release_0_4)
            mismatches = follow_the_manual(brokers)
            assert [(each["partition"], each["state"]) for each in mismatches] in ([], [("catalogue", "repaired")])
            check_cluster(split, brokers)
        if mismatches or not split.is_in_snapshots:
            return
    pytest.fail("no comparison found the split")


def follow_the_manual(brokers: list[Broker]) -> list[dict]:
    """Return the mismatches that the comparison reports. The nodes that are ahead come first in `brokers`."""
    delete_policy(brokers[0])
    for broker in brokers:
        broker.kill()
    for broker in brokers:
        broker.start(CURRENT)
    for broker in brokers:
        wait_until(partial(is_ready, broker), "/readyz")
    publish_to_jobs(brokers[-1], b"after the upgrade")
    output = CURRENT.run("plait", "cluster", "compare", "--json", "--server", brokers[0].address)
    return json.loads(output)["mismatches"]


def check_cluster(split: Split, brokers: list[Broker]) -> None:
    outvoted = brokers[0] if split.nodes_ahead == 1 else brokers[-1]
    publish_to_jobs(outvoted, b"after the repair")
    check_jobs(outvoted, [b"before the split", b"after the upgrade", b"after the repair"])
    for broker in brokers:
        check_definitions(broker, split)
    if split.has_later_definitions:
        check_later_messages(outvoted)

    with client_of(outvoted.address) as client:
        found = client.cluster_status()["comparison"]["found"]
        restart(outvoted, CURRENT)
        wait_until_replicated(outvoted)
        CURRENT.run("plait", "cluster", "compare", "--server", outvoted.address)
        assert client.cluster_status()["comparison"]["found"] == found


def make_split(split: Split, brokers: list[Broker], release_0_4: Version) -> None:
    ahead = brokers[: split.nodes_ahead]
    behind = brokers[split.nodes_ahead :]
    wait_until_replicated(brokers[0])
    with client_of(brokers[0].address) as client:
        client.topic("events", partitions=PARTITIONS)
        client.topic("filler")
    publish_to_jobs(brokers[0], b"before the split")
    wait_until_replicated(brokers[0])

    for broker in ahead:
        restart(broker, release_0_4)
        wait_until_replicated(broker)
    with client_of(ahead[0].address) as client:
        with suppress(plait.SettingInvalid):  # the answer of a leader that runs 0.3.0
            client.set_policy("stray", "^jobs", POLICY)
        wait_until(lambda: policy_names(client) == ["stray"], "0.4.0 to apply the policy")
        if split.has_later_definitions:
            define_more(client)
    if split.is_in_snapshots:
        flush_wals(brokers)
    if split.reaches_0_4:
        for broker in behind:
            broker.stop()
            start_until_registered(broker, release_0_4, witness=ahead[0])


def define_more(client: Client) -> None:
    def repeat(request: Callable[[], object]) -> None:
        """A node that is ahead may answer before it has applied its own request."""

        def succeeds() -> bool:
            with suppress(plait.NotFound):
                request()
                return True
            return False

        wait_until(succeeds, "a request in the split cluster")

    client.create_user("later", PASSWORD)
    client.set_policy("later", "^later", {"max-length": 50})
    repeat(lambda: client.queue("later", partitions=PARTITIONS))
    repeat(lambda: client.topic("events").create_subscription("later", filter=plait.Filter(HEADERS)))
    for partition in range(PARTITIONS):
        client.queue("later").publish(b"%d" % partition, partition=partition)
        client.topic("events").publish(b"%d" % partition, headers=HEADERS, partition=partition)


def start_until_registered(broker: Broker, version: Version, witness: Broker) -> None:
    """On 0.4.0, a node does not finish starting while one that is ahead leads the catalogue."""
    with client_of(witness.address) as client:

        def starts() -> int:
            return sum(node["incarnation"] for node in client.cluster_status()["nodes"])

        before = starts()
        broker.start(version)
        wait_until(lambda: starts() > before, "the node to register")


def restart(broker: Broker, version: Version) -> None:
    broker.stop()
    broker.start(version)
    wait_until(partial(is_ready, broker), "/readyz")


def delete_policy(broker: Broker) -> None:
    with client_of(broker.address) as client:
        with suppress(plait.NotFound):  # the answer of a leader that lacks the policy
            client.delete_policy("stray")
        wait_until(lambda: "stray" not in policy_names(client), "the policy to be deleted")


def policy_names(client: Client) -> list[str]:
    return [policy["name"] for policy in client.policies()]


def publish_to_jobs(broker: Broker, value: bytes) -> None:
    with client_of(broker.address) as client:
        for name in JOBS:
            client.queue(name).publish(value)


def check_jobs(broker: Broker, values: list[bytes]) -> None:
    with client_of(broker.address) as client:
        for name in JOBS:
            queue = client.queue(name, create=False)
            assert [message.value for message in queue.peek().items] == values, name
            assert take(queue.consume(), len(values)) == values, name


def check_definitions(broker: Broker, split: Split) -> None:
    later = ["later"] if split.has_later_definitions else []
    with client_of(broker.address) as client:
        assert policy_names(client) == later
        assert [user["name"] for user in client.users()] == later
        assert sorted(listed.name for listed in client.list()) == ["events", "filler", *JOBS, *later]


def check_later_messages(broker: Broker) -> None:
    """A subscription's id is a catalogue version, so the two sides have given `later` different ids."""
    values = [b"%d" % partition for partition in range(PARTITIONS)]
    with client_of(broker.address) as client:
        assert sorted(take(client.queue("later").consume(), PARTITIONS)) == values

        events = client.topic("events")
        events.change_subscription("later", max_deliveries=5)
        for partition in range(PARTITIONS):
            events.publish(b"filtered out", partition=partition)
            events.publish(b"new", headers=HEADERS, partition=partition)
        expected = values + [b"new"] * PARTITIONS
        assert sorted(take(events.subscribe("later", shared=True), len(expected))) == expected
        events.seek_subscription("later", "beginning")
        assert sorted(take(events.subscribe("later", shared=True), len(expected))) == expected
