"""What clients of all five protocols stored in a release is whole after an upgrade, and after a restore."""

from __future__ import annotations

import pytest

from tests.compat import gateways, tenants
from tests.compat.processes import CURRENT, FIXTURES, RELEASES
from tests.compat.recorded import load, unpack_data
from tests.sampling import sampled

WITH_GATEWAYS, WITH_TENANTS = RELEASES[1:], RELEASES[2:]
CASES = [f"{release} {source}" for release in WITH_GATEWAYS for source in ("wal", "flushed", "backup")]
CASES += [f"{release} shards" for release in WITH_TENANTS]


@pytest.mark.parametrize(
    "case", sampled(CASES, ["e57d41de wal", "e57d41de backup", "8c70b11f backup", "8c70b11f shards"])
)
def test_clients_of_every_protocol_continue(tmp_path, case):
    release, source = case.split()
    saved, shards = load(release, "gateways"), 1
    if source == "shards":
        saved, shards = saved["shards"], 2
    if source != "backup":
        unpack_data(tmp_path, release, f"gateways-{source}")
    with gateways.Node(CURRENT, tmp_path, gateways.REOPENED_AT_S, saved["access key"], shards) as node:
        if source == "backup":
            server = f"plait://admin:{gateways.PASSWORD}@{node.address}"
            CURRENT.run("plait", "restore", FIXTURES / release / source, "--server", server)
        gateways.check(node, saved)
        if release in WITH_TENANTS:
            tenants.check(node)
        assert node.logged_errors() == []
