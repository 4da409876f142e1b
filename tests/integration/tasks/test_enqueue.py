"""Declaring tasks and enqueuing their jobs."""

import asyncio
import dataclasses
import json
import subprocess
import sys
import threading
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID, uuid4

import pika
import pydantic
import pytest
import trio

import plait
from tests.integration.brokers import ROOT
from tests.integration.worker.project import HANG_S, until


class Customer(pydantic.BaseModel):
    name: str = pydantic.Field(min_length=1)


@dataclasses.dataclass
class Line:
    price: Decimal
    picture: bytes


def test_arguments_arrive_with_their_types(app, plait_worker):
    received = []

    @app.task
    def order(id: UUID, /, customer: Customer, lines: list[Line], note=None, *, rush: bool = False) -> Customer:
        received.append((id, customer, lines, note, rush))
        return customer

    plait_worker(app)
    arguments = uuid4(), Customer(name="Zoë"), [Line(Decimal("0.10"), b"\xff\0")]
    assert order.enqueue(*arguments, rush=True).result(HANG_S) == Customer(name="Zoë")
    assert received == [(*arguments, None, True)]
    assert order(*arguments) == Customer(name="Zoë")


def test_invalid_arguments_are_refused_before_they_are_sent(app, client):
    @app.task
    def resize(path: str, width: int, extra=None) -> None: ...

    for text, args, kwargs in [
        ("missing a required argument: 'width'", ["a"], {}),
        ("unexpected keyword argument 'height'", ["a", 1], {"height": 1}),
        ("'width' is invalid: Expected `int`, got `str`", ["a", "200"], {}),
        ("'path' is invalid.*type object", [object(), 1], {}),
        ("'extra' is invalid: a datetime would arrive as a str", ["a", 1, [datetime.now(UTC)]], {}),
        ("'extra' is invalid.*nan", ["a", 1, float("nan")], {}),
    ]:
        with pytest.raises(TypeError, match=text):
            resize.enqueue(*args, **kwargs)
    with pytest.raises(TypeError, match="no option 'countdown'"):
        resize.using(countdown=5)
    with pytest.raises(plait.BadRequest, match="must not be empty"):
        resize.using(unique="")
    with pytest.raises(TypeError, match="keeps its own options"):
        resize.using(delay_s=5).enqueue_many([resize.prepare("a", 1)])
    assert client.list() == []


class Supplier(pydantic.BaseModel):
    name: str


class RegularCustomer(Customer):
    discount: int = 5


class Price(pydantic.BaseModel):
    cents: Annotated[int, pydantic.AfterValidator(lambda euros: euros * 100)]


class Draft(pydantic.BaseModel):
    pages: int = pydantic.Field(0, exclude=True)


@dataclasses.dataclass(eq=False)
class Invoice:
    to: Customer | Supplier


@pytest.mark.parametrize(
    ("annotation", "value", "error"),
    [
        (Customer | Supplier, Supplier(name="a"), "Supplier would arrive as a Customer"),
        (Customer, Supplier(name="a"), "Supplier would arrive as a Customer"),
        (list[Customer], [RegularCustomer(name="a")], "RegularCustomer would arrive as a Customer"),
        (Invoice, Invoice(Supplier(name="a")), "Supplier would arrive as a Customer"),
        (Price, Price(cents=1), "100 would arrive as 10000"),
        (Draft, Draft(pages=5), "5 would arrive as 0"),
        (str, b"abc", "bytes would arrive as a str"),
        (bytes, "abcd", "str would arrive as a bytes"),
        (dict[str, Any], {"total": Decimal(1)}, "Decimal would arrive as a str"),
        (Any, {7: 1}, "key 7 would not arrive"),
        (int, None, "Expected `int`, got `null`"),
    ],
)
def test_a_value_that_would_arrive_as_another_is_refused(app, plait_worker, annotation, value, error):
    @app.task
    def take(argument: annotation) -> None: ...

    @app.task
    def give() -> annotation:
        return value

    with pytest.raises(TypeError, match=error):
        take.enqueue(value)
    plait_worker(app)
    with pytest.raises(plait.JobFailed, match=f"cannot store the result.*{error}"):
        give.enqueue().result(HANG_S)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (float, 1),
        (Draft, Draft()),
        (list[int], ()),
        (list[int], (1, 2)),
        (Invoice, Invoice(Customer(name="a"))),
        (dict[UUID, set[int]], {uuid4(): {1}}),
    ],
)
def test_a_value_that_arrives_as_its_like_is_accepted(app, plait_broker, annotation, value):
    @app.task
    def take(argument: annotation) -> None: ...

    assert take.enqueue(value).status == "waiting"


