"""The relay, in a worker of the test's own process."""

import logging
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest
from prometheus_client import REGISTRY

import plait
from plait import outbox
from plait.client.transaction import Transaction
from plait.outbox import relay, rows, sender
from tests.integration.outbox.databases import count, query, with_tables
from tests.integration.worker import serving
from tests.integration.worker.project import HANG_S, until

POSTGRESQL = pytest.mark.parametrize("url", ["postgresql"], indirect=True)
SQLITE = pytest.mark.parametrize("url", ["sqlite"], indirect=True)


@pytest.fixture
def start_relay(plait_worker, url, monkeypatch):
    monkeypatch.setattr(relay, "WATCH_S", 0.1)

    def start(database=url, app=None):
        app = app or plait.Worker()
        app.relay(database)
        plait_worker(app)
        return app

    return start


def publish(engine, *texts, to="orders", key="7", **options):
    with engine.begin() as connection:
        for text in texts:
            outbox.publish(connection, to, text, key=key, **options)


def stored(client, engine, left=0, name="orders"):
    """Wait until the outbox has only this many rows, and return what the topic has."""
    until(lambda: count(engine) == left)
    return [message.text for message in client.topic(name).read(from_="beginning", to_end=True)]


def gauge(engine, name):
    return REGISTRY.get_sample_value(f"plait_outbox_{name}", {"database": engine.url.database})


@pytest.mark.parametrize("driver", ["own", "other", "async"])
def test_a_message_arrives_as_it_was_given(engine, url, client, start_relay, driver):
    orders, mails = client.topic("orders", partitions=3), client.queue("mails")
    with engine.begin() as connection:
        outbox.publish(connection, "orders", {"id": 7}, key=b"\xff\0", headers={"trace": "a:b", "empty": b""})
        outbox.publish(connection, "orders", None, key=b"\xff\0")
        outbox.publish(connection, "mails", b"\0", priority=3, group="ann")
    asynchronous = url.replace("+psycopg", "+asyncpg").replace("sqlite:", "sqlite+aiosqlite:")
    start_relay({"own": engine, "other": url.replace("+psycopg", "+psycopg2"), "async": asynchronous}[driver])
    until(lambda: not count(engine))
    event, tombstone = orders.read(from_="beginning", to_end=True)
    assert (event.json(), event.key, tombstone.has_value) == ({"id": 7}, b"\xff\0", False)
    assert event.headers == {"trace": b"a:b", "empty": b"", "content-type": b"application/json"}
    assert event.partition == orders.publish("direct", key=b"\xff\0").partition
    (mail,) = mails.receive()
    assert (mail.value, mail.delivery.priority, mail.delivery.group) == (b"\0", 3, "ann")


@POSTGRESQL
def test_a_lower_id_that_commits_late_is_sent(engine, client, start_relay):
    """kamu-data/kamu-cli#1398, and eugene-khyst/postgresql-event-sourcing#2."""
    client.topic("orders")
    start_relay()
    with engine.begin() as slow:
        outbox.publish(slow, "orders", "late", key="1")
        publish(engine, "early", key="2")
        assert stored(client, engine) == ["early"]
    assert stored(client, engine) == ["early", "late"]


def test_two_relays_and_contending_writers_neither_repeat_nor_reorder(engine, client, start_relay, monkeypatch):
    """AlexeyRaga/kafkaflow-contrib#24. The table is emptied again and again, and SQLite may reuse its ids."""
    monkeypatch.setattr(sender, "ROWS_MAX", 7)
    client.topic("orders", partitions=2)
    start_relay(), start_relay()

    def write(key):
        for number in range(20):
            publish(engine, f"{key} {2 * number}", f"{key} {2 * number + 1}", key=key)

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(write, "abc"))
    texts = stored(client, engine)
    for key in "abc":
        assert [text for text in texts if text[0] == key] == [f"{key} {number}" for number in range(40)]


