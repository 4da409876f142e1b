"""Demo: a week of earthquakes enters a three-node cluster by Kafka and leaves by the other four protocols.

                                                          ┌─> Plait SDK
    earthquakes.ndjson ─> confluent-kafka ─> topic quakes ┼─> pika (AMQP)
                                                          ├─> boto3 (SQS)
                                                          └─> redis-py (Redis Streams)

The consumers connect to the topic's leader, which is killed with SIGKILL halfway through. The demo then checks
that each event was stored once, and reached each consumer with its body and header. Run it with scripts/demo.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
import warnings
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import boto3
import botocore.config
import botocore.exceptions
import confluent_kafka
import pika
import redis

import plait.blocking

EVENTS_FILE = Path(__file__).parent / "data" / "earthquakes.ndjson"
TOPIC = "quakes"
LISTENERS = ("native", "kafka", "amqp", "sqs", "redis", "peer")
CHUNK_EVENTS = 100
"""Events that the producer has in flight."""
LEASE_MS = 5_000
"""The visibility timeout, after which SQS messages whose response was lost in the kill are delivered again."""
RECONNECT_S = 0.1
TIMEOUT_S = 120
"""Timeout of each wait. A normal run takes a few seconds."""

Event = tuple[str, bytes]
"""The header "event-id" and the body."""


class Node:
    """`plait serve` as a child process that can be killed and started again."""

    def __init__(self, folder: Path, addresses: dict[str, str], peers: str) -> None:
        folder.mkdir()
        self.addresses = addresses
        self._log, self._ready = folder / "log", folder / "ready.json"
        self._command = [sys.executable, "-m", "plait", "serve", "--initial", peers, "--http", "off"]
        self._command += ["--ready-file", str(self._ready), "--data", str(folder / "data")]
        for listener, address in addresses.items():
            self._command += [f"--{listener}", address]

    def start(self) -> None:
        self._ready.unlink(missing_ok=True)
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(self._command, stderr=log)

    def wait_ready(self) -> None:
        wait_until(lambda: self._ready.exists() or self._process.poll() is not None)
        if not self._ready.exists():
            sys.exit(self._log.read_text())
        self.id = json.loads(self._ready.read_text())["node_id"]

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


def start_cluster(folder: Path, stack: ExitStack) -> list[Node]:
    """Start three nodes on unused loopback ports. They are killed when `stack` closes."""
    with ExitStack() as sockets:

        def free_address() -> str:
            return f"127.0.0.1:{sockets.enter_context(socket.create_server(('127.0.0.1', 0))).getsockname()[1]}"

        addresses = [{listener: free_address() for listener in LISTENERS} for _ in range(3)]
    peers = ",".join(each["peer"] for each in addresses)
    nodes = [Node(folder / str(number), each, peers) for number, each in enumerate(addresses)]
    for node in nodes:
        node.start()
        stack.callback(node.kill)
    for node in nodes:
        node.wait_ready()
    return nodes


def wait_until(reached: Callable[[], object]) -> bool:
    """Return whether `reached()` became true within the timeout."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while not reached():
        if time.monotonic() > deadline_s:
            return False
        time.sleep(0.01)
    return True


def read_native(addresses: list[str]) -> Iterator[Event]:
    """The SDK reconnects by itself."""
    with plait.blocking.connect(",".join(addresses)) as client, client.topic(TOPIC).subscribe("sdk") as messages:
        for message in messages:
            yield dict(message.headers)["event-id"].decode(), message.value


def read_amqp(addresses: list[str]) -> Iterator[Event]:
    """A topic is a stream queue. After a lost connection, continue at the next offset on another node."""
    offset = 0
    for address in itertools.cycle(addresses):
        with (
            suppress(pika.exceptions.AMQPConnectionError),
            pika.BlockingConnection(pika.URLParameters(f"amqp://{address}")) as connection,
        ):
            channel = connection.channel()
            channel.basic_qos(prefetch_count=CHUNK_EVENTS)
            for method, properties, body in channel.consume(TOPIC, arguments={"x-stream-offset": offset}):
                yield properties.headers["event-id"], body
                offset = properties.headers["x-stream-offset"] + 1  # only after the event has been handled
                channel.basic_ack(method.delivery_tag)
        time.sleep(RECONNECT_S)


def read_sqs(addresses: list[str]) -> Iterator[Event]:
    """The queue TOPIC:NAME is a shared subscription. The broker remembers which messages were deleted."""
    session = boto3.Session("demo", "demo", region_name="us-east-1")
    config = botocore.config.Config(retries={"total_max_attempts": 1}, proxies={})
    for address in itertools.cycle(addresses):
        sqs = session.client("sqs", endpoint_url=f"http://{address}", config=config)
        with suppress(botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError):
            url = sqs.create_queue(QueueName=f"{TOPIC}:boto3")["QueueUrl"]
            while True:
                messages = sqs.receive_message(
                    QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=20, MessageAttributeNames=["event-id"]
                ).get("Messages", [])
                for message in messages:
                    yield message["MessageAttributes"]["event-id"]["StringValue"], message["Body"].encode()
                if done := [
                    {"Id": each["MessageId"], "ReceiptHandle": each["ReceiptHandle"]} for each in messages
                ]:
                    sqs.delete_message_batch(QueueUrl=url, Entries=done)
        time.sleep(RECONNECT_S)


