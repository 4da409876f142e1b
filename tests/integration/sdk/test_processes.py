"""The SDK in real processes: exit, fork, gunicorn, uvicorn and pytest-asyncio."""

from __future__ import annotations

import http.client
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PREAMBLE = """
import asyncio, gc, multiprocessing, os, signal, sys
import plait, plait.blocking
WHERE = dict(address=os.environ["ADDRESS"], namespace=os.environ["NAMESPACE"])
"""


@pytest.fixture
def python(plait_broker, tmp_path):
    """Start Python in a folder where `app.py` has the given source."""
    started = []

    def start(source, *arguments, **options):
        (tmp_path / "app.py").write_text(PREAMBLE + source)
        variables = {"ADDRESS": plait_broker.address, "NAMESPACE": plait_broker.namespace, "PYTHONPATH": str(ROOT)}
        process = subprocess.Popen(
            [sys.executable, "-W", "ignore::DeprecationWarning", *(arguments or ["app.py"])],
            cwd=tmp_path,
            env=os.environ | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            **options,
        )
        started.append(process)
        return process

    yield start
    for process in started:
        process.terminate()
        process.wait(60)
        process.stdout.close()


def finish(process):
    output = process.communicate(timeout=60)[0]
    assert process.returncode == 0, output
    return output


def values(broker, name="jobs"):
    with broker.connect_blocking() as client:
        queue = client.queue(name)
        consumer = queue.consume(prefetch=1000)
        return sorted(next(consumer).value.decode() for _ in range(queue.backlog().records))


def test_exit_flushes_records_and_acks(python, plait_broker):
    program = """
client = plait.blocking.connect(**WHERE)
jobs = client.queue("jobs")
jobs.publish(b"acked")
next(jobs.consume()).ack_soon()
jobs.producer(linger_ms=60_000).send(b"buffered")
"""
    assert finish(python(program)) == ""
    assert values(plait_broker) == ["buffered"]


def test_exit_does_not_wait_for_a_broker_that_stopped_answering(python, plait_broker_process):
    program = f"""
plait.client.client.CLOSE_S = 0.1
producer = plait.blocking.connect(**WHERE, deadline_s=600).queue("jobs").producer()
os.kill({plait_broker_process.process.pid}, signal.SIGSTOP)
producer.send(b"unconfirmed")
"""
    try:
        assert "before the broker confirmed 1 record for" in finish(python(program))
    finally:
        plait_broker_process.process.send_signal(signal.SIGCONT)


def test_forked_children_reconnect_and_leave_the_parent_alone(python, plait_broker):
    program = """
with plait.blocking.connect(**WHERE) as client:
    jobs, work = client.queue("jobs"), client.queue("work")
    jobs.publish(b"parent 1")
    work.publish(b"leased")
    with jobs.producer(linger_ms=60_000) as producer, work.consume() as consumer:
        message = next(consumer)
        producer.send(b"parent 2")
        if os.fork() == 0:
            jobs.publish(b"child 1")
            producer.send(b"child 2")
            for use in (message.ack, message.ack_soon, consumer.__next__):
                try:
                    use()
                except plait.Closed as error:
                    assert "parent process" in str(error)
                else:
                    print("used", use)
            producer.flush()
            gc.collect()
            sys.exit()
        assert os.wait()[1] == 0
        if os.fork() == 0:
            sys.exit()
        assert os.wait()[1] == 0
        child = multiprocessing.get_context("fork").Process(target=producer.send, args=[b"child 3"])
        child.start()
        child.join()
        message.ack()
        jobs.publish(b"parent 3")
    assert client._inner._connection.incarnation == 1
"""
    assert finish(python(program)) == ""
    assert values(plait_broker) == [f"{who} {number}" for who in ("child", "parent") for number in (1, 2, 3)]
    assert values(plait_broker, "work") == []