def test_rows_that_were_sent_and_not_deleted_are_not_sent_again(engine, client, start_relay, monkeypatch):
    """A relay that dies after its commit. Meanwhile the database is restored, and gives an id to a new row."""
    client.topic("orders")
    delete, has_failed = rows.delete, threading.Event()

    def fail(*_):
        has_failed.set()
        raise OSError("the database is down")

    monkeypatch.setattr(rows, "delete", fail)
    publish(engine, "one", "two")
    start_relay()
    assert has_failed.wait(HANG_S)
    publish(engine, "three")
    query(engine, "DELETE FROM plait_outbox WHERE id = 2")
    query(engine, "UPDATE plait_outbox SET id = 2 WHERE id = 3")
    start_relay()
    monkeypatch.setattr(rows, "delete", delete)
    assert stored(client, engine) == ["one", "two", "three"]


@SQLITE
def test_two_databases_do_not_share_their_turns(engine, client, start_relay, tmp_path):
    client.topic("orders")
    other = with_tables(f"sqlite:///{tmp_path}/other.db")
    publish(engine, "first"), publish(other, "second")
    start_relay(), start_relay(other)
    until(lambda: not count(other))
    assert sorted(stored(client, engine)) == ["first", "second"]
    assert len([each for each in client.list() if each.name.startswith("outbox.")]) == 2


def test_a_refused_row_is_kept_and_reported_and_holds_up_only_its_key(engine, client, start_relay, caplog):
    """MarcosRabadan/Agendia#260: refused rows filled each batch. wework/grabbit#203: they were given up."""
    orders = client.topic("orders", max_record_bytes=1_000)
    large = "x" * 2_000
    publish(engine, "before", large, *["after"] * 30)
    publish(engine, "other", key="8")
    publish(engine, large, "keyless", key=None)
    start_relay()
    assert stored(client, engine, left=32) == ["before", "other", "keyless"]
    publish(engine, "last")
    publish(engine, "another", key="8")
    assert stored(client, engine, left=33)[3:] == ["another"]
    until(lambda: gauge(engine, "refused_rows") == 2 and gauge(engine, "oldest_row_age_seconds") > 0)
    errors = query(engine, "SELECT id, error FROM plait_outbox WHERE error IS NOT NULL ORDER BY id")
    assert [(row_id, "1000" in error.replace(",", "")) for row_id, error in errors] == [(2, True), (34, True)]
    assert re.findall(r"refuses row (\d+)", caplog.text) == ["2", "34"]
    query(engine, "DELETE FROM plait_outbox WHERE id = 34")
    orders.change(max_record_bytes=None)
    assert stored(client, engine)[4:] == [large, *["after"] * 30, "last"]
    until(lambda: gauge(engine, "refused_rows") == gauge(engine, "oldest_row_age_seconds") == 0)


def test_slow_retries_of_refused_rows_do_not_starve_other_rows(engine, client, start_relay, monkeypatch):
    client.topic("orders", max_record_bytes=1_000)
    publish(engine, *["x" * 2_000] * 3, key=None)
    refuse = rows.refuse
    monkeypatch.setattr(rows, "refuse", lambda *given: time.sleep(3 * relay.WATCH_S) or refuse(*given))
    start_relay()
    until(lambda: gauge(engine, "refused_rows"))
    for number in range(3):
        publish(engine, str(number), key=None)
        assert stored(client, engine, left=3)[number:] == [str(number)]


def test_many_refused_rows_cost_one_failed_transaction(engine, client, start_relay, monkeypatch):
    client.topic("orders", max_record_bytes=1_000)
    with engine.begin() as connection:
        for number in range(50):
            outbox.publish(connection, "orders", "delayed", key=f"a{number}", delay_s=60)
            outbox.publish(connection, "orders", "x" * (2_000 + number), key=f"b{number}")
            outbox.publish(connection, "orders", str(number), key="good")
    commit, sizes = sender.Sender._commit, []
    monkeypatch.setattr(sender.Sender, "_commit", lambda *given: sizes.append(len(given[-1])) or commit(*given))
    monkeypatch.setattr(rows, "release", lambda *_: None)
    start_relay()
    assert stored(client, engine, left=100) == [str(number) for number in range(50)]
    assert sizes == [150, 50]
    assert query(engine, "SELECT count(error) FROM plait_outbox") == [(100,)]


