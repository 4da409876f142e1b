"""The tables for SQLAlchemy. plait/django/outbox/models.py has the same ones."""

from __future__ import annotations

from sqlalchemy import BLANK_SCHEMA, BigInteger, Column, Index, Integer, LargeBinary, MetaData, Table, Text, text


def add_tables(metadata: MetaData) -> None:
    if not isinstance(metadata, MetaData):
        raise TypeError(f"Expected SQLAlchemy's MetaData, such as `Base.metadata`, got {metadata!r:.100}.")
    if "plait_outbox" in metadata.tables:
        return
    is_pending = text("held_ms IS NULL")
    is_held = text("held_ms IS NOT NULL")
    Table(
        "plait_outbox",
        metadata,
        Column("id", BigInteger().with_variant(Integer(), "sqlite"), primary_key=True),
        Column("created_us", BigInteger, nullable=False),
        Column("destination", Text, nullable=False),
        Column("key", LargeBinary),
        Column("value", LargeBinary),
        Column("headers", LargeBinary, nullable=False),
        Column("key_hash", BigInteger),
        Column("held_ms", BigInteger),
        Column("error", Text),
        Index("plait_outbox_pending", "destination", "id", postgresql_where=is_pending, sqlite_where=is_pending),
        Index("plait_outbox_held", "key_hash", "id", postgresql_where=is_held, sqlite_where=is_held),
        schema=BLANK_SCHEMA,
        sqlite_autoincrement=True,
    )
    Table(
        "plait_outbox_name",
        metadata,
        Column("id", Integer, primary_key=True, autoincrement=False),
        Column("name", Text, nullable=False),
        schema=BLANK_SCHEMA,
    )
    Table(
        "plait_inbox",
        metadata,
        Column("id", Text, primary_key=True),
        Column("expires_ms", BigInteger, nullable=False),
        Index("plait_inbox_expiry", "expires_ms"),
        schema=BLANK_SCHEMA,
    )
