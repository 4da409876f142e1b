"""The hosts of --profile, and the Plait side of --slow-hosts."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.chaos.cloud.profiles import PROFILES
from tests.compare import install
from tests.compare.hosts import running_cloud
from tests.compare.network import isolate

pytestmark = [
    pytest.mark.verify,
    pytest.mark.skipif(
        os.geteuid() != 0 or not Path("/dev/net/tun").exists(), reason="needs root and TUN devices"
    ),
]


def round_trip_ms(ip: str, timeout_s: float = 60) -> float:
    began_s = time.monotonic()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((ip, 1), timeout_s)
    return (time.monotonic() - began_s) * 1_000


def test_links_are_delayed_counted_and_cut(tmp_path):
    def check():
        isolate()
        with running_cloud(tmp_path / "hosts", 2, PROFILES["regions"]) as cloud:
            with cloud.slow_link(0, 200):
                assert round_trip_ms(cloud.ip(0)) >= 200
            assert cloud.bytes_between_zones() == 0
            assert round_trip_ms(cloud.ip(1)) >= 40
            assert cloud.bytes_between_zones() > 0
            cloud.network.set_cut(cloud.network.clients, 1, True)
            with pytest.raises(TimeoutError):
                round_trip_ms(cloud.ip(1), timeout_s=0.5)

    with ThreadPoolExecutor(1) as thread:  # only this thread leaves the tests' network
        thread.submit(check).result()


@pytest.mark.parametrize("broker", ["plait", "plait-amqp"])
def test_slow_host_row_runs_on_plait(broker):
    command = [sys.executable, "-m", "tests.compare.slow_hosts", "--python", sys.executable, "--scale", "0.02"]
    table = subprocess.check_output([*command, "--brokers", broker, "--rows", "cpu"], cwd=install.ROOT, text=True)
    assert "leaderships" in table
