"""The lost-quorum runbook of docs/operations/disaster-recovery.md, with real processes."""

from __future__ import annotations

import json
import subprocess
from itertools import islice

import pytest

from plait import NotFound
from tests.compat.processes import CURRENT, RELEASES, TIMEOUT_S, Broker, extract_release, wait_until
from tests.compat.scenario import client_of, read, take
from tests.compat.survivor import VALUES, populate
from tests.compat.three_nodes import three_nodes
from tests.integration.clusters import free_port


def recover(folder, *flags):
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with CURRENT.spawn("plait", "recover", "--data", folder / "data", *flags, **pipes) as process:
        output, errors = process.communicate(timeout=TIMEOUT_S)
    return process.returncode, output + errors


def is_replicated(client) -> bool:
    partitions = [
        each for name in ("jobs", "events") for each in client.describe(name).details["partitions_detail"]
    ]
    return all(len(each["replicas"]) == 3 for each in partitions)


@pytest.mark.verify
@pytest.mark.parametrize("release", RELEASES[:-1])
def test_survivor_of_an_older_release_keeps_its_data_and_refuses_the_old_nodes(tmp_path, release):
    """The current SDK refuses these releases, so no client stays connected, as one does in the next test."""
    version = extract_release(tmp_path, release)
    folder = tmp_path / "node-2"
    with three_nodes(version, tmp_path) as (first, survivor, third):
        first.ready(), survivor.ready(), third.ready()
        third.stop()  # from here on, every acknowledged write is on the survivor
        version.run("tests.compat.survivor", survivor.address)
        first.__exit__()
        survivor.__exit__()
        assert recover(folder, "--yes")[0] == 0
        settings = {"peer": survivor.settings["peer"], "cluster_secret": "compatibility-test"}
        with Broker(CURRENT, folder, **settings) as recovered, client_of(recovered.address) as client:
            assert read(client.topic("events")) == [*VALUES, b"committed"]
            assert take(client.queue("jobs").consume(), 4) == VALUES[2:]
            with client.topic("events").subscribe("audit") as subscription:
                assert next(subscription).offset == 3
            first.start(version)
            first.wait()
            assert "replaced with `plait recover`" in (tmp_path / "node-1" / "log").read_text()
            assert recovered.logged_errors() == []


@pytest.mark.verify
@pytest.mark.parametrize("release", ["current", RELEASES[-1]])
def test_survivor_becomes_a_cluster_that_new_nodes_join_and_old_ones_cannot(tmp_path, release):
    version = CURRENT if release == "current" else extract_release(tmp_path, release)
    folder = tmp_path / "node-2"
    with three_nodes(version, tmp_path) as (first, survivor, third):
        addresses = survivor.ready() | {"peer": survivor.settings["peer"]}
        first.ready(), third.ready()
        third.stop()  # from here on, every acknowledged write is on the survivor
        with client_of(survivor.address) as client:
            populate(client)
            jobs, events = client.queue("jobs"), client.topic("events")
            reader = events.read(from_="beginning").__enter__()
            assert next(reader).value == VALUES[0]
            held = jobs.consume().__enter__()
            assert next(held).value == VALUES[2]
            first.__exit__()

            code, output = recover(folder, "--yes")
            assert (code, "is in use" in output) == (1, True)
            survivor.__exit__()
            code, output = recover(folder)
            assert (code, "may lose messages; pass --yes" in output, "later writes" in output) == (2, True, True)
            code, output = recover(folder, "--dry-run", "--json")
            plan = json.loads(output)
            assert (plan["removed_nodes"], plan["old_files"]) == ([1, 3], None)
            assert {each["name"]: each["messages"] for each in plan["topics"]} == {"jobs": 4, "events": 7}
            assert recover(folder, "--yes")[0] == 0

            secret = {"cluster_secret": "compatibility-test"}
            with Broker(
                CURRENT, folder, native=addresses["native"], peer=addresses["peer"], **secret
            ) as recovered:
                assert recovered.ready()["cluster_id"] != addresses["cluster_id"]
                jobs.publish(b"after")  # the client reconnects
                assert {next(held).value for _ in range(2)} <= {*VALUES[2:], b"after"}
                with pytest.raises(NotFound, match="open a new reader"):
                    list(islice(reader, 100))
                held.__exit__(None, None, None)

                for old in (first, third):
                    old.start(version)
                for number, old in ((1, first), (3, third)):
                    old.wait()
                    assert "replaced with `plait recover`" in (tmp_path / f"node-{number}" / "log").read_text()

                join = {"join": addresses["peer"], **secret}
                with (
                    Broker(CURRENT, tmp_path / "node-4", peer=f"127.0.0.1:{free_port()}", **join) as fourth,
                    Broker(CURRENT, tmp_path / "node-5", peer=f"127.0.0.1:{free_port()}", **join) as fifth,
                ):
                    fourth.ready(), fifth.ready()
                    wait_until(lambda: is_replicated(client), "three replicas")
                    assert recovered.logged_errors() == []
                    CURRENT.run("plait", "node", "remove", "2", "--server", fourth.address)
                    assert recovered.wait() == 0
                    with client_of(fourth.address) as other:
                        assert read(other.topic("events")) == [*VALUES, b"committed"]
                        assert sorted(take(other.queue("jobs").consume(), 5)) == [*VALUES[2:], b"after"]
                        with other.topic("events").subscribe("audit") as subscription:
                            assert next(subscription).offset == 3
