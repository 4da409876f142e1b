"""Measures one user's publish latency while another floods the broker, with and without a quota.

The flood runs in a process of its own: python -m plait.tools.bench.single.quota ADDRESS.
"""

from __future__ import annotations

import secrets
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median, quantiles

import anyio

import plait.blocking
from plait import connect
from plait.broker_process import BrokerFailed, BrokerProcess, environment
from plait.tools.bench.harness.results import Measurement
from plait.tools.bench.single.load import values
from plait.tools.bench.single.plan import TARGETS, WORKLOAD

INTERVAL_S = 0.004
"""The quiet user's pause between publishes."""
WARM_UP_S = 1.5
"""Lets the flood spend the burst that a quota allows."""
RECORD_BYTES = 100
NO_FLOOD = 0
FLOODS = {"quiet": NO_FLOOD, "flood under a quota": WORKLOAD.quota_bytes_per_s, "flood without a quota": None}
"""The flooding user's quota in each kind of round, in bytes per second. None means no limit."""


def measure_quota(folder: Path, scale: float) -> Iterator[Measurement]:
    """Measure the p99 latency for each of FLOODS, in alternating rounds to reduce noise. Raises BrokerFailed."""
    folder.mkdir()
    password = secrets.token_hex(16)
    (folder / "password").write_text(password)
    p99s_ms: dict[str, list[float]] = {label: [] for label in FLOODS}
    rates: dict[str, list[float]] = {label: [] for label in FLOODS}
    with (
        BrokerProcess(folder, ["--admin-password-file", str(folder / "password")]) as broker,
        plait.blocking.connect(broker.address, user="admin", password=password) as admin,
    ):
        for user in ("quiet", "flood"):
            admin.create_user(user, password)
            admin.grant(user, write=user, configure=user)
        # A flood without a quota comes last, because the disk is busy long after it.
        rounds = ["quiet", "flood under a quota"] * WORKLOAD.quota_rounds
        rounds += ["flood without a quota"] * WORKLOAD.quota_rounds
        for label in rounds:
            limit = FLOODS[label]
            has_flood = limit != NO_FLOOD
            admin.set_quota("user", "flood", publish_bytes_per_s=limit if has_flood else None)
            flooded = admin.topic("flood")
            with _flooding(broker.address, password, has_flood):
                began_s = time.perf_counter()
                before = _records(admin)
                count = max(100, round(WORKLOAD.quota_publishes * scale))
                p99s_ms[label].append(anyio.run(_p99_ms, broker.address, password, count))
                rates[label].append((_records(admin) - before) / (time.perf_counter() - began_s))
            admin.delete(flooded.name)
    for label, results_ms in p99s_ms.items():
        note = f"the flood stored {median(rates[label]):,.0f} records/s" if FLOODS[label] != NO_FLOOD else ""
        yield Measurement(what=f"publish p99, {label}", measured=median(results_ms), unit="ms", note=note)
    yield Measurement(
        what="p99 with the flood under a quota / quiet",
        measured=median(p99s_ms["flood under a quota"]) / median(p99s_ms["quiet"]),
        unit="",
        target=TARGETS.quota_slowdown,
        at_most=True,
    )


def _records(admin: plait.blocking.Client) -> int:
    return sum(partition["end"] for partition in admin.describe("flood").details["partitions_detail"])


async def _p99_ms(address: str, password: str, count: int) -> float:
    latencies_s = []
    async with connect(address, user="quiet", password=password) as client:
        topic = await client.topic("quiet")
        for _ in range(1 + count):
            began_s = time.perf_counter()
            await topic.publish(bytes(RECORD_BYTES))
            latencies_s.append(time.perf_counter() - began_s)
            await anyio.sleep(INTERVAL_S)
    percentiles_s = quantiles(latencies_s[1:], n=100)  # the first publish only warms up
    p99_s = percentiles_s[-1]  # `quantiles` returns the 1st to the 99th
    return p99_s * 1_000


@contextmanager
def _flooding(address: str, password: str, is_on: bool) -> Iterator[None]:
    if not is_on:
        yield
        return
    command = [sys.executable, "-m", "plait.tools.bench.single.quota", address]
    variables = environment({"PLAIT_USER": "flood", "PLAIT_PASSWORD": password})
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=variables) as process:
        try:
            assert process.stdout is not None, "the process was opened with a pipe"
            process.stdout.readline()  # waits until `_flood` prints "connected"
            time.sleep(WARM_UP_S)
            yield
            if process.poll() is not None:
                raise BrokerFailed(f"the flooding client exited with code {process.returncode}")
        finally:
            process.kill()


async def _flood(address: str) -> None:
    payloads = values(RECORD_BYTES)
    async with connect(address) as client, (await client.topic("flood")).producer() as producer:
        print("connected", flush=True)
        while True:
            for value in payloads:
                await producer.send(value)


if __name__ == "__main__":
    anyio.run(_flood, sys.argv[1])
