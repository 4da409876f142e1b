"""`record_once`, with which a redelivery changes nothing twice."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import plait
from plait import outbox
from plait.wire.batch import Record
from tests.integration.outbox.databases import count, query
from tests.integration.worker.project import HANG_S, until


def attempt_at(offset, source="subscription billing of orders", value=b"x"):
    return plait.Attempt("handle", source, plait.Received(Record(offset, 1_000, None, value), 0), 1)


def record(engine, attempt, **options):
    with engine.begin() as connection:
        return outbox.record_once(connection, attempt, **options)


def test_each_source_has_each_message_once_unless_it_rolls_back(engine):
    with engine.connect() as connection:
        assert outbox.record_once(connection, attempt_at(0))
    attempts = [
        attempt_at(0),
        attempt_at(1),
        attempt_at(0, "subscription mail of orders"),
        attempt_at(0, value=b"y"),
    ]
    assert [record(engine, each) for each in attempts * 2] == [True] * 4 + [False] * 4


def test_a_concurrent_duplicate_waits_and_is_no_error(engine):
    """JasperFx/wolverine#2639: a duplicate key froze the partition."""
    has_recorded, may_commit = threading.Event(), threading.Event()

    def first():
        with engine.begin() as connection:
            assert outbox.record_once(connection, attempt_at(0))
            has_recorded.set()
            may_commit.wait()

    with ThreadPoolExecutor(2) as threads:
        running = threads.submit(first)
        assert has_recorded.wait(HANG_S)
        second = threads.submit(record, engine, attempt_at(0))
        may_commit.set()
    assert (running.result(), second.result()) == (None, False)


def test_expired_records_are_deleted_a_few_at_a_time(engine):
    """Particular/NServiceBus.Persistence.Sql#575 and #8: the table grew for ever, or one DELETE locked it all."""
    with engine.begin() as connection:
        for offset in range(300):
            outbox.record_once(connection, attempt_at(offset))
    query(engine, "UPDATE plait_inbox SET expires_ms = 1")
    sizes = []
    while query(engine, "SELECT 1 FROM plait_inbox WHERE expires_ms = 1 LIMIT 1"):
        record(engine, attempt_at(1_000 + len(sizes)))
        sizes.append(count(engine, "plait_inbox") - len(sizes) - 1)
    assert sorted(set(sizes) - {300}) == [0, 44]


def test_an_async_session_records_too(engine, url):
    async def main():
        own = create_async_engine(url.replace("+psycopg", "+asyncpg").replace("sqlite:", "sqlite+aiosqlite:"))
        async with AsyncSession(own) as session, session.begin():
            found = [await outbox.arecord_once(session, attempt_at(0)) for _ in range(2)]
        await own.dispose()
        return found

    assert asyncio.run(main()) == [True, False]


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
def test_a_message_or_job_that_fails_after_its_commit_changes_nothing_again(engine, client, plait_worker):
    app, seen = plait.Worker(), []

    def handle(attempt: plait.Attempt):
        seen.append(record(engine, attempt))
        raise OSError

    app.queue("mails", max_attempts=2, backoff_s=0.001)(handle)
    work = app.task(max_attempts=1, name="work")(lambda: handle(plait.current_attempt()))
    plait_worker(app)
    client.queue("mails").publish("one")
    dead = client.queue("mails.dead")
    until(lambda: dead.backlog().records)
    dead.redrive()
    until(lambda: len(seen) == 4)
    job = work.enqueue()
    until(lambda: job.status == "failed")
    job.retry()
    until(lambda: len(seen) == 6)
    assert seen == [True, False, False, False, True, False]
    with pytest.raises(OSError):  # noqa: PT011 - it has no text
        work()
    assert seen[-1], "a direct call has no message, so it is always new"
