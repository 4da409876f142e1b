"""What a handler gets for each parameter, and which options a decorator takes."""

import subprocess
import sys
import threading
from dataclasses import dataclass, fields
from datetime import datetime

import anyio
import pytest

import plait
import plait.blocking
from cluster.model.topic_settings import QueueSettings
from plait.worker.options import HandlerOptions, QueueOptions
from tests.integration.brokers import ROOT
from tests.integration.worker.serving import serving, until


@dataclass
class Job:
    number: int


async def test_parameter_with_a_default_keeps_it(client):
    app, seen = plait.Worker(), {}

    @app.queue("jobs")
    def handle(job: Job, dry_run: bool = False, attempt: plait.Attempt | None = None, *, limit=5):
        seen["job"] = job, dry_run, attempt.number, limit

    @app.cron("* * * * * *")
    def clean(days: int = 30, dry_run=False, tick=None):
        seen["tick"] = days, dry_run, type(tick)

    await (await client.queue("jobs")).publish(Job(1))
    async with serving(app, client):
        await until(lambda: len(seen) == 2)
    assert seen == {"job": (Job(1), False, 1, 5), "tick": (30, False, datetime)}


async def test_handler_that_would_never_get_its_payload_is_refused(client):
    app = plait.Worker()

    @app.queue("jobs")
    def handle(job: Job | None = None): ...

    with pytest.raises(plait.SettingInvalid, match="gets no payload, because 'job' keeps its default"):
        await app.serve(client)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_sync_handlers_share_the_worker_s_connection_as_a_blocking_client(plait_broker, backend):
    """Bogdanp/dramatiq#558: sending from jobs opened connections until the ports ran out."""
    app, all_started = plait.Worker(), threading.Barrier(4)

    @app.queue("jobs", concurrency=4, max_attempts=1)
    def handle(job: Job, message: plait.blocking.Leased, client: plait.blocking.Client):
        all_started.wait()
        results = client.queue("results")
        results.publish(job)
        with results.producer() as producer:
            producer.send(job)
        with client.transaction(f"job-{job.number}") as transaction:
            transaction.publish(results, job)
            transaction.ack(message)
        client.close()  # the others still need it

    async def main():
        async with plait_broker.connect() as client, serving(app, client):
            jobs, results = await client.queue("jobs"), await client.queue("results")
            await jobs.publish_many([Job(number) for number in range(8)])
            async with results.consume() as consumer:
                numbers = [(await anext(consumer)).json(Job).number for _ in range(24)]
            assert sorted(numbers) == sorted([*range(8)] * 3)

    anyio.run(main, backend=backend)


@pytest.mark.parametrize(
    ("wrong", "right"),
    [("max_retries", "max_attempts"), ("time_limit", "timeout_s"), ("concurency", "concurrency")],
)
def test_error_names_the_right_option(wrong, right):
    app = plait.Worker()
    with pytest.raises(plait.SettingInvalid, match=f"Did you mean {right}"):
        app.queue("jobs", **{wrong: 3})
    with pytest.raises(plait.SettingInvalid, match=f"Did you mean {right}"):
        app.subscription("orders", "payment", **{wrong: 3})


def test_queue_options_are_the_broker_s_settings():
    settings = {each.name for each in fields(QueueSettings)} - HandlerOptions.__optional_keys__
    assert QueueOptions.__optional_keys__ - HandlerOptions.__optional_keys__ == settings | {"create"}


@pytest.mark.verify
def test_mypy_rejects_a_misspelt_or_mistyped_option(tmp_path):
    lines = [
        "import plait",
        "app = plait.Worker()",
        'app.queue("a", concurrency=2, lease_ms=1_000, timeout_s=1.5, pool="processes")',
        'app.queue("b", max_retries=3)',
        'app.queue("c", concurrency="8")',
        'app.queue("d", overflow="drop")',
        'app.subscription("e", "f", lease=3)',
        'app.cron("* * * * *", concurrency=2)',
    ]
    (tmp_path / "tasks.py").write_text("\n".join(lines))
    command = [sys.executable, "-m", "mypy", str(tmp_path / "tasks.py")]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    assert [int(line.split(":")[1]) for line in output.splitlines() if ": error:" in line] == [4, 5, 6, 7, 8]