@SQLITE
def test_a_row_that_only_the_broker_refuses_is_found(engine, client, start_relay):
    jobs = client.queue("jobs", max_priority=0)
    publish(engine, *["before"] * 20, to="jobs", key=None)
    publish(engine, "urgent", to="jobs", key=None, priority=3)
    publish(engine, *["after"] * 20, to="jobs", key=None)
    start_relay()
    until(lambda: count(engine) == 1)
    assert jobs.backlog().records == 40
    assert query(engine, "SELECT id FROM plait_outbox WHERE error LIKE '%max_priority%'") == [(21,)]


@SQLITE
def test_deleting_a_refused_row_releases_its_key(engine, client, start_relay):
    client.topic("orders")
    publish(engine, "a topic has no delays", delay_s=60)
    publish(engine, "next")
    start_relay()
    until(lambda: query(engine, "SELECT 1 FROM plait_outbox WHERE error LIKE '%deliver%'"))
    query(engine, "DELETE FROM plait_outbox WHERE id = 1")
    assert stored(client, engine) == ["next"]


@SQLITE
def test_a_missing_or_full_destination_holds_up_no_other(engine, client, start_relay, caplog):
    client.topic("orders")
    invoices = client.queue("invoices", max_backlog_records=4)
    numbers = [str(number) for number in range(20)]
    publish(engine, "waits", to="missing")
    publish(engine, *numbers, to="invoices")
    start_relay()
    until(lambda: invoices.backlog().records >= 4 and "rows for 'missing' wait" in caplog.text)
    publish(engine, "passes")
    assert stored(client, engine, left=17) == ["passes"]
    client.topic("missing")
    with invoices.consume(prefetch=1) as consumer:
        for number, message in zip(numbers, consumer, strict=False):
            assert message.text == number
            message.ack()
    assert stored(client, engine, name="missing") == ["waits"]


@POSTGRESQL
def test_the_relay_holds_no_transaction_while_the_broker_is_slow(engine, client, start_relay, monkeypatch):
    """https://brandur.org/postgres-queues: long transactions keep dead rows."""
    client.topic("orders")
    is_sending = threading.Event()

    async def hang(*_):
        is_sending.set()
        await anyio.sleep_forever()

    monkeypatch.setattr(Transaction, "_prepare", hang)
    publish(engine, "one")
    start_relay()
    assert is_sending.wait(HANG_S)
    ((since,),) = query(engine, "SELECT clock_timestamp()")
    older = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND xact_start < :since"
    until(lambda: gauge(engine, "oldest_row_age_seconds") > 0.3)
    until(lambda: not query(engine, older, since=since))
    assert count(engine) == 1


@POSTGRESQL
def test_the_relay_waits_out_a_database_that_restarts(engine, client, start_relay, postgres, caplog):
    """MassTransit/MassTransit#5822: a lost database caused a tight loop. brojonat/notifier#1: it never resumed."""
    client.topic("orders")
    app = start_relay()
    until(lambda: not app._health().not_ready)
    postgres.kill()
    try:
        until(lambda: gauge(engine, "oldest_row_age_seconds") > 0.5)
        assert "is not working: OperationalError" in app._health().not_ready[0]
    finally:
        postgres.start()
    publish(engine, "after")
    assert stored(client, engine) == ["after"]
    assert 0 < len([each for each in caplog.records if each.levelno >= logging.WARNING]) < 6


@SQLITE
async def test_a_relay_says_what_it_lacks(engine, url, plait_broker, tmp_path):
    query(engine, "INSERT INTO plait_outbox_name VALUES (1, 'shop')")
    app = plait.Worker()
    app.relay(f"sqlite:///{tmp_path}/empty.db")
    app.relay(url)
    async with plait_broker.connect() as client:
        await client.queue("outbox.shop", message_ttl_ms=1_000)
        async with serving.serving(app, client):
            await serving.until(lambda: "no such table: plait_outbox" in str(app._health().not_ready))
            await serving.until(lambda: "has the setting message_ttl_ms" in str(app._health().not_ready))


