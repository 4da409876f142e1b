"""The tables. Run `python database.py` to create them. Real services would each have their own database."""

import os

from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from plait import outbox

engine = create_engine(os.environ.get("DATABASE_URL", "sqlite:///orders.db"))
Session = sessionmaker(engine)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"

    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]
    cents: Mapped[int]
    is_cancelled: Mapped[bool] = mapped_column(default=False)
    invoice_job_id: Mapped[str] = mapped_column(default="")


class Payment(Base):
    __tablename__ = "payments"

    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int]
    cents: Mapped[int]
    """Negative for a refund."""


class StockChange(Base):
    __tablename__ = "stock_changes"

    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]
    count: Mapped[int]


outbox.define_tables(Base.metadata)

if __name__ == "__main__":
    with engine.begin() as connection:
        if engine.name == "sqlite":
            connection.exec_driver_sql("PRAGMA journal_mode=WAL")  # so that readers and the writer do not wait
        Base.metadata.create_all(connection)
