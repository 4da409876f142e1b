"""Kafka Connect, set up as the manual shows, copies a PostgreSQL table to a file through Plait."""

import json
import re
import shutil
import time
from contextlib import suppress

import httpx
import pytest

from tests.compare import brokers, install
from tests.compare.processes import Processes
from tests.mirror.kafka_clients import Kafka

TOPIC = "shop.public.orders"
ROWS_PER_STEP = 200
NOT_AS_ROOT = ("unshare", "--map-user=1000")
"""PostgreSQL refuses to run as root."""


def example(language):
    page = (install.ROOT / "docs/works-with.md").read_text()
    return re.search(rf"```{language}\n(.*?)```", page, re.S)[1]


class Orders:
    """A table in a new PostgreSQL."""

    def __init__(self, processes):
        (self.port,) = brokers.free_ports(1)
        self.count = 0
        programs = install.postgres()
        data = processes.folder / "postgres"
        install.run(*NOT_AS_ROOT, programs / "initdb", "--no-sync", "--username", "postgres", data)
        server = (programs / "postgres", "-D", data, "-h", "127.0.0.1", "-p", self.port, "-k", "")
        processes.spawn(*NOT_AS_ROOT, *server, "-c", "wal_level=logical")
        status = data / "postmaster.pid"
        processes.wait_until(lambda: status.exists() and "\nready" in status.read_text(), "PostgreSQL")
        self._execute("create table orders (id integer primary key)")

    def _execute(self, statement):
        install.run(install.postgres() / "psql", f"postgresql://postgres@127.0.0.1:{self.port}", "-c", statement)

    def insert(self):
        self._execute(f"insert into orders select generate_series({self.count}, {self.count + ROWS_PER_STEP - 1})")
        self.count += ROWS_PER_STEP


def start_connect(processes, bootstrap, connectors):
    (port,) = brokers.free_ports(1)
    settings = example("properties").replace(":8083", f":{port}").replace("127.0.0.1:9092", bootstrap)
    settings = settings.replace("/opt/connectors", str(install.debezium().parent))
    quicker_restart = (
        "plugin.discovery=service_load\nscheduled.rebalance.max.delay.ms=0\nconsumer.session.timeout.ms=10000\n"
    )
    (processes.folder / "settings").write_text(settings + quicker_restart)
    jars = install.kafka(("connect-runtime", "connect-file"), "kafka-connect")
    java = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{jars}/*")
    processes.spawn(*java, "org.apache.kafka.connect.cli.ConnectDistributed", "settings")
    with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60, trust_env=False) as api:

        def is_healthy():
            time.sleep(0.2)
            with suppress(httpx.TransportError):
                return api.get("/health").is_success

        processes.wait_until(is_healthy, "Connect")
        for name, config in connectors.items():
            response = api.put(f"/connectors/{name}/config", json=config)
            assert response.is_success, response.text


@pytest.mark.verify
@pytest.mark.timeout(900)
@pytest.mark.skipif(not (shutil.which("mvn") and shutil.which("micromamba")), reason="needs Maven and micromamba")
def test_each_row_is_stored_once_through_kills(cluster, tmp_path):
    output = tmp_path / "orders.txt"
    output.touch()
    with Processes(tmp_path / "connect") as processes:
        orders = Orders(processes)
        orders.insert()  # for Debezium's snapshot
        source = json.loads(example("json")) | {"database.port": str(orders.port)}
        sink = {"connector.class": "FileStreamSink", "topics": TOPIC, "file": str(output)}
        start_connect(processes, cluster.bootstrap, {"shop": source, "file": sink})

        def file_has_all_rows():
            time.sleep(0.2)
            return len(set(re.findall(r"after=Struct\{id=(\d+)\}", output.read_text()))) == orders.count

        processes.wait_until(file_has_all_rows, "the snapshot")
        for node in cluster.nodes:
            orders.insert()
            node.kill()
            orders.insert()
            processes.wait_until(file_has_all_rows, f"the rows after the kill of node {node.node_id}")
            node.start()
        processes.kill_and_restart()
        orders.insert()
        processes.wait_until(file_has_all_rows, "the rows after Connect's restart")

        def stored_ids():
            return [json.loads(key)["payload"]["id"] for key, *_ in Kafka(cluster.bootstrap).contents(TOPIC)]

        processes.wait_until(lambda: len(stored_ids()) >= orders.count, "the last commit")
        assert stored_ids() == list(range(orders.count))
