"""The order service. Run it with `uvicorn service:api`. It takes orders also while the broker is down."""

from typing import Literal

import sqlalchemy.orm
from database import Order, Session
from events import OrderEvent
from fastapi import FastAPI, HTTPException
from pydantic import BaseModel, PositiveInt
from workers import render_invoice

import plait
from plait import outbox

api = FastAPI()


class NewOrder(BaseModel):
    item: str
    cents: PositiveInt


@api.post("/orders", status_code=201)
def place_order(new: NewOrder) -> int:
    with Session.begin() as session:
        order = Order(item=new.item, cents=new.cents)
        session.add(order)
        session.flush()  # gives the order its id
        announce(session, "placed", order)
        order.invoice_job_id = outbox.enqueue(session, render_invoice.prepare(order.id)).id
        return order.id


@api.delete("/orders/{order_id}", status_code=204)
def cancel_order(order_id: int) -> None:
    with Session.begin() as session:
        unchanged = (Order.id == order_id, ~Order.is_cancelled)
        order = session.scalar(
            sqlalchemy.update(Order).where(*unchanged).values(is_cancelled=True).returning(Order)
        )
        if order is None:
            raise HTTPException(404, "There is no such order, or it is already cancelled.")
        announce(session, "cancelled", order)


@api.get("/orders/{order_id}/invoice")
def show_invoice(order_id: int) -> dict[str, object]:
    with Session() as session:
        order = session.get(Order, order_id)
    if order is None:
        raise HTTPException(404, "There is no such order.")
    job = render_invoice.job(order.invoice_job_id)
    try:
        info = job.info()
    except plait.NotFound:
        raise HTTPException(404, "The invoice's job is still in the outbox, or ended over a day ago.") from None
    file = job.result() if info.status == "done" else None
    return {"status": info.status, "progress": info.progress, "file": file}


def announce(session: sqlalchemy.orm.Session, kind: Literal["placed", "cancelled"], order: Order) -> None:
    outbox.publish(session, "orders", OrderEvent(kind, order.id, order.item, order.cents), key=str(order.id))
