"""The last release's and current processes take turns at one archive."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import pytest

from tests.compat import numbered
from tests.compat.archives import Archive, reported_errors, wait_until_archived, wait_until_tiered
from tests.compat.internals import FEATURES
from tests.compat.load_processes import finish, running_loads, wait_for_progress
from tests.compat.processes import CURRENT, LAST_RELEASE, Broker, Version, extract_release, wait_until
from tests.compat.readiness import is_ready, wait_until_replicated
from tests.compat.scenario import client_of
from tests.compat.three_nodes import three_nodes

pytestmark = pytest.mark.verify
TOPICS = ("released.events", "current.events")
"""The topics of the two load programs."""


@pytest.fixture(scope="module")
def release(tmp_path_factory) -> Version:
    return extract_release(tmp_path_factory.mktemp("release"), LAST_RELEASE)


def test_rolling_upgrade_and_rollback_with_tiered_topics_under_load(release, tmp_path):
    archive = Archive(CURRENT, tmp_path)
    with three_nodes(release, tmp_path, **archive.settings) as brokers, running_loads(release, brokers) as loads:
        # The running node with the lowest id archives, so the archiver changes its version several times.
        first, second, third = sorted(brokers, key=lambda broker: broker.ready()["node_id"])

        def wait_for_tiering(broker: Broker) -> None:
            wait_for_progress(loads)
            for topic in TOPICS:
                wait_until_tiered(broker, topic)

        def restart(broker: Broker, version: Version) -> None:
            broker.stop()
            wait_for_tiering(second if broker is first else first)
            broker.start(version)
            wait_until(partial(is_ready, broker), "/readyz")
            wait_until_replicated(broker)
            wait_until_archived(broker)
            wait_for_tiering(broker)

        wait_for_progress(loads)
        for topic in TOPICS:
            release.run("plait", "topic", "set", topic, "local_retention_ms=1ms", "--server", first.address)
        wait_for_tiering(first)

        for version in (CURRENT, release):
            restart(first, version)
            restart(second, version)
        Archive(release, tmp_path).restore("--check")
        after_rollback = records(first)

        for broker in (first, second, third):
            restart(broker, CURRENT)
        finish(loads)
        wait_until_archived(first)
        confirmed = records(first)
        for topic in TOPICS:
            assert after_rollback[topic].items() < confirmed[topic].items()
        assert reported_errors(first) == []
        assert [line for broker in brokers for line in broker.logged_errors()] == []

        third.stop()
        third.start(release)
        refusal = f"but the cluster uses {FEATURES}|a newer version of Plait has written it"  # whichever is first
        with pytest.raises(AssertionError, match=refusal):
            third.ready()

    with Broker(CURRENT, tmp_path / "restored") as restored:
        archive.restore("--server", restored.address)
        assert records(restored) == confirmed


def records(broker: Broker) -> dict[str, numbered.Contents]:
    with client_of(broker.address) as client:
        return {topic: numbered.stored(client, topic) for topic in TOPICS}


def test_released_commands_back_up_and_restore_current_brokers(release, tmp_path):
    check_backup_and_restore(Archive(release, tmp_path), CURRENT, tmp_path)


@pytest.mark.parametrize("kind", ["directory", "archive"])
def test_released_commands_carry_entries_that_they_do_not_know(release, tmp_path, kind):
    backup = tmp_path / "backup"
    backup.mkdir()
    target = backup.as_uri() if kind == "archive" else backup
    (tmp_path / "password").write_text("with two hashes")

    def apply(broker, **sections):
        file = tmp_path / "definitions.json"
        file.write_text(json.dumps({"owner": "team", "users": {"app": {"password_file": "password"}}, **sections}))
        report = CURRENT.run("plait", "apply", file, "--prune", "--force", "--json", "--server", broker.address)
        return [(change["action"], change["place"][-1]) for change in json.loads(report)["changes"]]

    with Broker(CURRENT, tmp_path / "source") as source:
        apply(source, queues={"owned": {}})
        release.run("plait", "backup", target, "--server", source.address)
    with Broker(CURRENT, tmp_path / "restored") as restored:
        release.run("plait", "restore", target, "--server", restored.address)
        assert apply(restored) == [("delete", "owned")]


def test_current_commands_back_up_a_released_broker(release, tmp_path):
    check_backup_and_restore(Archive(CURRENT, tmp_path), release, tmp_path)


def check_backup_and_restore(archive: Archive, source_version: Version, folder: Path) -> None:
    """The source tiers to an archive of its own, so `archive` is a second copy with all records."""
    (folder / "own").mkdir()
    own = Archive(source_version, folder / "own")
    with Broker(source_version, folder / "source", **own.settings) as source:
        numbered.create(source)
        count = 0
        for _ in range(2):
            count = numbered.publish_round(source, count)
            wait_until_tiered(source, numbered.TIERED)
            archive.backup("--server", source.address)
    with Broker(CURRENT, folder / "restored") as restored:
        archive.restore("--server", restored.address)
        assert numbered.checked_count(restored) == count
