"""A rolling upgrade from the last release with two shards per host, and a failover of idle partitions after it."""

from __future__ import annotations

import os
import signal
import time
from functools import partial

import pytest

import plait.blocking
from tests.compat.load_processes import finish, running_loads, wait_for_progress
from tests.compat.processes import CURRENT, LAST_RELEASE, RELEASES, Broker, extract_release, wait_until
from tests.compat.readiness import is_ready, wait_until_replicated
from tests.compat.scenario import client_of
from tests.compat.three_nodes import three_nodes

IDLE_QUEUE = "idle"
IDLE_PARTITIONS = 24
IDLE_S = 5
FAILOVER_S = 30
"""Well below the 60 s after which the supervisor replaces a hung shard, which would hide a missing failover."""


@pytest.mark.verify
def test_idle_partitions_fail_over_from_a_paused_shard_after_a_rolling_upgrade(tmp_path_factory, tmp_path):
    release = extract_release(tmp_path_factory.mktemp("release"), LAST_RELEASE)
    with three_nodes(release, tmp_path, shards="2", shard_port_offset="0") as brokers:
        for broker in brokers:
            broker.ready()
        first, second, _ = brokers
        with client_of(first.address) as client:
            client.queue(IDLE_QUEUE, partitions=IDLE_PARTITIONS)
        wait_until_replicated(first)
        # A release may log an error if a shard that has just joined does not know all nodes yet.
        errors_of_release = [broker.logged_errors() for broker in brokers]

        with running_loads(release, brokers) as loads:
            for broker in brokers:
                wait_for_progress(loads)
                if broker is not first:
                    assert not has_new_level(first)
                broker.stop()
                wait_for_progress(loads)
                broker.start(CURRENT)
                wait_until(partial(is_ready, broker), "/readyz")
                wait_until_replicated(broker)
            wait_until(partial(has_new_level, first), "the new feature level")
            wait_for_progress(loads)
            finish(loads)

        wait_until(partial(every_shard_leads, brokers), "leaders on every shard")
        time.sleep(IDLE_S)  # polling could wake the Raft groups
        pid = first.ready()["shards"][1]["pid"]
        os.kill(pid, signal.SIGSTOP)
        try:
            publish_to_every_partition(second)
        finally:
            os.kill(pid, signal.SIGCONT)
        wait_until_replicated(second)
        assert [broker.logged_errors() for broker in brokers] == errors_of_release


def has_new_level(broker: Broker) -> bool:
    """Try a setting that needs the level."""
    try:
        with plait.blocking.connect(broker.address, deadline_s=2) as client:
            client.topic("deduplicated", dedup_window_ms=1_000)
    except (plait.Unavailable, plait.OutcomeUnknown):
        return False
    return True


def every_shard_leads(brokers: list[Broker]) -> bool:
    shards = {shard["node_id"] for broker in brokers for shard in broker.ready()["shards"]}
    with client_of(brokers[0].address) as client:
        partitions = client.describe(IDLE_QUEUE).details["partitions_detail"]
    return {partition["leader"] for partition in partitions} == shards


def publish_to_every_partition(broker: Broker) -> None:
    with plait.blocking.connect(broker.address, deadline_s=FAILOVER_S) as client:
        for each in client.list():
            if each.kind == "queue":
                destination = client.queue(each.name, create=False)
            else:
                destination = client.topic(each.name, create=False)
            for partition in range(destination.partitions):
                destination.publish(b"after the upgrade", partition=partition)


@pytest.mark.verify
@pytest.mark.parametrize("commit", RELEASES[2:-1])
def test_hosts_with_shards_upgrade_after_a_full_stop(tmp_path_factory, tmp_path, commit):
    release = extract_release(tmp_path_factory.mktemp("release"), commit)
    with three_nodes(release, tmp_path, shards="2", shard_port_offset="0") as brokers:
        addresses = ",".join(broker.address for broker in brokers)
        release.run("tests.compat.scenario", addresses, "before", "populate")
        for broker in brokers:
            broker.stop()
        for broker in brokers:
            broker.start(CURRENT)
        for broker in brokers:
            wait_until(partial(is_ready, broker), "/readyz")
        CURRENT.run("tests.compat.scenario", addresses, "before", "check")
