"""The Tasks backend in a Django project, with manage.py and gunicorn as real processes."""

import json
import os
import socket
import subprocess
import sys
import urllib.request
from importlib.util import find_spec

import pytest

import plait.blocking
from tests.integration.brokers import ROOT
from tests.integration.worker.project import HANG_S, until

FRAMEWORK = "django.tasks" if find_spec("django.tasks") else "django_tasks"
PROJECT = {
    "settings.py": """
SECRET_KEY, ROOT_URLCONF, ALLOWED_HOSTS, TIME_ZONE = "test", "urls", ["*"], "Asia/Tokyo"
INSTALLED_APPS = ["django.contrib.contenttypes", "plait.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
TASKS = {
    "default": {
        "BACKEND": "plait.django.backend.PlaitBackend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"MAX_ATTEMPTS": 2, "BACKOFF_S": 0.01, "DECODE_GRACE_S": 0.01},
    },
    "immediate": {"BACKEND": "FRAMEWORK.backends.immediate.ImmediateBackend"},
}
""",
    "urls.py": "urlpatterns = []",
    "unimported.py": "open('imported', 'w')",
    "wsgi.py": """
import os
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
application = get_wsgi_application()
import urls
from shop.tasks import echo
echo.enqueue("master")
urls.urlpatterns.append(path("", lambda request: HttpResponse(echo.enqueue("child").id)))
""",
    "jobs.py": """
import django
django.setup()
from asgiref.sync import sync_to_async
from django.db import connection
from plait.django.worker import create_worker
from shop.tasks import report

import plait.worker.stopper
plait.worker.stopper.CLEANUP_S = 0.2

app = create_worker(timeout_s=1, max_attempts=1)
opened = []

def query(kind):
    report("CONNECTION", kind, connection.connection is None, all(map(is_closed, opened)))
    connection.cursor().execute("select 1")
    if kind == "async":
        opened.append(connection.connection)

def is_closed(database):
    try:
        return not database.cursor()
    except Exception as error:
        return "closed" in str(error)

app.cron("* * * * * *", name="tick")(lambda: query("cron"))
app.queue("plain")(lambda value: query("sync"))

@app.queue("async")
async def on_loop(value):
    await sync_to_async(query)("async")
""",
    "shop/__init__.py": "",
    "shop/tasks.py": """
import asyncio, functools, json, os, time
from asgiref.sync import sync_to_async
from django.db import connection
from django.dispatch import receiver
from FRAMEWORK import signals, task
import plait

def report(*event):
    with open("events", "a") as events:
        events.write(json.dumps(event) + "\\n")

@receiver([signals.task_enqueued, signals.task_started, signals.task_finished])
def on_signal(task_result, **_):
    status = task_result.status
    outcome = task_result.return_value if status == "SUCCESSFUL" else None
    report(status, task_result.task.name, outcome, *(each.exception_class_path for each in task_result.errors))

@task
def echo(value):
    return value

@task(queue_name="mail")
async def double(*, number):
    return await sync_to_async(lambda: connection.cursor().execute("select 2 * %s", [number]).fetchone()[0])()

@task(queue_name="mail")
async def stuck():
    await asyncio.Event().wait()

@task(takes_context=True)
def flaky(context):
    was_closed = connection.connection is None
    connection.cursor().execute("select 1")
    if context.attempt == 1:
        raise OSError("once")
    return [context.attempt, was_closed, context.task_result.task.priority]

@task
def fail(reject):
    raise plait.Reject("no") if reject else ValueError("always")

def audited(function):
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))

@task
@audited
async def decorated():
    return "ran"

@task
def generator():
    yield

@task
def overrun():
    time.sleep(1.5)

@task
def spin():
    sum(range(10**15))

@task(takes_context=True)
def postponed(context):
    if not os.path.exists("postponed"):
        open("postponed", "w").close()
        raise plait.Postpone(0)
    return context.attempt

@task
def not_json():
    return object()
""",
}
PRELUDE = "import django; django.setup(); from shop.tasks import *; from datetime import *; import pytest\n"
PRELUDE += f"from {FRAMEWORK}.exceptions import *\n"


