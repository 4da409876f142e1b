"""A worker's memory over many jobs, of which a tenth fail. PLAIT_WORKER_JOBS sets their number."""

import os
from pathlib import Path

import pytest

from tests.integration.worker.project import until

JOBS = int(os.environ.get("PLAIT_WORKER_JOBS", 50_000))
ROUNDS = 10
GROWTH_BYTES_MAX = 2 << 20
QUEUES = {"loop": 9, "thread": 9, "process": 2}
"""Each one's share of twenty jobs."""


def resident_bytes(pid):
    """Of a process and its children."""
    children = [each for file in Path(f"/proc/{pid}/task").glob("*/children") for each in file.read_text().split()]
    pages = sum(int(Path(f"/proc/{each}/statm").read_text().split()[1]) for each in (pid, *children))
    return pages * os.sysconf("SC_PAGE_SIZE")


@pytest.mark.verify
@pytest.mark.timeout(3_600)  # a million jobs
def test_memory_is_flat(project):
    project.write("""
    import logging

    logging.basicConfig(filename=os.devnull)

    def handle(job: dict[str, int], attempt: plait.Attempt):
        scratch = bytearray(50_000)
        if job["number"] % 10 == 0 and attempt.number == 1 or job["number"] % 1_000 == 0:
            raise OSError(len(scratch))

    async def on_loop(job: dict[str, int], attempt: plait.Attempt):
        handle(job, attempt)

    options = {"concurrency": 32, "max_attempts": 2, "backoff_s": 0.001, "timeout_s": 60}
    app.queue("loop", **options)(on_loop)
    app.queue("thread", pool="threads", **options)(handle)
    app.queue("process", **options)(handle)
    """)
    worker, sizes = project.start("--processes=1"), []
    for _ in range(ROUNDS):
        for _ in range(JOBS // ROUNDS // 5_000):
            for name, share in QUEUES.items():
                project.publish(*({"number": number} for number in range(250 * share)), queue=name)
            for name in QUEUES:
                jobs = project.client.queue(name)
                until(lambda: not jobs.backlog().records)  # noqa: B023
        sizes.append(resident_bytes(worker.pid))
    print("resident MiB:", [round(size / 2**20, 1) for size in sizes])
    assert sizes[-1] - sizes[2] < GROWTH_BYTES_MAX
