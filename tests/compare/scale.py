"""Measures a new byte limit against RabbitMQ, the cost of idle readers, and memory under churn, on one node."""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from contextlib import AsyncExitStack, contextmanager
from itertools import count
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import pika
import redis
from confluent_kafka import Producer

import plait
import plait.blocking
from tests.compare import brokers
from tests.compare.archive import spread
from tests.compare.processes import Processes

MESSAGES, READERS, CONNECTIONS = 100_000, 20_000, 200


@contextmanager
def running(folder, **variables):
    with Processes(folder, variables) as processes:
        yield brokers.plait(processes, 1, Path(sys.executable))


def _amqp(cluster):
    return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", cluster.ports["amqp"]))


def _trim_s(cluster, api_port, name, sizes):
    with _amqp(cluster) as connection:
        (channel := connection.channel()).queue_declare(name, durable=True)
        for number in range(MESSAGES):
            channel.basic_publish("", name, bytes(100 + number % sizes), pika.BasicProperties(delivery_mode=2))

        def wait_for(condition):
            while not condition(channel.queue_declare(name, passive=True).method.message_count):
                time.sleep(0.02)

        wait_for(MESSAGES.__eq__)
        policy = json.dumps({"pattern": f"^{name}$", "definition": {"max-length-bytes": 1_000}}).encode()
        headers = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q=", "Content-Type": "application/json"}  # guest
        url, began_s = f"http://127.0.0.1:{api_port}/api/policies/%2F/{name}", time.perf_counter()
        build_opener(ProxyHandler({})).open(Request(url, policy, headers, method="PUT")).close()
        wait_for(lambda left: left <= 10)
        return time.perf_counter() - began_s


def trim(folder, options):
    ours, theirs = brokers.free_ports(2)
    with (
        running(folder / "plait", PLAIT_RABBITMQ_API=f"127.0.0.1:{ours}") as node,
        Processes(folder / "peer") as others,
    ):
        settings = f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {theirs}\n"
        sides = (node, ours), (brokers.rabbitmq(others, 1, settings, "rabbitmq_management"), theirs)
        for sizes in 1, 50:
            times = [[_trim_s(*side, f"q{sizes}-{n}", sizes) for side in sides] for n in range(options.rounds)]
            yield (
                f"Trimming bodies of {sizes} size(s), Plait / RabbitMQ, s",
                " / ".join(map(spread, zip(*times, strict=True))),
            )


def readers(folder, _):
    async def measure(node):
        async with AsyncExitStack() as stack:
            opened = []
            for _ in range(CONNECTIONS):
                client = await stack.enter_async_context(plait.connect(f"127.0.0.1:{node.ports['native']}"))
                topic = await client.topic("idle")
                opened += [
                    await stack.enter_async_context(topic.read(from_=0)) for _ in range(READERS // CONNECTIONS)
                ]
            before_s = node.processes.cpu_s()
            await asyncio.sleep(60)
            share, began_s = (node.processes.cpu_s() - before_s) / 60, time.perf_counter()
            await topic.publish(b"x")
            assert all([(await anext(aiter(each))).value == b"x" for each in opened])
            return f"{share:.0%} of a core; {time.perf_counter() - began_s:.1f} s"

    with running(folder) as node:
        yield f"{READERS:,} idle readers; until all have a new record", asyncio.run(measure(node))


def churn_once(node, name):
    with _amqp(node) as connection:
        channel = connection.channel()
        for queue in channel.queue_declare("", exclusive=True), channel.queue_declare(name, auto_delete=True):
            channel.queue_bind(queue.method.queue, "amq.direct", name)
        channel.basic_publish("amq.direct", name, bytes(100))
        channel.basic_ack(next(channel.consume(name))[0].delivery_tag)
    with plait.blocking.connect(f"127.0.0.1:{node.ports['native']}") as client:
        (queue := client.queue(f"{name}-q")).publish(bytes(100))
        with queue.consume() as consumer:
            next(consumer).ack()
        client.delete(queue.name)
    with redis.Redis("127.0.0.1", node.ports["redis"]) as client:
        client.xadd(f"{name}-s", {"a": "b"})
        client.delete(f"{name}-s")
    Producer({"bootstrap.servers": f"127.0.0.1:{node.ports['kafka']}", "log_level": 0}).list_topics(timeout=60)


def churn(folder, options):
    with running(folder) as node:
        numbers, began_s = count(), time.monotonic()
        for minutes in (options.minutes * step / 12 for step in range(1, 13)):
            sizes = []
            while time.monotonic() < began_s + 60 * minutes:
                churn_once(node, f"churn-{(number := next(numbers))}")
                sizes.append(node.processes.memory_bytes() >> 20)
                time.sleep(max(0, began_s + number / options.rate - time.monotonic()))
            yield f"Memory until minute {minutes:g} and round {number:,}, MiB", spread(sizes, 0)


def main():
    parts = {each.__name__: each for each in (trim, readers, churn)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workloads", nargs="+", choices=parts)
    parser.add_argument("--rounds", type=int, default=3, help="of trim (default: 3)")
    parser.add_argument("--minutes", type=float, default=120, help="of churn (default: 120)")
    parser.add_argument("--rate", type=float, default=2, help="rounds of churn per second (default: 2)")
    options = parser.parse_args()
    print("| Measure | Result |\n|-|-:|")
    for name in options.workloads:
        with tempfile.TemporaryDirectory() as folder:
            for row in parts[name](Path(folder, name), options):
                print("|", " | ".join(row), "|", flush=True)


if __name__ == "__main__":
    main()