class Project:
    def __init__(self, folder, broker):
        self.folder, self.processes = folder, []
        self.variables = {
            "PYTHONPATH": str(ROOT),
            "DJANGO_SETTINGS_MODULE": "settings",
            "PLAIT_SERVER": broker.address,
            "PLAIT_NAMESPACE": broker.namespace,
        }
        (folder / "shop").mkdir()
        for name, text in {**PROJECT, "events": ""}.items():
            (folder / name).write_text(text.replace("FRAMEWORK", FRAMEWORK))

    def start(self, *arguments, **options):
        command, variables = [sys.executable, *arguments], os.environ | self.variables
        self.processes.append(subprocess.Popen(command, cwd=self.folder, env=variables, **options))
        return self.processes[-1]

    def run(self, code):
        assert self.start("-c", PRELUDE + code).wait(HANG_S) == 0

    def events(self, status):
        lines = (self.folder / "events").read_text().splitlines()
        return [rest for first, *rest in map(json.loads, lines) if first == status]


@pytest.fixture
def project(tmp_path, plait_broker):
    yield (project := Project(tmp_path, plait_broker))
    for process in project.processes:
        process.terminate()
        process.wait(HANG_S)


@pytest.fixture
def client(plait_broker):
    with plait_broker.connect_blocking() as client:
        yield client


def test_worker_runs_tasks_by_priority_with_retries_and_dead_letters(project, client):
    project.run("""
from django.utils.safestring import mark_safe
for priority in -100, -1, 0, 1, 10, 100:
    assert echo.using(priority=priority).enqueue(priority).status == "READY"
echo.using(run_after=datetime(2100, 1, 1, tzinfo=UTC)).enqueue("later")
echo.using(run_after=datetime.now(UTC), priority=-100).enqueue(mark_safe("due"))
asyncio.run(double.aenqueue(number=21))
stuck.enqueue()
flaky.using(priority=7).enqueue(), fail.enqueue(False), fail.enqueue(True), not_json.enqueue()
""")
    queue, dead = client.queue("default"), client.queue("default.dead")
    for path in "os.system", "unimported.task", "shop.tasks.report", "":
        queue.publish({"id": "1", "task": path, "args": ["touch imported"], "kwargs": {}})
    queue.publish({"id": "1", "task": "shop.tasks.echo", "args": [1], "kwargs": {}, "priority": 101})
    queue.publish("not JSON")
    worker = project.start("-m", "django", "plait_worker", "--drain-timeout=0.1")
    until(lambda: queue.backlog().records == 1 and dead.backlog().records == 9)
    until(lambda: ["stuck", None] in project.events("RUNNING"))
    worker.terminate()
    assert worker.wait(HANG_S) == 0

    done = project.events("SUCCESSFUL")
    assert [value for name, value, *_ in done if name == "echo"] == [100, 10, 1, 0, -1, -100, "due"]
    assert {name: rest for name, *rest in done if name != "echo"} == {
        "double": [42],
        "flaky": [[2, True, 7], "builtins.OSError"],
    }
    # The worker may exit before the thread of the task that it has stopped can report that.
    failed = sorted(error.rpartition(".")[2] for name, *_, error in project.events("FAILED") if name != "stuck")
    assert failed == ["OSError", "Reject", "Reject", "ValueError", "ValueError"]
    assert (len(project.events("READY")), len(project.events("RUNNING"))) == (14, 15)
    errors = sorted(each.dead_letter_error.partition(":")[0] for each in dead.peek())
    assert errors == [*["Reject"] * 8, "ValueError"]
    assert [each.json()["task"] for each in client.queue("mail").peek()] == ["shop.tasks.stuck"]
    assert not (project.folder / "imported").exists()
    assert [each.until_ms for each in queue.peek()] == [4_102_444_800_000]