@POSTGRESQL
def test_a_turn_reads_few_pages_behind_a_large_backlog(engine):
    """watt-mind/factory#953: each poll read the whole table. The statistics are those of the empty table."""
    query(engine, "ANALYZE plait_outbox")
    insert = """
    INSERT INTO plait_outbox (created_us, destination, headers) SELECT 1, :name, '' FROM generate_series(1, :rows)
    """
    query(engine, insert, name="blocked", rows=50_000)
    query(engine, insert, name="orders", rows=3)
    with engine.begin() as connection:
        database = outbox.database.of_sqlalchemy(connection)
        taken, _ = rows.take("orders", rows.Limits(100, 1_000), database)
        rows.delete([row.id for row in taken], [1], database)
        assert rows.pending_destinations(database) == ["blocked"]
        read = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'plait_outbox'"
        assert database.execute(read).rows[0][0] < 20


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_job_has_its_id_before_it_is_sent(engine, client, start_relay, partitions):
    app, runs = plait.Worker(), []

    @app.task(partitions=partitions, max_attempts=1)
    def invert(number: int) -> float:
        runs.append(plait.current_attempt().job_id)
        return 1 / (number + runs.count(runs[-1]) - 1)

    with engine.begin() as connection:
        jobs = [outbox.enqueue(connection, invert.using(key=str(number)).prepare(number)) for number in range(5)]
        later = outbox.enqueue(connection, invert.using(delay_s=600, group="ann").prepare(8))
    with engine.connect() as connection:
        rolled_back = outbox.enqueue(connection, invert.prepare(9))
    with pytest.raises(plait.NotFound, match="still in the outbox"):
        jobs[1].result(0)
    start_relay(app=app)
    assert [invert.job(job.id).result(HANG_S) for job in jobs[1:]] == [1, 1 / 2, 1 / 3, 1 / 4]
    with pytest.raises(plait.JobFailed, match="ZeroDivisionError"):
        jobs[0].result(HANG_S)
    assert (jobs[0].retry().id, jobs[0].result(HANG_S)) == (jobs[0].id, 1)
    assert (later.status, later.cancel().status) == ("scheduled", "cancelled")
    assert (later.retry().id, later.result(HANG_S)) == (later.id, 1 / 8)
    ids = {job.id for job in (*jobs, later)}
    assert set(runs) == {info.id for info in client.queue("tasks").jobs()} == ids
    with pytest.raises(plait.NotFound, match="rolled back"):
        rolled_back.result(0.05)


@SQLITE
def test_a_job_whose_transaction_the_relay_aborts_is_not_cancelled(engine, client, start_relay, monkeypatch):
    app, prepare, aborts = plait.Worker(), Transaction._prepare, []
    work = app.task(lambda: "done", name="work")

    async def abort_at_first(transaction):
        await prepare(transaction)
        if len(aborts) < 4:
            aborts.append(transaction)
            raise plait.Unavailable("a partition has no leader")

    monkeypatch.setattr(Transaction, "_prepare", abort_at_first)
    with engine.begin() as connection:
        job = outbox.enqueue(connection, work.prepare())
    start_relay(app=app)
    assert job.result(HANG_S) == "done"
    assert (len(aborts), [info.status for info in client.queue("tasks").jobs()]) == (4, ["done"])


@SQLITE
def test_the_command_relays_until_it_is_stopped(engine, url, project):
    project.client.topic("orders")
    process = project.python("-m", "plait", "relay", "--http=127.0.0.1:0", PLAIT_OUTBOX_URL=url)
    publish(engine, "one")
    assert stored(project.client, engine) == ["one"]
    assert "plait_outbox_oldest_row_age_seconds{" in project.get("/metrics")[1]
    process.terminate()
    assert process.wait(HANG_S) == 0
