"""Records in a handler's own transaction that it has had a message."""

from __future__ import annotations

import time
from functools import partial
from hashlib import blake2b
from typing import Protocol

from plait.client.messages.types import Received
from plait.client.runtime.durations import Duration, seconds
from plait.outbox.database import POSTGRESQL, Database, call_in_transaction, in_transaction
from plait.wire.errors import BadRequest

KEEP_S = 14 * 24 * 3_600
"""Twice a topic's default retention."""
CLEANING_PREFIXES = ("00", "01", "02", "03")
"""The identities that also delete expired ones, which is one in 64."""
CLEANED_ROWS_MAX = 256

_INSERT = "INSERT INTO plait_inbox (id, expires_ms) VALUES (:id, :expires_ms) ON CONFLICT (id) DO NOTHING"
_CLEAN = """
DELETE FROM plait_inbox WHERE id IN (
    SELECT id FROM plait_inbox WHERE expires_ms < :now_ms ORDER BY expires_ms LIMIT :rows {locking}
)
"""


class Handled(Protocol):
    """What the inbox needs of a `plait.Attempt`."""

    source: str
    message: Received

    @property
    def job_id(self) -> str: ...


def record_once(session: object, attempt: Handled, *, keep_s: Duration = KEEP_S) -> bool:
    """Record the attempt's message in the session's transaction. Return False if that has been committed before.

    Each queue and subscription has its own records, which are kept for `keep_s` seconds. While another
    transaction has recorded the same message, this waits for its end. Raises as `publish` does.
    """
    return _record(attempt, keep_s, in_transaction(session))


async def arecord_once(session: object, attempt: Handled, *, keep_s: Duration = KEEP_S) -> bool:
    return await call_in_transaction(session, partial(_record, attempt, keep_s))


def _record(attempt: Handled, keep_s: Duration, database: Database) -> bool:
    if not hasattr(attempt, "job_id"):
        raise TypeError(f"Expected the handler's plait.Attempt, got a {type(attempt).__name__}.")
    if not seconds(keep_s) > 0:
        raise BadRequest(f"keep_s must be above 0 seconds, got {keep_s!r}.")
    if not attempt.source:  # a task that is called directly has no message
        return True
    identity = _identity(attempt)
    now_ms = time.time_ns() // 1_000_000
    inserted = database.execute(_INSERT, id=identity, expires_ms=now_ms + round(seconds(keep_s) * 1_000))
    if identity.startswith(CLEANING_PREFIXES):
        locking = "FOR UPDATE SKIP LOCKED" if database.dialect == POSTGRESQL else ""
        database.execute(_CLEAN.format(locking=locking), now_ms=now_ms, rows=CLEANED_ROWS_MAX)
    return inserted.changed_rows == 1


def _identity(attempt: Handled) -> str:
    """A position alone would also name the message that is there after a queue was created again."""
    if attempt.job_id:
        return blake2b(attempt.job_id.encode(), digest_size=16).hexdigest()
    message = attempt.message
    position = f"{message.partition}:{message.offset}"
    for death in message.deaths:  # the oldest is last
        if attempt.source == f"queue {death.queue}":  # a redrive has stored it again, at a new position
            position = f"{death.partition}:{death.offset}"
    digest = blake2b(f"{attempt.source}\0{position}\0{message.timestamp_ms}\0".encode(), digest_size=16)
    digest.update(message.value)
    return digest.hexdigest()