def test_results_have_what_django_defines(project):
    project.start("-m", "django", "plait_worker")
    project.run("""
from django.conf import settings
from django.test import override_settings
from time import sleep
import plait.blocking

def finished(result):
    while not result.is_finished:
        sleep(0.02)
        result.refresh()
    return result

def classes(result):
    return [error.exception_class for error in result.errors]

done = finished(echo.using(priority=3).enqueue(value={"text": chr(0x44F)}))
for result in done, echo.get_result(done.id), asyncio.run(echo.aget_result(done.id)):
    assert (result.status, result.return_value) == ("SUCCESSFUL", {"text": chr(0x44F)})
    assert (result.id, result.args, result.kwargs) == (done.id, [], {"value": {"text": chr(0x44F)}})
    assert (result.attempts, result.errors, result.task.priority) == (1, [], 3)
    assert result.enqueued_at - timedelta(milliseconds=1) <= result.started_at <= result.finished_at

retried = finished(flaky.enqueue())
assert (retried.status, retried.attempts, classes(retried)) == ("SUCCESSFUL", 2, [OSError])
assert all(retried.worker_ids) and 'raise OSError("once")' in retried.errors[0].traceback
failed = finished(fail.enqueue(False))
assert (failed.status, failed.attempts, classes(failed)) == ("FAILED", 2, [ValueError, ValueError])
pytest.raises(ValueError, lambda: failed.return_value)
assert "cannot store the result" in finished(not_json.enqueue()).errors[0].traceback

later = echo.using(run_after=datetime(2100, 1, 1, tzinfo=UTC)).enqueue(1)
later.refresh()
assert (later.status, later.attempts, later.started_at) == ("READY", 0, None)
plait.blocking.connect().queue("default").cancel(later.id)
assert (finished(later).status, classes(later)) == ("FAILED", [plait.JobCancelled])

pytest.raises(TaskResultMismatch, flaky.get_result, done.id)
wrong = "0" * 16
for unknown in "", "7", done.id[:-16] + wrong, done.id.replace("default", "default.dead"), "mail:9:0:" + wrong:
    pytest.raises(TaskResultDoesNotExist, echo.get_result, unknown)
with override_settings(TASKS={"default": settings.TASKS["default"] | {"QUEUES": ["default", "q" * 200]}}):
    result = echo.using(queue_name="q" * 200).enqueue(1)
    assert len(result.id) < 64 and echo.get_result(result.id).task.queue_name == "q" * 200
""")


def test_task_is_acknowledged_only_if_it_has_run(project, client):
    project.run("decorated.enqueue(), generator.enqueue(), postponed.enqueue()")
    project.start("-m", "django", "plait_worker")
    until(lambda: len(project.events("SUCCESSFUL")) == 2 and client.queue("default.dead").backlog().records)
    assert sorted(project.events("SUCCESSFUL")) == [["decorated", "ran"], ["postponed", 1]]
    assert (
        project.events("READY").count(["postponed", None]) == 2
    )  # when it was enqueued and when it was postponed
    assert "returned a generator" in next(iter(client.queue("default.dead").peek())).dead_letter_error


@pytest.mark.verify
@pytest.mark.parametrize("flags", [(), ("--processes=1",)])
def test_connections_are_renewed_around_every_kind_of_job(project, client, flags):
    """procrastinate-org/procrastinate#1134 and #1335 reused a dead connection, and #1551 leaked them."""
    for name in "plain", "async":
        client.queue(name).publish_many(["a", "b"])
    project.start("-m", "plait", "worker", "jobs:app", *flags)
    until(lambda: [kind for kind, *_ in project.events("CONNECTION")].count("cron") >= 2)
    found = project.events("CONNECTION")
    assert {kind for kind, *_ in found} == {"cron", "sync", "async"}
    assert all(is_new for _, is_new, _ in found)
    assert [are_closed for kind, _, are_closed in found if kind == "async"] == [True, True]