def test_invalid_tasks_are_refused(plait_worker):
    def variadic(*paths: str) -> None: ...
    def injected(attempt: plait.Attempt) -> None: ...
    def returns_lock() -> threading.Event: ...

    for function, text in [(variadic, "Take a list"), (injected, "current_attempt"), (returns_lock, "its result")]:
        app = plait.Worker()
        app.task(function)
        with pytest.raises(plait.SettingInvalid, match=text):
            plait_worker(app)
    app = plait.Worker()
    app.task(concurrency=2)(returns_lock)
    for text, declare in [
        ("already has a task returns_lock", lambda: app.task(returns_lock)),
        ("share its concurrency", lambda: app.task(concurrency=3)(injected)),
        ("already has a handler", lambda: app.queue("tasks")(injected)),
        ("Did you mean max_attempts", lambda: app.task(max_retries=3)),
        ("queue=", lambda: app.task("images")),
    ]:
        with pytest.raises(plait.SettingInvalid, match=text):
            declare()


def test_the_tasks_of_a_queue_have_their_own_limits(app, plait_worker, client):
    @app.task(max_attempts=1, timeout_s=0.01)
    async def slow() -> None:
        await asyncio.sleep(HANG_S)

    @app.task(max_attempts=7, backoff_s=0.001, lease_ms=45_000)
    def fail() -> None:
        raise OSError

    jobs = slow.enqueue(), fail.enqueue()
    assert client.describe("tasks").settings["lease_ms"] == 45_000
    plait_worker(app)
    until(lambda: all(job.info().has_ended for job in jobs))
    assert [(job.info().attempts, job.info().error.partition(":")[0]) for job in jobs] == [
        (1, "TimeLimitExceeded"),
        (7, "OSError"),
    ]


@pytest.mark.parametrize("change", ["new task", "new parameter"])
def test_an_old_worker_leaves_a_job_to_a_newer_one(app, plait_worker, change):
    old = plait.Worker()
    old.task(name="other" if change == "new task" else "greet")(lambda: "old")
    greet = app.task(name="greet")(lambda name: f"hello {name}")
    plait_worker(old)
    job = greet.enqueue("Ann")
    until(lambda: job.status == "scheduled")
    old.stop()
    plait_worker(app)
    assert job.result(HANG_S) == "hello Ann"
    assert job.info().attempts == 1