def test_child_does_not_keep_the_leases_of_a_killed_parent(python, plait_broker):
    program = """
jobs = plait.blocking.connect(**WHERE).queue("jobs", lease_ms=600_000)
jobs.publish(b"leased")
consumer = jobs.consume()
next(consumer)
if os.fork() == 0:
    sys.stdin.read()
    os._exit(0)
os.kill(os.getpid(), signal.SIGKILL)
"""
    process = python(program, stdin=subprocess.PIPE)
    with process.stdin, plait_broker.connect_blocking() as client:
        assert process.wait(60) == -signal.SIGKILL
        assert next(client.queue("jobs").consume(idle_timeout_s=8)).deliveries == 2


def test_async_client_refuses_use_after_a_fork(python, plait_broker):
    program = """
loop = asyncio.new_event_loop()
async def start():
    return await (await plait.connect(**WHERE)).queue("jobs")
jobs = loop.run_until_complete(start())
if os.fork() == 0:
    try:
        asyncio.run(jobs.publish(b"child"))
    except RuntimeError as error:
        print(error, flush=True)
    os._exit(0)
os.wait()
loop.run_until_complete(jobs.publish(b"parent"))
loop.run_until_complete(jobs._client.close())
"""
    assert "before the process forked" in finish(python(program))
    assert values(plait_broker) == ["parent"]


WSGI = """
jobs = plait.blocking.connect(**WHERE).queue("jobs")
producer = jobs.producer(linger_ms=60_000)

def app(environ, start_response):
    jobs.publish(b"published")
    producer.send(b"buffered")
    start_response("200 OK", [])
    return []
"""
ASGI = """
from contextlib import asynccontextmanager
from fastapi import FastAPI, Request

@asynccontextmanager
async def lifespan(app):
    client = await plait.connect(**WHERE)
    jobs = await client.queue("jobs")
    yield {"jobs": jobs, "producer": jobs.producer(linger_ms=60_000)}
    await client.close()

app = FastAPI(lifespan=lifespan)

@app.post("/")
async def create(request: Request):
    await request.state.jobs.publish(b"published")
    await request.state.producer.send(b"buffered")
"""


@pytest.mark.verify
@pytest.mark.parametrize(
    ("source", "command"),
    [(WSGI, "gunicorn --preload --workers 2 --bind fd://{} app:app"), (ASGI, "uvicorn --fd {} app:app")],
    ids=["gunicorn", "uvicorn"],
)
def test_web_server_publishes_and_flushes_on_sigterm(python, plait_broker, tmp_path, monkeypatch, source, command):
    for variable in ("HOME", "XDG_RUNTIME_DIR"):  # where gunicorn puts its control socket
        monkeypatch.setenv(variable, str(tmp_path))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        server = python(source, "-m", *command.format(listener.fileno()).split(), pass_fds=[listener.fileno()])
    for _ in range(6):
        connection = http.client.HTTPConnection(*address, timeout=60)
        connection.request("POST", "/")
        assert connection.getresponse().status == 200
        connection.close()
    server.terminate()
    assert "Traceback" not in server.communicate(timeout=60)[0]
    assert values(plait_broker) == ["buffered"] * 6 + ["published"] * 6


@pytest.mark.verify  # the example in the web applications guide covers `async with`
def test_pytest_asyncio_fixtures(python, plait_broker):
    program = """
import pytest, pytest_asyncio

@pytest_asyncio.fixture
async def in_block():
    async with plait.connect(**WHERE) as client:
        yield client

@pytest_asyncio.fixture
async def awaited():
    client = await plait.connect(**WHERE)
    yield client
    await client.close()

@pytest.mark.asyncio
async def test_publish(in_block, awaited):
    for client in (in_block, awaited):
        await (await client.queue("jobs")).publish(b"one")
"""
    assert "1 passed" in finish(python(program, "-m", "pytest", "-q", "-p", "no:cacheprovider", "app.py"))
    assert values(plait_broker) == ["one", "one"]
