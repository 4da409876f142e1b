"""What clients of all five protocols stored in a release is whole after an upgrade, and after a restore."""

from __future__ import annotations

import pytest

from tests.compat import administration, delivery_order, gateways, tenants
from tests.compat.archives import WITH_ARCHIVES, Archive
from tests.compat.processes import CURRENT, FIXTURES, RELEASES
from tests.compat.recorded import load, unpack_data
from tests.sampling import sampled

pytestmark = pytest.mark.slow

WITH_GATEWAYS = RELEASES[1:]
WITH_TENANTS = RELEASES[2:]
WITH_ADMINISTRATION = RELEASES[3:]
WITH_DELIVERY_ORDER = RELEASES[4:]
CASES = [f"{release} {source}" for release in WITH_GATEWAYS for source in ("wal", "flushed", "backup")]
CASES += [f"{release} shards" for release in WITH_TENANTS]
CASES += [f"{release} archive" for release in WITH_ARCHIVES]


@pytest.mark.parametrize("case", sampled(CASES, ["e57d41de wal", "c317a611 archive"]))
def test_clients_of_every_protocol_continue(tmp_path, case):
    release, source = case.split()
    saved, shards = load(release, "gateways"), 1
    if source == "shards":
        saved, shards = saved["shards"], 2
    if source != "backup":
        unpack_data(tmp_path, release, f"gateways-{source}")
    with gateways.Node(CURRENT, tmp_path, gateways.REOPENED_AT_S, saved["access key"], shards) as node:
        if source == "backup":
            CURRENT.run(
                "plait", "restore", FIXTURES / release / source, "--no-pause-expiry", "--server", node.admin_url
            )
        if source == "archive":
            Archive(CURRENT, tmp_path).restore("--no-pause-expiry", "--server", node.admin_url)
        gateways.check(node, saved)
        if release in WITH_TENANTS:
            tenants.check(node)
        if release in WITH_ADMINISTRATION:
            administration.check(node, CURRENT, saved)
        if release in WITH_DELIVERY_ORDER:
            delivery_order.check(node)
        assert node.logged_errors() == []
