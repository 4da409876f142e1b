"""The relay's queries. Each function is one database transaction.

A row is *pending* until it is sent and deleted, or *held*. A held row either has an `error`, or follows such a row
of its key.

Rule: a row is taken only if each earlier row of its key is taken with it, or is gone. `take` decides that from one
snapshot, so it does not matter which relay has held or released a row, or when.
"""

from __future__ import annotations

import json
import secrets
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from plait.outbox.database import POSTGRESQL, Database

RETRIED_ROWS_MAX = 10
"""How many refused rows are released at a time. Each then needs a transaction of its own."""

_DESTINATIONS = """
WITH RECURSIVE found(name) AS (
    SELECT min(destination) FROM plait_outbox WHERE held_ms IS NULL
    UNION ALL
    SELECT (SELECT min(destination) FROM plait_outbox WHERE held_ms IS NULL AND destination > name)
    FROM found WHERE name IS NOT NULL
)
SELECT name FROM found WHERE name IS NOT NULL
"""
# With `destination = ...`, PostgreSQL may walk the primary key, past the backlog of all other destinations.
_TAKE = """
SELECT id, created_us, "key", "value", headers, error, EXISTS (
    SELECT 1 FROM plait_outbox AS held
    WHERE held.held_ms IS NOT NULL AND held.key_hash = sized.key_hash AND held.id < sized.id
)
FROM (
    SELECT *, sum(size_bytes) OVER (ORDER BY destination, id) - size_bytes AS earlier_bytes
    FROM (
        SELECT *, coalesce(length("value"), 0) + coalesce(length("key"), 0) + length(headers) AS size_bytes
        FROM plait_outbox
        WHERE held_ms IS NULL AND destination BETWEEN :destination AND :destination
        ORDER BY destination, id LIMIT :rows
    ) AS oldest
) AS sized
WHERE earlier_bytes < :size_bytes ORDER BY destination, id
"""
_RELEASE_FOLLOWERS = """
UPDATE plait_outbox SET held_ms = NULL
WHERE held_ms IS NOT NULL AND error IS NULL AND NOT EXISTS (
    SELECT 1 FROM plait_outbox AS refused
    WHERE refused.held_ms IS NOT NULL AND refused.key_hash = plait_outbox.key_hash AND refused.error IS NOT NULL
)
"""
_RELEASE_REFUSED = """
UPDATE plait_outbox SET held_ms = NULL WHERE id IN (
    SELECT id FROM plait_outbox AS refused
    WHERE held_ms IS NOT NULL AND error IS NOT NULL AND (:is_recovering OR held_ms <= coalesce((
        SELECT created_us / 1000 FROM plait_outbox
        WHERE held_ms IS NULL AND destination BETWEEN refused.destination AND refused.destination
        ORDER BY destination, id LIMIT 1
    ), held_ms))
    ORDER BY held_ms LIMIT :rows
)
"""
# The table's statistics are mostly those of an empty table, also while it has a million rows. A deletion must be
# durable, because the broker forgets which rows it has.
_SETTINGS = """
SELECT set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
    set_config('jit', 'off', true), set_config('plan_cache_mode', 'force_custom_plan', true),
    CASE current_setting('synchronous_commit') WHEN 'off' THEN set_config('synchronous_commit', 'on', true) END
"""


class Row(NamedTuple):
    id: int
    created_us: int
    """Tells the row from a later one with its id, as after a restore of the database."""
    key: bytes | None
    value: bytes | None
    headers: bytes
    error: str | None
    """Why Plait has refused it before."""


class Limits(NamedTuple):
    """Of one transaction, which has at least one row."""

    rows: int
    size_bytes: int


class Backlog(NamedTuple):
    oldest_us: int | None
    held_rows: int
    refused_rows: int


def outbox_name(database: Database) -> str:
    """Return the random name that tells this database's outbox from all others."""
    database.execute(
        "INSERT INTO plait_outbox_name (id, name) VALUES (1, :name) ON CONFLICT (id) DO NOTHING",
        name=secrets.token_hex(6),
    )
    ((name,),) = database.execute("SELECT name FROM plait_outbox_name WHERE id = 1").rows
    return str(name)


def pending_destinations(database: Database) -> list[str]:
    return [name for (name,) in database.execute(_DESTINATIONS).rows]


def take(destination: str, limits: Limits, database: Database) -> tuple[list[Row], list[int]]:
    """Return the next rows to send, and the ids of those to hold. A row that was refused before comes alone."""
    _configure(database)
    found = database.execute(_TAKE, destination=destination, **limits._asdict()).rows
    rows: list[Row] = []
    followers: list[int] = []
    for row_id, created_us, key, value, headers, error, follows_held in found:
        if follows_held:
            followers.append(row_id)
            continue
        if rows and (error is not None or rows[0].error is not None):
            break
        rows.append(Row(row_id, created_us, _bytes(key), _bytes(value), bytes(headers), error))
    return rows, followers


def delete(ids: Sequence[int], created_us: Sequence[int], database: Database) -> None:
    _configure(database)
    database.execute(
        f"DELETE FROM plait_outbox WHERE id {_among(database, 'ids')} AND created_us {_among(database, 'times')}",
        ids=_listed(database, ids),
        times=_listed(database, created_us),
    )


def hold_followers(ids: Sequence[int], now_ms: int, database: Database) -> None:
    _configure(database)
    _hold(ids, None, now_ms, database)


def _hold(ids: Sequence[int], error: str | None, now_ms: int, database: Database) -> None:
    database.execute(
        f"UPDATE plait_outbox SET held_ms = :now_ms, error = :error WHERE id {_among(database, 'ids')}",
        ids=_listed(database, ids),
        error=error,
        now_ms=now_ms,
    )


def refuse(errors: Mapping[int, str], now_ms: int, database: Database) -> None:
    """Hold rows, given by their ids, with their errors."""
    ids_by_error = defaultdict(list)
    for row_id, error in errors.items():
        ids_by_error[error].append(row_id)
    _configure(database)
    for error, ids in ids_by_error.items():
        _hold(ids, error, now_ms, database)


def backlog(database: Database) -> Backlog:
    _configure(database)
    oldest = database.execute("SELECT created_us FROM plait_outbox ORDER BY id LIMIT 1").rows
    (counts,) = database.execute("SELECT count(*), count(error) FROM plait_outbox WHERE held_ms IS NOT NULL").rows
    return Backlog(oldest[0][0] if oldest else None, *counts)


def release(is_recovering: bool, database: Database) -> None:
    """Make some refused rows pending again, and all rows that followed one that is gone.

    A refused row waits for the rows that were pending when it was refused, so that retries cannot starve them. It
    does not wait if `is_recovering`, which means that the last retry has succeeded.
    """
    _configure(database)
    database.execute(_RELEASE_FOLLOWERS)
    database.execute(_RELEASE_REFUSED, rows=RETRIED_ROWS_MAX, is_recovering=is_recovering)


def _configure(database: Database) -> None:
    if database.dialect == POSTGRESQL:
        database.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")  # so that no writer has to retry
        database.execute(_SETTINGS)


def _among(database: Database, parameter: str) -> str:
    if database.dialect == POSTGRESQL:
        return f"= ANY(CAST(:{parameter} AS bigint[]))"
    return f"IN (SELECT value FROM json_each(:{parameter}))"


def _listed(database: Database, numbers: Sequence[int]) -> object:
    return list(numbers) if database.dialect == POSTGRESQL else json.dumps(numbers)


def _bytes(content: Any) -> bytes | None:
    return None if content is None else bytes(content)  # psycopg2 returns a memoryview
