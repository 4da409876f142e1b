"""Mirrors that a release left in progress continue after the upgrade, and lose and repeat nothing."""

from __future__ import annotations

import json

import pytest

from tests.compat import mirrors
from tests.compat.processes import CURRENT, RELEASES, TIMEOUT_S, Version, extract_release
from tests.compat.recorded import REOPENED_AT_S, load, unpack_data
from tests.mirror.kafka_clients import Kafka

WITH_MIRRORS = RELEASES[4:]
NEW = range(6, 8)
"""The numbers that are published after the upgrade."""

pytestmark = [pytest.mark.verify, pytest.mark.parametrize("release", WITH_MIRRORS)]


@pytest.fixture
def current() -> Version:
    return CURRENT.at(REOPENED_AT_S)


def test_names_keep_their_routes_and_locks(tmp_path, release, current):
    with mirrors.migration(current, unpack_data(tmp_path, release, "mirrors")) as brokers:
        status = json.loads(brokers.run("status", "--json"))
        assert routes(status) == routes(load(release, "mirrors").values())
        assert {row["state"] for row in status} == {"stopped"}

        assert Kafka(brokers.plait.ready()["kafka"]).send("in-kafka", NEW) != []
        with pytest.raises(AssertionError, match="run `plait mirror finish` first"):
            brokers.run("to", *brokers.link("redis", "in-redis"), "--once")


def routes(status) -> dict[str, tuple[str, str]]:
    return {row["name"]: (row["direction"], row["url"]) for row in status}


@pytest.mark.parametrize("protocol", mirrors.PROTOCOLS)
def test_mirrors_continue_and_finish(tmp_path, release, current, protocol):
    with mirrors.migration(current, unpack_data(tmp_path, release, "mirrors")) as brokers:
        continue_and_finish(brokers, protocol)


def test_released_mirrors_continue_with_current_brokers(tmp_path_factory, tmp_path, release, current):
    if release != RELEASES[-1]:
        pytest.skip("only the last release's programs are supported")
    released = extract_release(tmp_path_factory.mktemp("release"), release).at(REOPENED_AT_S)
    with mirrors.migration(current, unpack_data(tmp_path, release, "mirrors")) as brokers:
        for protocol in mirrors.PROTOCOLS:
            continue_and_finish(mirrors.Migration(released, brokers.plait, brokers.old), protocol)


def continue_and_finish(brokers: mirrors.Migration, protocol: str) -> None:
    numbers = [*mirrors.COPIED, *mirrors.LAGGING, *NEW]
    for direction, prefix in mirrors.PREFIXES.items():
        name = f"{prefix}-{protocol}"
        # The old broker has other ports than when it was recorded, and only Kafka's topics have an ID.
        flags = () if protocol == "kafka" else ("--force",)
        with brokers.mirroring(direction, protocol, name, *flags) as mirror:
            mirrors.send(brokers.source(direction), protocol, name, NEW)
            brokers.wait_until_copied(direction, name, len(numbers), mirror)
            brokers.run("finish", name, "--quiet-for", "500ms")
            assert mirror.wait(TIMEOUT_S) == 0
        assert brokers.status(name)["state"] == "finished"
        assert mirrors.receive(brokers.target(direction), protocol, name) == numbers
    assert brokers.plait.logged_errors() == []
