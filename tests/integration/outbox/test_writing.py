"""What a program's transaction puts into the outbox. No broker runs."""

import asyncio
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

import plait
from plait import outbox
from plait.wire.batch import read_headers
from plait.wire.headers.delivery import read_delivery
from tests.integration.outbox.databases import count, query
from tests.integration.worker.project import until

POSTGRESQL = pytest.mark.parametrize("url", ["postgresql"], indirect=True)
SQLITE = pytest.mark.parametrize("url", ["sqlite"], indirect=True)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    status: Mapped[str]


def values(engine):
    return [bytes(value).decode() for (value,) in query(engine, 'SELECT "value" FROM plait_outbox ORDER BY id')]


def test_an_inner_or_outer_rollback_sends_nothing(engine):
    """pallets-eco/flask-sqlalchemy#645: commit hooks fired at savepoints."""
    with Session(engine) as session:
        with session.begin():
            outbox.publish(session, "orders", "kept")
            with session.begin_nested() as savepoint:
                outbox.publish(session, "orders", "inner rollback")
                savepoint.rollback()
            with session.begin_nested():
                outbox.publish(session, "orders", "released")
        with session.begin_nested():
            outbox.publish(session, "orders", "outer rollback")
        session.rollback()
    assert values(engine) == ["kept", "released"]


def test_a_connection_a_scoped_session_and_a_flush_hook_can_publish(engine):
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        outbox.publish(connection, "orders", "connection")
    sessions = scoped_session(sessionmaker(engine))
    outbox.publish(sessions, "orders", "scoped")
    event.listen(sessions(), "after_flush", lambda session, _: outbox.publish(session, "orders", "hook"))
    sessions.add(Order(status="placed"))
    sessions.commit()
    sessions.remove()
    assert values(engine) == ["connection", "scoped", "hook"]


def test_async_sessions_and_connections(engine, url):
    app = plait.Worker()
    work = app.task(lambda: None, name="work")

    async def main():
        own = create_async_engine(url.replace("+psycopg", "+asyncpg").replace("sqlite:", "sqlite+aiosqlite:"))
        async with AsyncSession(own) as session:
            await outbox.apublish(session, "orders", "rolled back")
            await session.rollback()
            await outbox.apublish(session, "orders", "session", key="7")
            with pytest.raises(TypeError, match="got AsyncSession"):
                outbox.publish(session, "orders", "not awaited")
            await session.commit()
        async with own.begin() as connection:
            await outbox.aenqueue(connection, work.prepare())
        await own.dispose()

    asyncio.run(main())
    assert values(engine) == ["session", "{}"]


@POSTGRESQL
def test_a_change_locks_its_row_before_its_message_gets_its_place(engine):
    """The first writer changes its object first, but has not flushed when the second one commits."""
    Base.metadata.create_all(engine)
    query(engine, "INSERT INTO orders VALUES (7, 'placed')")
    has_published, may_commit = threading.Event(), threading.Event()

    def change(status):
        with Session(engine, autoflush=False) as session, session.begin():
            session.get(Order, 7).status = status
            outbox.publish(session, "orders", status, key="7")
            has_published.set()
            if status == "paid":
                may_commit.wait()

    with ThreadPoolExecutor(2) as threads:
        first = threads.submit(change, "paid")
        has_published.wait()
        second = threads.submit(change, "cancelled")
        until(lambda: second.done() or query(engine, "SELECT 1 FROM pg_locks WHERE NOT granted"))
        may_commit.set()
    first.result(), second.result()
    assert [(values(engine)[-1],)] == query(engine, "SELECT status FROM orders")


@SQLITE
def test_a_delay_and_a_ttl_count_from_the_call(engine):
    now_ms = time.time() * 1000
    with engine.begin() as connection:
        outbox.publish(connection, "mails", "later", delay_s=600, ttl_s=60)
    ((headers,),) = query(engine, "SELECT headers FROM plait_outbox")
    delivery = read_delivery(read_headers(headers))
    assert (delivery.delay_ms, delivery.ttl_ms) == (None, None)
    assert 599_999 <= delivery.deliver_at_ms - now_ms < 660_000
    assert delivery.expires_at_ms - delivery.deliver_at_ms == 60_000


@SQLITE
def test_mistakes_are_refused_and_store_nothing(engine):
    work = plait.Worker().task(lambda: None, name="work")
    for not_a_session in (engine, sessionmaker(engine), None):
        with pytest.raises(TypeError, match="Expected the session or connection"):
            outbox.publish(not_a_session, "orders", "x")
    with pytest.raises(TypeError, match=r"Base\.metadata"):
        outbox.define_tables(engine)
    with engine.begin() as connection:
        with pytest.raises(TypeError, match="Expected an AsyncSession"):
            anyio.run(outbox.apublish, connection, "orders", "x")
        with pytest.raises(plait.NameInvalid):
            outbox.publish(connection, "", "x")
        with pytest.raises(TypeError, match="unknown delivery option 'delay'"):
            outbox.publish(connection, "orders", "x", delay=1)
        with pytest.raises(plait.BadRequest, match="ttl_s must be"):
            outbox.publish(connection, "orders", "x", ttl_s=-1)
        with pytest.raises(TypeError, match="prepare"):
            outbox.enqueue(connection, work)
        with pytest.raises(plait.BadRequest, match="cannot be unique"):
            outbox.enqueue(connection, work.using(unique="key").prepare())
    assert count(engine) == 0


@POSTGRESQL
def test_a_connection_without_transactions_is_refused(engine, url):
    with create_engine(url, isolation_level="AUTOCOMMIT").connect() as connection:
        with pytest.raises(plait.BadRequest, match="AUTOCOMMIT"):
            outbox.publish(connection, "orders", "x")
        connection.invalidate()


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("mysql+pymysql://shop:secret@127.0.0.1/shop", "not with MySQL or MariaDB"),
        ("mariadb://shop:secret@127.0.0.1/shop", "not with MariaDB"),
        ("postgres://shop:secret@127.0.0.1/shop", "Begin the URL with postgresql"),
        ("sqlite://", "must use a file"),
        ("shop:secret@127.0.0.1", "URL is invalid"),
        ("postgresql+pg8000://shop:secret@127.0.0.1/shop", "driver is missing"),
    ],
)
def test_a_relay_refuses_other_databases_by_name(url, problem):
    with pytest.raises(plait.SettingInvalid, match=problem) as refused:
        plait.Worker().relay(url)
    assert "secret" not in str(refused.value)


@pytest.mark.slow
def test_alembic_creates_the_tables_and_then_finds_no_difference(url, tmp_path):
    def alembic(*arguments):
        subprocess.run([sys.executable, "-m", "alembic", *arguments], cwd=tmp_path, check=True)

    alembic("init", "migrations")
    environment = tmp_path / "migrations/env.py"
    own_lines = f"""import sqlalchemy, plait.outbox
target_metadata = sqlalchemy.MetaData()
plait.outbox.define_tables(target_metadata)
config.set_main_option("sqlalchemy.url", {url!r})"""
    environment.write_text(environment.read_text().replace("target_metadata = None", own_lines))
    alembic("revision", "--autogenerate")
    alembic("upgrade", "head")
    alembic("check")
    (revision,) = (tmp_path / "migrations/versions").glob("*.py")
    assert revision.read_text().count("held_ms IS") >= 4
    with create_engine(url).connect() as connection:
        outbox.publish(connection, "orders", "x")
        assert connection.scalar(text("SELECT id FROM plait_outbox")) == 1
        connection.invalidate()
