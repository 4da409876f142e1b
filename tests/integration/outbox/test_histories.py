"""Seeded histories, in which every real process is killed. PLAIT_OUTBOX_HISTORIES sets their number."""

import itertools
import os
import signal
import time
from collections import defaultdict
from random import Random

import pytest

import plait.blocking
from tests.integration.brokers import NODES
from tests.integration.outbox.databases import count, query, with_tables
from tests.integration.worker.project import HANG_S, Project, until
from tests.integration.worker.test_histories import brokers  # noqa: F401 - a fixture
from tests.sampling import sampled

SEEDS = range(int(os.environ.get("PLAIT_OUTBOX_HISTORIES", 20)))
APPLICATION = "tests.integration.outbox.history.application:app"
LAYOUTS = (
    ["writer", "relay", "relay consumer"],
    ["writer relay", "relay consumer", "consumer"],
    ["writer", "relay consumer"],
)
FAULTS = ("kill", "kill", "terminate", "pause", "kill node", "kill database")
EVENTS_BETWEEN_FAULTS = 8


class History:
    def __init__(self, seed, project, nodes, postgres):
        self._seed, self._project, self._nodes, self._postgres = seed, project, nodes, postgres
        self._random = Random(seed)
        self._has_postgres = seed % 4 != 3
        self._url = postgres.new_database() if self._has_postgres else f"sqlite:///{project.folder}/shop.db"
        self.engine = with_tables(self._url)
        self._starts = itertools.count()
        self._processes = []

    def run(self):
        random, client = self._random, self._project.client
        serial = "bigserial" if self._has_postgres else "integer"
        for statement in (
            "CREATE TABLE orders (id integer PRIMARY KEY, events integer)",
            'CREATE TABLE events (kind text, "order" integer, number integer, job text)',
            f'CREATE TABLE received (id {serial} PRIMARY KEY, kind text, "order" integer, number integer)',
            f"INSERT INTO orders VALUES {', '.join(f'({order}, 0)' for order in range(8))}",
        ):
            query(self.engine, statement)
        orders = client.topic("orders", partitions=random.choice([1, 3]), max_record_bytes=2_000)
        client.queue("jobs", partitions=random.choice([1, 2]))
        roles = random.choice(LAYOUTS)
        self._processes = [self._start(each) for each in roles]
        for fault in random.choices(FAULTS, k=random.randint(2, 4)):
            self._wait_for_events()
            time.sleep(random.uniform(0, 0.1))
            print(fault, number := random.randrange(len(roles)), roles[number])
            self._inject(fault, number, roles[number])
        self._wait_for_events()
        self._project.touch("stop")
        orders.change(max_record_bytes=None)
        writer = self._processes[0]
        writer.kill()
        writer.wait(HANG_S)
        until(self._has_drained)

    def _start(self, roles):
        variables = {"ROLES": roles, "SEED": f"{self._seed} {next(self._starts)}", "DATABASE": self._url}
        return self._project.python("-P", "-m", "plait", "worker", APPLICATION, **variables)

    def _wait_for_events(self):
        wanted = count(self.engine, "events") + EVENTS_BETWEEN_FAULTS
        self._slowly(lambda: count(self.engine, "events") >= wanted and count(self.engine, "received"))

    def _slowly(self, condition):
        until(lambda: time.sleep(0.05) or condition())

    def _inject(self, fault, number, roles):
        process = self._processes[number]
        if fault == "kill node":
            node = self._random.choice(NODES)
            self._nodes.kill(node)
            self._nodes.spawn(node)
            self._nodes.nodes[node].wait_ready()
        elif fault == "kill database" and self._has_postgres:
            self._postgres.kill()
            self._postgres.start()
        elif fault == "pause":  # sometimes beyond a relay's lease
            process.send_signal(signal.SIGSTOP)
            time.sleep(self._random.choice([0.3, 2.5]))
            process.send_signal(signal.SIGCONT)
        else:
            process.send_signal(signal.SIGTERM if fault == "terminate" else signal.SIGKILL)
            process.wait(HANG_S)
            self._processes[number] = self._start(roles)

    def _has_drained(self):
        time.sleep(0.05)
        client = self._project.client
        if count(self.engine) or client.queue("jobs").backlog().records:
            return False
        return not client.topic("orders").subscriptions()[0]["backlog_records"]


def by_order(rows):
    numbers = defaultdict(list)
    for kind, order, number in rows:
        numbers[kind, order].append(number)
    return numbers


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(SEEDS, [0]))
def test_each_committed_row_arrives_once_and_in_order(brokers, postgres, seed, tmp_path):  # noqa: F811
    with plait.blocking.connect(brokers.addresses, namespace=f"outbox-{seed}") as client:
        project = Project(tmp_path, client, brokers.addresses, f"outbox-{seed}")
        history = History(seed, project, brokers, postgres)
        try:
            history.run()
        finally:
            project.close()
            print(project.log[-20_000:])
        engine = history.engine
        committed = by_order(query(engine, 'SELECT kind, "order", number FROM events ORDER BY number'))
        assert by_order(query(engine, 'SELECT kind, "order", number FROM received ORDER BY id')) == committed
        events = [message.json() for message in client.topic("orders").read(from_="beginning", to_end=True)]
        stored = by_order(("event", each["order"], each["number"]) for each in events)
        assert stored == {key: numbers for key, numbers in committed.items() if key[0] == "event"}
        jobs = sorted((info.id, info.status) for info in client.queue("jobs").jobs(100_000))
        assert jobs == sorted(query(engine, "SELECT job, 'done' FROM events WHERE kind = 'job'"))
        engine.dispose()
        for each in client.list():
            client.delete(each.name)
