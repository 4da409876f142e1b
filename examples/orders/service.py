"""The order service. Run it with `uvicorn service:api`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from models import Invoice, Order

import plait


@asynccontextmanager
async def lifespan(api: FastAPI) -> AsyncIterator[None]:
    # The client retries a refused publish until its deadline, so keep that short for a web request.
    async with plait.connect(deadline_s=3) as client:
        api.state.orders = await client.topic("orders")
        api.state.invoices = await client.queue("invoices", max_backlog_records=10)
        yield


api = FastAPI(lifespan=lifespan)


@api.post("/orders", status_code=202)
async def place_order(order: Order) -> None:
    await api.state.orders.publish(order)  # returns once the event is on disk


@api.post("/invoices", status_code=202)
async def request_invoice(invoice: Invoice) -> None:
    await api.state.invoices.publish(invoice)


@api.exception_handler(plait.Overloaded)
async def too_many_requests(request: Request, error: plait.Overloaded) -> JSONResponse:
    return JSONResponse({"detail": "Too busy; try again later."}, status_code=429, headers={"Retry-After": "1"})
