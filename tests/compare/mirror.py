"""Compares `plait mirror` with MirrorMaker 2 and RabbitMQ's shovel, which copy the same backlog into Plait.

A rate counts from 10% to 100% of the backlog, as Plait reports it, so it leaves out each tool's start.
"""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
import warnings
from contextlib import closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random
from shutil import rmtree

import pika
from confluent_kafka import Consumer, Producer, TopicPartition

import plait.blocking
from tests.compare import brokers, install
from tests.compare.processes import Processes, run_command
from tests.conformance.kafka import start_peer
from tests.mirror.kafka_clients import Kafka

NAME = "bench"
RECORD_BYTES = 1_000
PARTITIONS = 6
WIDE_PARTITIONS = 1_000
QUEUE_MESSAGES = 200_000
BODIES = [Random(number).randbytes(RECORD_BYTES) for number in range(4_096)]
MIRROR_MAKER = (install.ROOT / "tests/differential/mirror-maker.properties").read_text() + (
    "offset.lag.max = 10000\n"  # its tuning for throughput
    "plait.producer.batch.size = 262144\n"
    "plait.producer.linger.ms = 20\n"
)


class Bench:
    def __init__(self, folder, python, rounds):
        self._folders = (folder / str(number) for number in count())
        self._python = python
        self._rounds = rounds

    @contextmanager
    def processes(self):
        with Processes(next(self._folders)) as processes:
            yield processes
        rmtree(processes.folder)

    @contextmanager
    def plait(self, nodes=1):
        with self.processes() as processes:
            yield brokers.plait(processes, nodes, self._python).members[0]

    def command(self, node, *arguments):
        return [self._python, "-m", "plait", "mirror", *arguments, "--server", node.address("native")]

    def measure(self, total, start):
        """Return messages per second, and the tool's peak memory."""
        with (
            self.plait() as node,
            self.processes() as tool,
            plait.blocking.connect(node.address("native")) as client,
        ):
            process = start(tool, node)
            first = wait_for(tool, client, total // 10)
            began_s = time.perf_counter()
            for tenths in range(2, 11):
                last = wait_for(tool, client, total * tenths // 10)
            rate = (last - first) / (time.perf_counter() - began_s)
            return rate, peak_mib(process.pid) if process else 0

    def compare(self, label, total, url, start_other, prepare=lambda: None):
        def start_mirror(tool, node):
            return tool.spawn(*self.command(node, "from", url, "--only", NAME))

        results = {start_mirror: [], start_other: []}
        for _ in range(self._rounds):
            for start, found in results.items():
                prepare()
                found.append(self.measure(total, start))
        own, other = (statistics.median(rate for rate, _ in found) for found in results.values())
        memory = max(peak for _, peak in results[start_mirror])
        print(f"| {label} | {own:,.0f} | {other:,.0f} | {own / other:.2f} | {memory} MiB |", flush=True)

    @contextmanager
    def kafka_with(self, partitions, records):
        port, controller_port = brokers.free_ports(2)
        with self.processes() as processes:
            start_peer(processes, port=port, controller_port=controller_port)
            kafka = Kafka(f"127.0.0.1:{port}")
            kafka.create(NAME, partitions)
            producer = Producer(kafka.settings(enable_idempotence=True))
            for number in range(records):
                producer.produce(NAME, BODIES[number % len(BODIES)], partition=number % partitions)
                if number % 50_000 == 0:
                    producer.flush()
            producer.flush()
            os.sync()
            yield kafka

    def kafka(self, gigabytes):
        jars = install.kafka(("connect-mirror", "connect-runtime"), "kafka-mirror")
        total = round(gigabytes * 1e9 / RECORD_BYTES)

        def start_mirror_maker(tool, node):
            settings = MIRROR_MAKER.replace("kafka:9092", kafka.bootstrap).replace(
                "plait:9092", node.address("kafka")
            )
            (tool.folder / "settings").write_text(settings)
            return tool.spawn(
                "java",
                "-Xmx2g",
                "-cp",
                f"{jars}/*",
                "org.apache.kafka.connect.mirror.MirrorMaker",
                "settings",
                "--clusters",
                "plait",
            )

        with self.kafka_with(PARTITIONS, total) as kafka:
            self.compare(f"Kafka, {gigabytes:g} GB", total, f"kafka://{kafka.bootstrap}", start_mirror_maker)

    def rabbitmq(self):
        def control(*arguments):
            program = install.rabbitmq() / "lib/rabbitmq/sbin/rabbitmqctl"
            return subprocess.run([program, *arguments], env=server.variables, capture_output=True)

        def fill():
            control("clear_parameter", "shovel", NAME)
            with pika.BlockingConnection(pika.URLParameters(url)) as connection:
                channel = connection.channel()
                channel.queue_delete(NAME)
                channel.queue_declare(NAME, durable=True, arguments={"x-queue-type": "quorum"})
                channel.tx_select()
                for number in range(1, QUEUE_MESSAGES + 1):
                    channel.basic_publish(
                        "",
                        NAME,
                        BODIES[number % len(BODIES)],
                        pika.BasicProperties(delivery_mode=2, message_id=str(number)),
                    )
                    if number % 2_000 == 0:
                        channel.tx_commit()

        def start_shovel(tool, node):
            shovel = {
                "src-uri": "amqp://",
                "src-queue": NAME,
                "dest-uri": f"amqp://{node.address('amqp')}",
                "dest-queue": NAME,
            }
            control("set_parameter", "shovel", NAME, json.dumps(shovel)).check_returncode()

        with self.processes() as processes:
            server = brokers.rabbitmq(processes, 1, plugins="rabbitmq_shovel").members[0]
            url = f"amqp://{server.address('amqp')}"
            self.compare("RabbitMQ", QUEUE_MESSAGES, url, start_shovel, fill)

    def finish(self):
        total = 100 * WIDE_PARTITIONS
        with self.kafka_with(WIDE_PARTITIONS, total) as kafka, self.plait(3) as node, self.processes() as tool:
            with closing(Consumer(kafka.settings(group_id=NAME))) as consumer:
                consumer.commit(
                    offsets=[TopicPartition(NAME, each, 50) for each in range(WIDE_PARTITIONS)], asynchronous=False
                )
            tool.spawn(*self.command(node, "from", f"kafka://{kafka.bootstrap}"))
            with plait.blocking.connect(node.address("native")) as client:
                wait_for(tool, client, total)
            began_s = time.perf_counter()
            subprocess.run(self.command(node, "finish"), cwd=tool.folder, check=True, stdout=subprocess.DEVNULL)
            print(
                f"\nFinishing {WIDE_PARTITIONS:,} partitions on three nodes: {time.perf_counter() - began_s:.1f} s"
            )


def wait_for(tool, client, wanted):
    stored = 0

    def has_arrived():
        nonlocal stored
        time.sleep(0.05)
        with suppress(plait.PlaitError):
            stored = sum(each["end"] for each in client.describe(NAME).details["partitions_detail"])
        return stored >= wanted

    tool.wait_until(has_arrived, f"{wanted:,} messages")
    return stored


def peak_mib(pid):
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(fields["VmHWM"].split()[0]) >> 10


def main():
    rows = ["kafka", "rabbitmq", "finish"]
    parser = argparse.ArgumentParser(prog="scripts/compare --mirror", description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=rows, default=rows)
    parser.add_argument("--gigabytes", nargs="+", type=float, default=[1, 10])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--python", type=Path, help="one that has Plait; by default, a wheel is built")
    arguments = parser.parse_args()
    warnings.simplefilter("ignore", DeprecationWarning)  # pika's blocking connection
    python = arguments.python or install.venv(install.base_python(), install.wheel(install.base_python()))
    print("| Backlog | Mirror, messages/s | Other tool | Ratio | Mirror's peak memory |\n|-|-|-|-|-|")
    with tempfile.TemporaryDirectory(prefix="plait-mirror-") as folder:
        bench = Bench(Path(folder), python, arguments.rounds)
        for gigabytes in arguments.gigabytes if "kafka" in arguments.rows else ():
            bench.kafka(gigabytes)
        if "rabbitmq" in arguments.rows:
            bench.rabbitmq()
        if "finish" in arguments.rows:
            bench.finish()


if __name__ == "__main__":
    run_command(main)