def test_any_client_can_enqueue_a_job(app, plait_worker, plait_broker, client):
    @app.task
    def add(a: int, b: int) -> int:
        return a + b

    plait_worker(app)
    queue = client.queue("tasks")
    queue.publish({"a": 1, "b": 2}, headers={"plait.task": "add"})
    with pika.BlockingConnection(pika.URLParameters(plait_broker.amqp_url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        properties = pika.BasicProperties(headers={"plait.task": "add"})
        channel.basic_publish("", "tasks", json.dumps({"a": 3, "b": 4}), properties)
    queue.publish({"a": 5, "b": 6})
    assert [add.job(each.id).result(HANG_S) for each in queue.jobs()] == [3, 7]
    (letter,) = until(lambda: list(client.queue("tasks.dead").peek()))
    assert "no header plait.task" in letter.dead_letter_error


@pytest.mark.parametrize(
    "headers",
    [{"plait.task": ""}, {"plait.unique": "a"}, {"plait.task": "a", "plait.after": "0:9-1@jobs"}],
    ids=["empty task", "no task", "bad range"],
)
def test_invalid_headers_are_refused(client, headers):
    with pytest.raises(plait.BadRequest, match="nothing was stored"):
        client.queue("jobs").publish("{}", headers=headers)


def test_async_code_enqueues_on_any_event_loop(app, plait_worker):
    """https://github.com/python-arq/arq/issues/244"""

    @app.task(queue="inner")
    def double(value: int) -> int:
        return 2 * value

    @app.task
    async def outer(value: int) -> int:
        return await (await double.aenqueue(value)).aresult()

    @app.task
    def total(jobs: list[plait.Job[int]]) -> int:
        return sum(job.result() for job in jobs)

    async def main():
        (job,) = await outer.aenqueue_many([outer.prepare(1)])
        batch = await total.aenqueue_batch([double.prepare(2), double.prepare(3)])
        late = await double.using(delay_s=600).aenqueue(4)
        statuses = [(await late.acancel()).status, (await job.ainfo()).task]
        await late.aretry()
        return statuses, [await each.aresult(HANG_S) for each in (job, batch.callback, late)]

    plait_worker(app)
    expected = ["cancelled", "outer"], [2, 10, 8]
    assert asyncio.run(main()) == trio.run(main) == asyncio.run(main()) == expected


def test_a_cancelled_wait_ends_at_once(app):
    job = app.task(name="work")(lambda: None).enqueue()

    async def main():
        with trio.move_on_after(0.05) as scope:
            await job.aresult()
        return scope.cancelled_caught, (await job.ainfo()).status

    assert trio.run(main) == (True, "waiting")


def test_forked_children_enqueue_without_any_set_up(project):
    """https://github.com/rq/rq/issues/233"""
    project.write("""
        @app.task(concurrency=4)
        def echo(value: int) -> int:
            return value

        if __name__ == "__main__":
            first = echo.enqueue(0)
            for number in range(1, 4):
                if os.fork() == 0:
                    report("result", echo.enqueue(number).result() + first.result())
                    sys.exit()
            report("result", echo.enqueue(4).result())
    """)
    project.start()
    project.python("tasks.py")
    assert sorted(project.events("result", 4)) == [1, 2, 3, 4]


def test_a_job_keeps_its_id_and_its_schedule_through_an_export(app, client, tmp_path):
    @app.task(partitions=2)
    def work(value: int) -> None: ...

    @app.task
    def callback(jobs: list[plait.Job[None]]) -> None: ...

    def queue_command(action):
        subprocess.run([sys.executable, "-m", "plait", "queue", action, "tasks", tmp_path / "jobs"], check=True)

    hastened = work.using(deliver_at=datetime(2999, 1, 1, tzinfo=UTC)).enqueue(0)
    hastened.retry()
    jobs = [hastened, *(work.using(unique=str(value), delay_s=600 * value).enqueue(value) for value in range(4))]
    jobs.append(callback.enqueue_batch([work.prepare(9)]).callback)
    before = [job.info() for job in jobs]
    queue_command("export")
    client.delete("tasks")
    work.enqueue_many(work.using(key=str(value)).prepare(value) for value in range(10))
    queue_command("import")
    for job, info in zip(jobs, before, strict=True):
        assert (job.info().id, job.status) == (info.id, info.status)
        assert info.due_at in (None, job.info().due_at)
    assert jobs[-1].retry().status == "waiting"

    queue_command("import")  # again, which must not store a second job under any id
    queue = client.queue("tasks")
    assert len({info.id for info in queue.jobs(100)}) == queue.backlog().records == 10 + 2 * 7
    assert {job.cancel().status for job in jobs} == {"cancelled"}


TYPED = """
import plait

app = plait.Worker()

@app.task(queue="images", timeout_s=60)
def resize(path: str, width: int) -> bytes: ...

@app.task
async def album(jobs: list[plait.Job[bytes]], title: str) -> int: ...

async def main() -> None:
    picture: bytes = resize.using(delay_s=60).enqueue("cat.png", width=200).result()
    batch = await album.aenqueue_batch([resize.prepare("cat.png", 200)], title="Cats")
    count: int = await batch.callback.aresult() + await album([], "Cats")
    text: str = resize.job("id").result()  # wrong
    resize.enqueue("cat.png", width="200")  # wrong
    await resize.aenqueue("cat.png")  # wrong
    resize.using(countdown=60)  # wrong
    album.enqueue_batch([resize.prepare("cat.png", 200)], title=1)  # wrong
    app.task(max_retries=3)  # wrong
"""


@pytest.mark.slow
def test_mypy_checks_arguments_and_results(tmp_path):
    (tmp_path / "typed.py").write_text(TYPED)
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", "--disable-error-code=empty-body"]
    output = subprocess.run([*command, tmp_path / "typed.py"], cwd=ROOT, capture_output=True, text=True).stdout
    found = {int(line.split(":")[1]) for line in output.splitlines() if ": error:" in line}
    assert found == {number for number, line in enumerate(TYPED.splitlines(), 1) if "# wrong" in line}, output
