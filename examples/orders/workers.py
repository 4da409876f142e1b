"""Three workers. Run each with a command such as `plait worker workers:payment`."""

import asyncio
import time

from models import Invoice, Order

import plait

payment, inventory, notification = plait.Worker(), plait.Worker(), plait.Worker()


@payment.subscription("orders", "payment", concurrency=2)
async def charge(order: Order) -> None:
    await asyncio.sleep(0.1)  # a slow payment provider
    print(f"charged order {order.id}", flush=True)


@inventory.subscription("orders", "inventory")
def reserve(order: Order) -> None:
    print(f"reserved {order.item} for order {order.id}", flush=True)


@notification.subscription("orders", "notification")
async def confirm(order: Order) -> None:
    print(f"confirmed order {order.id}", flush=True)


@notification.queue("invoices")
def send_invoice(invoice: Invoice) -> None:
    time.sleep(0.02)  # rendering a PDF
    print(f"invoiced order {invoice.order_id}", flush=True)
