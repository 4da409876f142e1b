"""Periodic jobs with worker processes on three broker processes."""

import os
import subprocess
import sys
from datetime import datetime, timedelta
from itertools import pairwise

import anyio
import pytest

import plait
from plait.common.child_process import kill_and_reap
from tests.integration.brokers import NODES, ROOT, Brokers

WORKER = """
import os, sys, time
address, skew_s, crash = sys.argv[1], int(sys.argv[2]), sys.argv[3]
real_s, real_ns = time.time, time.time_ns
time.time, time.time_ns = lambda: real_s() + skew_s, lambda: real_ns() + skew_s * 10**9

from datetime import datetime
import plait

send_commit = plait.Transaction._send_commit

async def crash_at_commit(transaction):
    if crash == "after":
        await send_commit(transaction)
    os._exit(9)

if crash:
    plait.Transaction._send_commit = crash_at_commit
app = plait.Worker()

@app.cron("* * * * * *", catch_up=True)
def job(tick: datetime, message: plait.Leased):
    os.write(1, f"{message.offset} {tick.isoformat()}\\n".encode())

app.run(address)
"""


@pytest.mark.verify
async def test_each_tick_is_enqueued_once_through_crashes_and_failovers(tmp_path):
    brokers, workers, output = Brokers(tmp_path), [], tmp_path / "ticks"

    def start_worker(skew_s=0, crash=""):
        command = [sys.executable, "-c", WORKER, brokers.addresses, str(skew_s), crash]
        with output.open("ab") as ticks, (tmp_path / "log").open("ab") as log:
            workers.append(subprocess.Popen(command, cwd=ROOT, env=os.environ, stdout=ticks, stderr=log))
        return workers[-1]

    def enqueued():
        """Return the ticks by offset, because a redelivered message is still one message."""
        lines = map(str.split, output.read_text().splitlines())
        return [tick for _, tick in sorted({(int(at), datetime.fromisoformat(tick)) for at, tick in lines})]

    async def until(condition):
        with anyio.fail_after(90):
            while not condition():  # noqa: ASYNC110 - other processes set no event
                await anyio.sleep(0.02)

    async def wait_for_current_ticks():
        later = datetime.now().astimezone() + timedelta(seconds=2)
        await until(lambda: any(tick > later for tick in enqueued()))

    try:
        await brokers.start(*NODES)
        for skew_s in (0, 7_200, -90_000):
            start_worker(skew_s)
        await wait_for_current_ticks()
        async with plait.connect(brokers.addresses) as client:
            for name, crash in ("cron.job.timer", "before"), ("cron.job", "after"):
                leader = (await client.describe(name)).details["partitions_detail"][0]["leader"]
                brokers.kill(leader)
                await wait_for_current_ticks()
                await brokers.start(leader)
                for worker in workers:
                    worker.kill()
                await until(start_worker(crash=crash).poll)
                assert workers[-1].returncode == 9
                start_worker(7_200), start_worker(-90_000)
                await wait_for_current_ticks()
            assert not (await (await client.queue("cron.job.dead")).backlog()).records
        ticks = enqueued()
        assert {later - earlier for earlier, later in pairwise(ticks)} == {timedelta(seconds=1)}
        assert ticks[-1] <= datetime.now().astimezone()
    finally:
        brokers.kill_all()
        for worker in workers:
            kill_and_reap(worker)
