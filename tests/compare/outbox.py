"""Measures the outbox on PostgreSQL, and key order. Run `python -m tests.compare.outbox [--rows N] [ROW...]`."""

from __future__ import annotations

import argparse
import random
import subprocess
import sys
import time
from contextlib import contextmanager
from statistics import median, quantiles

import sqlalchemy

import plait
from plait import outbox
from plait.common.child_process import kill_and_reap
from tests.compare.tasks import running_broker
from tests.integration.outbox.databases import with_tables
from tests.postgres import Postgres

ROUNDS, COMMITS, RECORDS, KEYS, SLOTS, CHUNK = 5, 500, 10_000, 1_000, 10, 10_000
HANDLED_PER_S_MAX = 10_000
EVENT = b"x" * 100
COPY_ROWS = """
INSERT INTO plait_outbox (created_us, destination, key, value, headers, key_hash)
SELECT created_us + copy, destination, key, value, headers, key_hash
FROM plait_outbox, generate_series(1, :copies) AS copy ORDER BY copy, id
"""

app = plait.Worker()


def handle(event: bytes) -> None:
    pass


async def handle_async(event: bytes) -> None:
    pass


for function in (handle, handle_async):
    for is_ordered in (True, False):
        app.subscription(f"{function.__name__}-{is_ordered}", "work", concurrency=SLOTS, ordered=is_ordered)(
            function
        )


@contextmanager
def running(*arguments):
    process = subprocess.Popen([sys.executable, "-m", "plait", *arguments], stderr=subprocess.DEVNULL)
    try:
        yield
    finally:
        kill_and_reap(process)


@contextmanager
def database():
    with Postgres() as server:
        url = server.new_database()
        engine = with_tables(url)
        yield url, engine
        engine.dispose()


def delay_row(_):
    """From the return of a commit until a consumer has the message. Each commit finds the relay idle."""
    with running_broker() as (_, client), database() as (url, engine), running("relay", url):
        delays_ms = []
        with client.topic("orders").subscribe("work", shared=True) as consumer:
            for _ in range(1 + COMMITS):
                time.sleep(random.uniform(0.05, 0.1))
                with engine.begin() as connection:
                    outbox.publish(connection, "orders", EVENT, key="7")
                committed_s = time.perf_counter()
                message = next(consumer)
                delays_ms.append((time.perf_counter() - committed_s) * 1_000)
                message.ack()
    del delays_ms[0]  # the relay was starting
    print(f"ms from commit to delivery: median {median(delays_ms):.1f}, p99 {quantiles(delays_ms, n=100)[98]:.1f}")


def publish_rate(topic, rows):
    began_s = time.perf_counter()
    for first in range(0, rows, CHUNK):
        topic.publish_many([plait.Message(EVENT, key=str(row % KEYS)) for row in range(first, first + CHUNK)])
    return rows / (time.perf_counter() - began_s)


def drain_row(rows):
    """One relay drains a full table. Its start is not timed."""
    with running_broker() as (_, client), database() as (url, engine):
        with engine.begin() as connection:
            for key in range(KEYS):
                outbox.publish(connection, "orders", EVENT, key=str(key))
            connection.execute(sqlalchemy.text(COPY_ROWS), {"copies": rows // KEYS - 1})
        orders = client.topic("orders")
        before = publish_rate(client.topic("before"), rows)
        samples = []  # (time, rows sent)
        with running("relay", url):
            while not samples or samples[-1][1] < rows:
                time.sleep(0.1)
                if sent := orders.describe().details["partitions_detail"][0]["end"]:
                    samples.append((time.perf_counter(), sent))
        direct = (before + publish_rate(client.topic("after"), rows)) / 2
    fifth = len(samples) // 5
    whole, start, end = map(rate_of, (samples, samples[:fifth], samples[-fifth:]))
    print(f"rows/s draining {rows:,}: {whole:,.0f}, publish_many {direct:,.0f}: {whole / direct:.2f}")
    print(f"rows/s in the last fifth {end:,.0f}, in the first {start:,.0f}: {end / start:.2f}")


def rate_of(samples):
    (first_s, first), (last_s, last) = samples[0], samples[-1]
    return (last - first) / (last_s - first_s)


def order_row(_):
    """One worker drains a paused subscription, ordered and unordered in turn. The keys come at random."""
    with running_broker() as (_, client), running("worker", f"{__spec__.name}:app"):
        for function in (handle, handle_async):
            topics = [client.topic(f"{function.__name__}-{is_ordered}") for is_ordered in (True, False)]
            pairs = [[handling_rate(topic) for topic in topics] for _ in range(1 + ROUNDS)][1:]
            ratios = sorted(ordered / unordered for ordered, unordered in pairs)
            ordered, unordered = map(median, zip(*pairs, strict=True))
            print(
                f"records/s of {function.__name__}, ordered {ordered:,.0f}, unordered {unordered:,.0f}: "
                f"{median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
            )


def handling_rate(topic):
    while not topic.subscriptions():
        time.sleep(0.1)
    topic.change_subscription("work", paused=True)
    topic.publish_many([plait.Message(EVENT, key=str(random.randrange(KEYS))) for _ in range(RECORDS)])
    began_s = time.perf_counter()
    topic.change_subscription("work", paused=False)
    while left := topic.subscriptions()[0]["backlog_records"]:
        time.sleep(left / HANDLED_PER_S_MAX)  # asking often would slow the broker
    return RECORDS / (time.perf_counter() - began_s)


ROWS = {"delay": delay_row, "drain": drain_row, "order": order_row}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=list(ROWS), help=", ".join(ROWS))
    parser.add_argument("--rows", type=int, default=1_000_000)
    arguments = parser.parse_args()
    for name in arguments.names:
        ROWS[name](arguments.rows)
