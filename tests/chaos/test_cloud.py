"""The delays of a profile take effect. Only lower bounds are timed, which a busy machine cannot break."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
import trio

from tests.chaos.cloud.c_programs import can_compile
from tests.chaos.cloud.disk_speed import DiskSpeed
from tests.chaos.cloud.profiles import Profile
from tests.unit.chaos.test_wires import wired

TIME_SYNC = """
import os, resource, time
with open("file", "wb", buffering=0) as file:
    file.write(bytes(200_000))
    began_s = time.monotonic()
    os.fdatasync(file.fileno())
    print(time.monotonic() - began_s, resource.getrusage(resource.RUSAGE_SELF).ru_oublock)
"""


@pytest.mark.skipif(not can_compile(), reason="needs Linux and a C compiler")
def test_sync_waits_for_the_bandwidth_and_the_latency(tmp_path: Path) -> None:
    speed = DiskSpeed(tmp_path, Profile(sync_ms=100))
    with speed.capped(mb_per_s=2):
        output = subprocess.check_output([sys.executable, "-c", TIME_SYNC], cwd=tmp_path, env=speed.variables)
    elapsed_s, blocks = map(float, output.split())
    if not blocks:
        pytest.skip("this file system does not count writes")
    assert elapsed_s >= 0.2


async def test_slow_link_delivers_all_bytes_in_order_before_the_end() -> None:
    async with wired() as (wires, near, far):
        with wires.slowed("n2", round_trip_s=0.2):
            began_s = trio.current_time()
            for number in range(100):
                await near.send_all(bytes([number]))
            await near.aclose()
            received = await far.receive_some()
            assert trio.current_time() - began_s >= 0.1
            while len(received) < 100:
                received += await far.receive_some()
            assert received == bytes(range(100))
            with pytest.raises(trio.BrokenResourceError):
                await far.receive_some()
