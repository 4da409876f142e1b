"""The processes of a history: writers, relays and consumers, chosen by ROLES.

A writer's transaction numbers an order's next event in the table `events`, and publishes it or enqueues a job for
it. A consumer adds what it gets to the table `received`.
"""

import os
import threading
import time
from dataclasses import dataclass
from random import Random

from sqlalchemy import text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

import plait
from plait import outbox
from plait.outbox import relay, sender
from tests.integration.outbox.databases import engine_for

ORDERS = 8
WRITERS = 3
LARGE_BYTES = 3_000

# To keep the histories short.
relay.WATCH_S, relay.LEASE_S, sender.TRANSACTION_S, sender.ROWS_MAX = 0.3, 2, 3, 20

app = plait.Worker()
roles, seed = os.environ["ROLES"].split(), os.environ["SEED"]
engine = engine_for(os.environ["DATABASE"])
random = Random(seed)


@dataclass
class Event:
    order: int
    number: int
    padding: str = ""


def receive(kind, event, attempt):
    choice = random.random()
    with Session(engine) as session, session.begin():
        if outbox.record_once(session, attempt):
            row = {"kind": kind, "order": event.order, "number": event.number}
            session.execute(
                text('INSERT INTO received (kind, "order", number) VALUES (:kind, :order, :number)'), row
            )
        if choice < 0.05:
            raise OSError("before the commit")
    if choice > 0.95:
        raise OSError("after the commit")


RETRIES = {"max_attempts": 1_000, "backoff_s": 0.02, "backoff_max_s": 0.1, "concurrency": 3}
consumers = app if "consumer" in roles else plait.Worker()


@consumers.subscription("orders", "billing", **RETRIES)
def bill(event: Event, attempt: plait.Attempt):
    receive("event", event, attempt)


@consumers.task(queue="jobs", **RETRIES)
def ship(event: Event) -> int:
    receive("job", event, plait.current_attempt())
    return event.number


def add_event(session, chance, order):
    next_number = text("UPDATE orders SET events = events + 1 WHERE id = :order RETURNING events")
    event = Event(order, session.scalar(next_number, {"order": order}))
    row = {"kind": chance.choice(["event", "event", "job"]), "order": order, "number": event.number, "job": None}
    if row["kind"] == "job":
        row["job"] = outbox.enqueue(session, ship.using(group=str(order)).prepare(event)).id
    else:
        event.padding = "x" * LARGE_BYTES if chance.random() < 0.01 else ""
        outbox.publish(session, "orders", event, key=str(order))
    session.execute(text("INSERT INTO events VALUES (:kind, :order, :number, :job)"), row)


def write(chance):
    while not os.path.exists("stop"):
        try:
            with Session(engine) as session:
                for order in sorted(chance.choices(range(ORDERS), k=chance.randint(1, 3))):
                    savepoint = session.begin_nested()
                    add_event(session, chance, order)
                    savepoint.rollback() if chance.random() < 0.15 else savepoint.commit()
                time.sleep(0.1 if chance.random() < 0.1 else 0)  # others draw later ids, and commit first
                session.rollback() if chance.random() < 0.15 else session.commit()
        except DBAPIError:
            pass  # the database is restarting
        time.sleep(chance.uniform(0, 0.2))


if "relay" in roles:
    app.relay(engine)
if "writer" in roles:
    app.queue("unused")(lambda value: None)

    @app.on_startup
    def start_writers():
        for number in range(WRITERS):
            threading.Thread(target=write, args=(Random(f"{seed} {number}"),), daemon=True).start()
