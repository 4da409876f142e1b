"""Gives the relay transactions of its own, without blocking the event loop."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, TypeVar

import anyio
import anyio.to_thread

from plait.outbox.database import SQLITE, Database, check_dialect, is_django, of_django, of_sqlalchemy
from plait.wire.errors import SettingInvalid

T = TypeVar("T")
Work = Callable[[Database], Any]
CONNECTIONS_MAX = 3
TRANSACTION_S = 60
"""After this time, the relay gives up on a database that does not answer, and connects again."""


class Connector(NamedTuple):
    name: str
    """The database's, for logs and metrics."""
    transact: Callable[[Work], Awaitable[Any]]
    close: Callable[[], Awaitable[None]]
    """Closes the connections that the application does not own."""


class Transactor:
    """Uses a connector during one run of a relay."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self._connections = anyio.Semaphore(CONNECTIONS_MAX, fast_acquire=True)

    async def __call__(self, work: Callable[[Database], T]) -> T:
        async with self._connections:
            with anyio.move_on_after(TRANSACTION_S):
                result: T = await self._connector.transact(work)
                return result
        raise TimeoutError(f"the database has not answered for {TRANSACTION_S} s")


def connector_for(database: Any) -> Connector:
    """Raises SettingInvalid. It does not connect yet."""
    if is_django(database):
        check_dialect(database.vendor)
        connections = _DjangoConnections(database.alias)
        return Connector(database.alias, partial(_in_thread, connections.transact), connections.close)
    try:
        import sqlalchemy
    except ImportError:
        raise SettingInvalid("The relay needs SQLAlchemy. Run: pip install 'plait[sqlalchemy]'") from None
    is_own = isinstance(database, str | sqlalchemy.URL)
    engine = _create_engine(database) if is_own else database
    sync_engine = getattr(engine, "sync_engine", engine)
    if not isinstance(sync_engine, sqlalchemy.Engine) or not hasattr(engine, "dispose"):
        raise SettingInvalid(
            f"A relay takes a URL, an engine or Django's `connection`, got a {type(database).__name__}."
        )
    check_dialect(sync_engine.dialect.name)
    if sync_engine.dialect.name == SQLITE and sync_engine.url.database in (None, "", ":memory:"):
        raise SettingInvalid("A relay needs connections of its own, so SQLite must use a file, not memory.")
    is_async = engine is not sync_engine

    async def close() -> None:
        if is_own:
            await (engine.dispose() if is_async else anyio.to_thread.run_sync(engine.dispose))

    transact = (
        partial(_with_async_engine, engine) if is_async else partial(_in_thread, partial(_with_engine, engine))
    )
    return Connector(sync_engine.url.database or "", transact, close)


def _create_engine(url: Any) -> Any:
    from sqlalchemy import create_engine, make_url
    from sqlalchemy.exc import ArgumentError

    try:
        parsed = make_url(url)
        if parsed.get_backend_name() == "postgres":
            raise SettingInvalid("SQLAlchemy does not know postgres://. Begin the URL with postgresql+psycopg://.")
        check_dialect(parsed.get_backend_name())
        if not parsed.get_dialect().is_async:
            return create_engine(parsed)
        from sqlalchemy.ext.asyncio import create_async_engine

        return create_async_engine(parsed)
    except (ArgumentError, ValueError):  # their text may have the password
        raise SettingInvalid(
            "The database's URL is invalid. Write it as postgresql+psycopg://USER:PASSWORD@HOST/NAME or "
            "sqlite:///FILE."
        ) from None
    except ImportError as error:
        raise SettingInvalid(f"The database's driver is missing: {error}. Install it, or name another.") from None


async def _in_thread(transact: Callable[[Work], Any], work: Work) -> Any:
    # A limiter of its own, so that the application's threads cannot hold the relay up.
    return await anyio.to_thread.run_sync(transact, work, abandon_on_cancel=True, limiter=anyio.CapacityLimiter(1))


def _with_engine(engine: Any, work: Work) -> Any:
    with engine.begin() as connection:
        return work(of_sqlalchemy(connection))


async def _with_async_engine(engine: Any, work: Work) -> Any:
    async with engine.begin() as connection:
        return await connection.run_sync(lambda inner: work(of_sqlalchemy(inner)))


class _DjangoConnections:
    """Django's own connections belong to a thread each, and the relay's calls run in any thread."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self._idle: list[Any] = []

    def transact(self, work: Work) -> Any:
        from django.db import connections

        try:
            connection = self._idle.pop()
        except IndexError:
            connection = connections.create_connection(self._alias)
            connection.inc_thread_sharing()
        try:
            database = of_django(connection)
            database.execute("BEGIN")
            result = work(database)
            database.execute("COMMIT")
        except BaseException:
            with suppress(Exception):
                connection.rollback()
            connection.close()
            raise
        connection.queries_log.clear()  # with DEBUG, it would keep thousands of long statements
        self._idle.append(connection)
        return result

    async def close(self) -> None:
        while self._idle:
            await anyio.to_thread.run_sync(self._idle.pop().close)