def read_redis(addresses: list[str]) -> Iterator[Event]:
    """A topic is a stream. After a lost connection, continue after the last ID on another node."""
    last_id = b"0"
    for address in itertools.cycle(addresses):
        with suppress(redis.ConnectionError), redis.Redis.from_url(f"redis://{address}") as client:
            while True:
                for _, entries in client.xread({TOPIC: last_id}, count=CHUNK_EVENTS, block=1_000):
                    for entry_id, fields in entries:
                        yield fields[b"event-id"].decode(), fields[b"data"]
                        last_id = entry_id
        time.sleep(RECONNECT_S)


READERS = {
    "native": ("Plait SDK", read_native),
    "amqp": ("pika", read_amqp),
    "sqs": ("boto3", read_sqs),
    "redis": ("redis-py", read_redis),
}


class Consumer(threading.Thread):
    """Counts the deliveries of one protocol until every event has arrived."""

    def __init__(self, protocol: str, nodes: list[Node], events: dict[str, bytes]) -> None:
        super().__init__(daemon=True)
        self.protocol, self._events = protocol, events
        self.library, read = READERS[protocol]
        self._deliveries = read([node.addresses[protocol] for node in nodes])
        self.seen: Counter[str] = Counter()
        self.altered = 0

    def run(self) -> None:
        for event_id, body in self._deliveries:
            self.seen[event_id] += 1
            self.altered += body != self._events[event_id]
            if len(self.seen) == len(self._events):
                break
        self._deliveries.close()


def publish(nodes: list[Node], events: dict[str, bytes], consumers: list[Consumer]) -> int:
    """Publish through Kafka, and kill the first node halfway. Return the number of acknowledged events."""
    servers = ",".join(node.addresses["kafka"] for node in nodes)
    producer = confluent_kafka.Producer({"bootstrap.servers": servers, "enable.idempotence": True, "log_level": 0})
    outcomes: list[object] = []
    chunks = [list(events)[at : at + CHUNK_EVENTS] for at in range(0, len(events), CHUNK_EVENTS)]
    for number, chunk in enumerate(chunks):
        halfway = number == len(chunks) // 2
        if halfway:
            wait_until(lambda: all(each.seen or not each.is_alive() for each in consumers))
        for event_id in chunk:
            headers = {"event-id": event_id}
            producer.produce(TOPIC, events[event_id], headers=headers, on_delivery=lambda e, _: outcomes.append(e))
        if halfway:
            nodes[0].kill()
            killed_s = time.monotonic()
            print(f"killed node {nodes[0].id}, the topic's leader, after {len(outcomes):,} events (SIGKILL)")
        producer.flush(TIMEOUT_S)
        if halfway:
            print(f"publishing resumed after {time.monotonic() - killed_s:.1f} s; restarting the node")
            nodes[0].start()
    nodes[0].wait_ready()
    return outcomes.count(None)


def run(nodes: list[Node], events: dict[str, bytes]) -> bool:
    """Return whether every event was stored once and reached every consumer unchanged."""
    with plait.blocking.connect(",".join(node.addresses["native"] for node in nodes)) as client:
        topic = client.topic(TOPIC, lease_ms=LEASE_MS)

        def leader() -> int:
            return topic.describe().details["partitions_detail"][0]["leader"]

        wait_until(leader)
        leader_id = leader()
        nodes = sorted(nodes, key=lambda node: node.id != leader_id)
        consumers = [Consumer(protocol, nodes, events) for protocol in READERS]
        for consumer in consumers:
            consumer.start()
        acknowledged = publish(nodes, events, consumers)
        wait_until(lambda: not any(consumer.is_alive() for consumer in consumers))
        with topic.read(to_end=True) as reader:
            stored = sum(1 for _ in reader)

    row = "{:<5}{:<8}{:<17}{:>8}{:>7}{:>9}{:>13}".format
    print("\n" + row("", "", "client", "events", "lost", "altered", "redelivered"))
    print(row("in", "kafka", "confluent-kafka", f"{acknowledged:,}", "", "", "").rstrip())
    for each in consumers:
        count = len(each.seen)
        counts = count, len(events) - count, each.altered, each.seen.total() - count
        print(row("out", each.protocol, each.library, *(f"{number:,}" for number in counts)))
    print(f"\nthe topic holds {stored:,} events")
    complete = all(len(each.seen) == len(events) and not each.altered for each in consumers)
    return complete and acknowledged == stored == len(events)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="number of times to stream the data (default 3)")
    rounds = parser.parse_args().rounds
    if rounds < 1:
        parser.error(f"--rounds must be at least 1, not {rounds}")
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    warnings.filterwarnings("ignore", "BlockingConnection is deprecated")
    lines = EVENTS_FILE.read_bytes().splitlines()
    events = {f"{json.loads(line)['id']}/{number}": line for number in range(rounds) for line in lines}
    print(f"streaming {len(events):,} events from {EVENTS_FILE.name} through three nodes")
    with tempfile.TemporaryDirectory(prefix="plait-demo-") as folder, ExitStack() as stack:
        good = run(start_cluster(Path(folder), stack), events)
    print("nothing was lost, and nothing was stored twice" if good else "FAILED: see above")
    return 0 if good else 1


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        sys.exit(main())
    sys.exit(130)
