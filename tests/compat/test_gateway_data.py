"""What clients of all five protocols stored in a release is whole after an upgrade, and after a restore."""

from __future__ import annotations

import pytest

from tests.compat import gateways
from tests.compat.processes import CURRENT, FIXTURES, RELEASES
from tests.compat.recorded import load, unpack_data
from tests.sampling import sampled

pytestmark = pytest.mark.parametrize("release", RELEASES[1:])  # the first has only the native protocol


@pytest.mark.parametrize(
    "source", sampled(["gateways-wal", "gateways-flushed", "backup"], ["gateways-wal", "backup"])
)
def test_clients_of_every_protocol_continue(tmp_path, release, source):
    saved = load(release, "gateways")
    if source != "backup":
        unpack_data(tmp_path, release, source)
    with gateways.Node(CURRENT, tmp_path, gateways.REOPENED_AT_S, saved["access key"]) as node:
        if source == "backup":
            server = f"plait://admin:{gateways.PASSWORD}@{node.address}"
            CURRENT.run("plait", "restore", FIXTURES / release / source, "--server", server)
        gateways.check(node, saved)
        assert node.logged_errors() == []
