"""Engines with the outbox's tables."""

from sqlalchemy import MetaData, create_engine, event, text

from plait import outbox


def engine_for(url):
    if not url.startswith("sqlite"):
        return create_engine(url, pool_pre_ping=True)
    engine = create_engine(url, connect_args={"isolation_level": None, "timeout": 30})
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    return engine


def with_tables(url):
    engine, metadata = engine_for(url), MetaData()
    outbox.define_tables(metadata)
    metadata.create_all(engine)
    return engine


def query(engine, sql, **parameters):
    with engine.begin() as connection:
        result = connection.execute(text(sql), parameters)
        return [tuple(row) for row in result] if result.returns_rows else None


def count(engine, table="plait_outbox"):
    return query(engine, f"SELECT count(*) FROM {table}")[0][0]
