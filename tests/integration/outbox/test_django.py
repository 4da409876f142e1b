"""The outbox in a Django project, with manage.py as a real process."""

import json
import subprocess
import sys
from textwrap import dedent

import pytest
from sqlalchemy import inspect, make_url

from tests.integration.clusters import free_port
from tests.integration.outbox.databases import count, engine_for, with_tables
from tests.integration.worker.project import HANG_S, until
from tests.integration.worker.test_django import FRAMEWORK

pytestmark = pytest.mark.slow
SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["plait.django", "plait.django.outbox", "shop"]
DATABASES = {"default": DATABASE}
TASKS = {"default": {"BACKEND": "plait.django.backend.PlaitBackend", "OPTIONS": {"OUTBOX": True}}}
"""
TASKS = f"""
from {FRAMEWORK} import task

@task
def double(number):
    return 2 * number
"""
PRELUDE = """
import django, json, plait
django.setup()
from django.db import connection, transaction
from plait import outbox
from shop.tasks import double
"""


@pytest.fixture
def shop(project, url):
    parsed = make_url(url)
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": parsed.database}
    if parsed.host:
        database |= {
            "ENGINE": "django.db.backends.postgresql",
            "HOST": parsed.host,
            "PORT": parsed.port,
            "USER": "plait",
        }
    (project.folder / "settings.py").write_text(SETTINGS.replace("DATABASE}", f"{database}}}"))
    (project.folder / "shop").mkdir()
    (project.folder / "shop/tasks.py").write_text(TASKS)
    project.variables["DJANGO_SETTINGS_MODULE"] = "settings"
    run(project, "django.core.management.call_command('migrate', verbosity=0)")
    return project


def run(project, source, **variables):
    command = [sys.executable, "-c", "import django.core.management" + PRELUDE + dedent(source)]
    variables = project.variables | variables
    return subprocess.run(command, cwd=project.folder, env=variables, check=True, stdout=subprocess.PIPE).stdout


def test_tasks_and_events_leave_with_the_commit(shop, url):
    orders, engine = shop.client.topic("orders"), engine_for(url)
    written = run(
        shop,
        """
        with transaction.atomic():
            kept = double.enqueue(4)
            outbox.publish(connection, "orders", "placed", key="7")
            with transaction.atomic():
                lost = double.enqueue(5)
                outbox.publish(connection, "orders", "rolled back", key="7")
                transaction.set_rollback(True)
        try:
            outbox.publish(connection, "orders", "no transaction")
        except plait.BadRequest as error:
            print(json.dumps([kept.id, lost.id, double.enqueue(6).id, error.message]))
        """,
        PLAIT_SERVER=f"127.0.0.1:{free_port()}",  # as if the broker were down
    )
    kept, lost, autocommitted, refusal = json.loads(written)
    assert "transaction.atomic()" in refusal
    before = f"""
    result = double.get_result({kept!r})
    assert (result.status, result.args, result.id) == ("READY", [4], {kept!r})
    try:
        double.get_result({lost!r})
    except Exception as error:
        print(type(error).__name__)
    """
    assert run(shop, before) == b"TaskResultDoesNotExist\n"
    worker = shop.python("-m", "django", "plait_worker")
    until(lambda: not count(engine) and len(shop.client.queue("default").jobs(status="done")) == 2)
    assert (
        run(shop, f"print([double.get_result(each).return_value for each in {[kept, autocommitted]}])")
        == b"[8, 12]\n"
    )
    assert [message.text for message in orders.read(from_="beginning", to_end=True)] == ["placed"]
    worker.terminate()
    assert worker.wait(HANG_S) == 0
    engine.dispose()


@pytest.mark.verify
def test_the_command_relays_and_a_handler_records_in_its_own_transaction(shop, url):
    orders = shop.client.topic("orders")
    run(
        shop,
        """
        from plait.wire.batch import Record
        attempt = plait.Attempt("handle", "queue mails", plait.Received(Record(0, 1, None, b""), 0), 1)
        with transaction.atomic():
            assert [outbox.record_once(connection, attempt) for _ in range(2)] == [True, False]
            outbox.publish(connection, "orders", "placed")
        """,
    )
    shop.python("-m", "django", "plait_relay")
    assert next(iter(orders.read(from_="beginning"))).text == "placed"


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
def test_the_migration_has_the_tables_of_the_models_and_of_sqlalchemy(shop, url, tmp_path):
    def described(engine):
        found = inspect(engine)
        return {
            table: (
                [(column["name"], column["nullable"]) for column in found.get_columns(table)],
                sorted((index["name"], index["column_names"]) for index in found.get_indexes(table)),
            )
            for table in found.get_table_names()
            if table.startswith("plait_")
        }

    run(shop, "django.core.management.call_command('makemigrations', 'plait_outbox', check=True)")
    assert described(engine_for(url)) == described(with_tables(f"sqlite:///{tmp_path}/other.db"))