@pytest.mark.verify
def test_time_limit_cancels_an_async_task_and_kills_a_sync_one(project, client):
    project.run("stuck.enqueue(), overrun.enqueue()")
    threads = project.start("-m", "plait", "worker", "jobs:app", stderr=subprocess.PIPE, text=True)
    until(lambda: len(project.events("FAILED")) == 2)
    stopped = "plait.worker.attempt.Stopped"
    assert sorted(project.events("FAILED")) == [["overrun", None, stopped], ["stuck", None, stopped]]
    until(lambda: client.queue("default.dead").backlog().records)
    threads.terminate()
    assert "shop.tasks.overrun failed on message" in threads.communicate(timeout=HANG_S)[1]
    client.queue("default.dead").purge()
    project.run("spin.enqueue(), echo.enqueue('next')")
    project.start("-m", "plait", "worker", "jobs:app", "--processes=1")
    until(lambda: project.events("SUCCESSFUL") and client.queue("default.dead").backlog().records)
    assert "TimeLimitExceeded" in next(iter(client.queue("default.dead").peek())).dead_letter_error


@pytest.mark.verify
def test_command_runs_tasks_in_a_pool(project):
    project.run("echo.enqueue(1), double.enqueue(number=2)")
    project.start("-m", "django", "plait_worker", "--processes=2", "--max-process-memory=1GiB")
    until(lambda: len(project.events("SUCCESSFUL")) == 2)
    assert sorted(project.events("SUCCESSFUL")) == [["double", 4], ["echo", 1]]


def test_enqueue_follows_the_configuration_and_refuses_mistakes(project, client, plait_broker):
    project.run("""
from django.conf import settings
from django.core.management import CommandError, call_command
from django.test import override_settings
import plait.blocking

result = echo.enqueue("deleted")
pytest.raises(TypeError, echo.enqueue, object())
pytest.raises(ValueError, echo.enqueue, float("nan"))
pytest.raises(ValueError, echo.enqueue, os.fsdecode(b"caf\\xe9"))
echo.enqueue(chr(0x44F) * 200_000)
with pytest.raises(Exception, match="cannot find shop.tasks.report"):
    task(report).enqueue()
for argument, error in ("other", "not among"), ("--backend=immediate", "must use"), ("--concurrency=0", "1 to"):
    with pytest.raises(CommandError, match=error):
        call_command("plait_worker", argument)

def options(**options):
    return override_settings(TASKS={"default": settings.TASKS["default"] | {"OPTIONS": options}})

with options(ADRESS=""), pytest.raises(Exception, match="Unknown option 'ADRESS'"):
    echo.enqueue(1)
with options(NAMESPACE="shop"), pytest.raises(plait.SettingInvalid, match="Pass --namespace 'shop'"):
    from plait.django.worker import create_worker
    create_worker().run()
import socket
(closed := socket.socket()).bind(("127.0.0.1", 0))
address = "%s:%d" % closed.getsockname()
with options(ADDRESS=address, DEADLINE_S=0.2), pytest.raises(plait.Unavailable, match=r"0\\.2 s"):
    echo.enqueue(1)
plait.blocking.connect().delete("default")
pytest.raises(TaskResultDoesNotExist, result.refresh)
with override_settings(USE_TZ=False):
    echo.using(run_after=datetime(2100, 1, 1, 9)).enqueue("naive")
namespace = os.environ["PLAIT_NAMESPACE"]
os.environ["PLAIT_NAMESPACE"] += "-variable"
echo.enqueue("variable")
with options(ADDRESS=os.environ["PLAIT_SERVER"], NAMESPACE=namespace + "-option"):
    echo.enqueue("option")
""")
    [naive] = client.queue("default").peek()
    assert (naive.json()["args"], naive.until_ms) == (["naive"], 4_102_444_800_000)
    for name in "variable", "option":
        with plait.blocking.connect(plait_broker.address, namespace=f"{plait_broker.namespace}-{name}") as other:
            assert [each.json()["args"] for each in other.queue("default").peek()] == [[name]]
            other.delete("default")


@pytest.mark.verify
def test_gunicorn_workers_enqueue_after_the_master_has(project, client):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        arguments = "--preload", "--workers=2", "--threads=2", f"--bind=fd://{listener.fileno()}"
        project.start("-m", "gunicorn", *arguments, "wsgi", pass_fds=[listener.fileno()])
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        ids = [urllib.request.urlopen(url, timeout=HANG_S).read().decode() for _ in range(10)]
    assert [each.json()["args"] for each in client.queue("default").peek()] == [["master"], *[["child"]] * 10]
    assert [each.id for each in client.queue("default").jobs()][1:] == ids
