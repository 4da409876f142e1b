"""Runs SQL on a connection of SQLAlchemy or Django. Parameters are written as `:name`."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache, partial
from typing import Any, NamedTuple, TypeVar

from plait.wire.errors import BadRequest, SettingInvalid

T = TypeVar("T")
POSTGRESQL = "postgresql"
SQLITE = "sqlite"
_OTHERS = {"mysql": "MySQL or MariaDB", "mariadb": "MariaDB"}


class Result(NamedTuple):
    rows: Sequence[Sequence[Any]]
    changed_rows: int


class Database(NamedTuple):
    dialect: str
    run: Callable[[str, Mapping[str, Any]], Result]

    def execute(self, sql: str, **parameters: Any) -> Result:
        return self.run(sql, parameters)


def check_dialect(name: str) -> str:
    if name not in (POSTGRESQL, SQLITE):
        raise SettingInvalid(
            f"The outbox works with PostgreSQL and SQLite, and not with {_OTHERS.get(name, name)}."
        )
    return name


def is_django(connection: object) -> bool:
    return hasattr(connection, "in_atomic_block")


def of_django(connection: Any) -> Database:
    return Database(check_dialect(connection.vendor), partial(_run_in_django, connection))


def of_sqlalchemy(connection: Any) -> Database:
    return Database(check_dialect(connection.dialect.name), partial(_run_in_sqlalchemy, connection))


def in_transaction(session: object) -> Database:
    """Join the caller's transaction. Raises TypeError, SettingInvalid, or BadRequest if there is none."""
    if is_django(session):
        return _in_django_transaction(session)
    if not _is_of_sqlalchemy(session):
        raise _wrong_kind(session)
    from sqlalchemy import Connection
    from sqlalchemy.orm import Session, scoped_session

    if isinstance(session, scoped_session):
        session = session()
    if isinstance(session, Session):
        # Earlier changes must lock their rows before the message gets its place in the order.
        if not session._flushing:  # an event hook may be the caller
            session.flush()
        session = session.connection()
    if not isinstance(session, Connection):
        raise _wrong_kind(session)
    database = of_sqlalchemy(session)
    if database.dialect == POSTGRESQL and getattr(session.connection.dbapi_connection, "autocommit", False):
        raise BadRequest("The connection is in AUTOCOMMIT mode, and the outbox needs a transaction.")
    return database


async def call_in_transaction(session: object, call: Callable[[Database], T]) -> T:
    """Like `in_transaction`, for an async session or connection."""
    if not _is_of_sqlalchemy(session):
        raise _wrong_kind(session)
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, async_scoped_session

    if isinstance(session, async_scoped_session):
        session = session()
    if not isinstance(session, AsyncSession | AsyncConnection):
        raise TypeError(
            f"Expected an AsyncSession or an AsyncConnection, got {type(session).__name__}. For a sync one, call "
            'the function whose name lacks the "a".'
        )
    return await session.run_sync(lambda inner: call(in_transaction(inner)))


def _in_django_transaction(connection: Any) -> Database:
    if not connection.in_atomic_block and connection.get_autocommit():
        raise BadRequest(
            f"The database {connection.alias!r} is not in a transaction. Call this inside `transaction.atomic()`."
        )
    return of_django(connection)


def _is_of_sqlalchemy(session: object) -> bool:
    return any(kind.__module__.startswith("sqlalchemy.") for kind in type(session).__mro__)


def _wrong_kind(session: object) -> TypeError:
    return TypeError(
        f"Expected the session or connection of the transaction, got {type(session).__name__}. Pass a Session, a "
        'Connection or Django\'s `connection`. The functions whose names begin with "a" take an AsyncSession or '
        "an AsyncConnection."
    )


def _run_in_django(connection: Any, sql: str, parameters: Mapping[str, Any]) -> Result:
    with connection.cursor() as cursor:
        cursor.execute(_in_pyformat(sql), parameters or None)
        return Result(cursor.fetchall() if cursor.description else (), cursor.rowcount)


def _run_in_sqlalchemy(connection: Any, sql: str, parameters: Mapping[str, Any]) -> Result:
    result = connection.execute(_as_text(sql), parameters)
    return Result(result.all(), 0) if result.returns_rows else Result((), result.rowcount)


@lru_cache
def _in_pyformat(sql: str) -> str:
    return re.sub(r":(\w+)", r"%(\1)s", sql)


@lru_cache
def _as_text(sql: str) -> Any:
    from sqlalchemy import text

    return text(sql)
