"""`plait recover` keeps every kind of state in a data directory of the release."""

from __future__ import annotations

import json

import pytest

from tests.compat import scenario
from tests.compat.processes import CURRENT, RELEASES, Broker
from tests.compat.recorded import NAMESPACES, REOPENED_AT_S, unpack_data


@pytest.mark.verify
@pytest.mark.parametrize("release", RELEASES)
def test_recovery_keeps_all_state_and_aborts_the_open_transaction(tmp_path, release):
    data = unpack_data(tmp_path, release) / "data"
    for name in ("node.a", "node.b"):
        (data / name).unlink()
    report = json.loads(CURRENT.run("plait", "recover", "--data", data, "--yes", "--json", "--skip-peer-check"))
    aborted = {each["name"] for each in report["topics"] if each["aborted_messages"]}
    assert aborted == {f"{namespace}.uncommitted" for namespace in NAMESPACES}
    with Broker(CURRENT.at(REOPENED_AT_S), tmp_path) as broker:
        for namespace in NAMESPACES:
            with scenario.client_of(broker.address, namespace) as client:
                scenario.check(client)
                assert client.describe_transaction("open")["state"] == "aborted"
                client.topic("uncommitted").publish(b"new")
                assert scenario.read(client.topic("uncommitted")) == [b"new"]
                assert len(scenario.take(client.queue("locked").consume(), 1)) == 1
        assert broker.logged_errors() == []
