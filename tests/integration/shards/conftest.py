from __future__ import annotations

import pytest

from tests.integration.shards.hosts import Host


@pytest.fixture
def new_host(tmp_path):
    hosts = []

    def new(*flags):
        hosts.append(Host(tmp_path / f"host-{len(hosts)}", *flags))
        return hosts[-1]

    yield new
    for host in hosts:
        host.kill()
        assert "Traceback" not in host.log
