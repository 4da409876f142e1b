"""Four workers. Run each with a command such as `plait worker workers:payment`."""

import time

from database import Payment, Session, StockChange, engine
from events import OrderEvent

import plait
from plait import outbox

INVOICE_PAGES = 3

office = plait.Worker()
payment = plait.Worker()
inventory = plait.Worker()
notification = plait.Worker()

office.relay(engine)


@office.task(queue="invoices", concurrency=8)
def render_invoice(order_id: int) -> str:
    for page in range(1, INVOICE_PAGES + 1):
        plait.current_attempt().report_progress(f"page {page} of {INVOICE_PAGES}")
        time.sleep(0.3)
    return f"invoice-{order_id}.pdf"


@payment.subscription("orders", "payment", concurrency=4)
def settle(event: OrderEvent, attempt: plait.Attempt) -> None:
    ask_bank(event, attempt)
    with Session.begin() as session:
        if outbox.record_once(session, attempt):
            cents = event.cents if event.kind == "placed" else -event.cents
            session.add(Payment(order_id=event.order_id, cents=cents))


def ask_bank(event: OrderEvent, attempt: plait.Attempt) -> None:
    """Stands for a slow and unreliable provider. Give a real one an idempotency key, such as "placed-7"."""
    time.sleep(0.1)
    if event.kind == "placed" and event.order_id % 5 == 0 and attempt.number == 1:
        raise ConnectionError("the bank did not answer")


@inventory.subscription("orders", "inventory", concurrency=4)
def change_stock(event: OrderEvent, attempt: plait.Attempt) -> None:
    with Session.begin() as session:
        if outbox.record_once(session, attempt):
            session.add(StockChange(item=event.item, count=-1 if event.kind == "placed" else 1))


@notification.subscription("orders", "notification", concurrency=4)
async def notify(event: OrderEvent) -> None:
    print(f"mail: order {event.order_id} is {event.kind}", flush=True)
