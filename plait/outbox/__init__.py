"""Publishes messages and enqueues jobs inside a database transaction, and records which ones a handler has had.

    with Session(engine) as session, session.begin():
        session.add(order)
        outbox.publish(session, "orders", OrderPlaced(order.id), key=str(order.id))

A message is a row until a relay has stored it in Plait; see `Worker.relay`. Each function takes a SQLAlchemy
session or connection, or Django's `connection`. Those whose names begin with "a" take SQLAlchemy's async ones.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from plait.outbox.inbox import arecord_once, record_once
from plait.outbox.writing import aenqueue, apublish, enqueue, publish

if TYPE_CHECKING:
    from sqlalchemy import MetaData

__all__ = ["aenqueue", "apublish", "arecord_once", "define_tables", "enqueue", "publish", "record_once"]


def define_tables(metadata: MetaData) -> None:
    """Add the outbox's tables to an application's, so that `create_all` and Alembic create them."""
    from plait.outbox.tables import add_tables

    add_tables(metadata)
