"""Measures tiered topics against local ones, with three nodes, Kafka clients and MinIO on loopback."""

import argparse
import fcntl
import os
import socket
import sys
import tempfile
import time
import zlib
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from multiprocessing import get_context
from pathlib import Path
from statistics import median, quantiles
from threading import Thread

from confluent_kafka import Consumer, Producer, TopicPartition

import plait.blocking
from tests.chaos.disks import run
from tests.compare import brokers
from tests.compare.archive import spread
from tests.compare.processes import Processes
from tests.integration.backup.minio import Minio

PARTITIONS, RECORD_BYTES, ROUNDS, PROBE_S = 3, 10_000, 3, 8


class Delay:
    """A proxy that delays each request to the store."""

    def __init__(self, url):
        self.delay_s, self._target = 0, ("127.0.0.1", int(url.rpartition(":")[2]))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            ends = self._listener.accept()[0], socket.create_connection(self._target)
            for each in ends:
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            Thread(target=self._requests, args=ends, daemon=True).start()
            Thread(target=self._responses, args=ends, daemon=True).start()

    def _requests(self, client, store):
        with suppress(OSError):
            while data := client.recv(1 << 16):
                if data.startswith((b"GET /", b"PUT /")):
                    time.sleep(self.delay_s)
                store.sendall(data)
            store.shutdown(socket.SHUT_WR)

    def _responses(self, client, store):
        """A copy would take CPU time from what is measured."""
        output, into = os.pipe()
        fcntl.fcntl(into, fcntl.F_SETPIPE_SZ, 1 << 20)
        with suppress(OSError), open(output), open(into, "w"):
            while size := os.splice(store.fileno(), into, 1 << 20):
                while size:
                    size -= os.splice(output, client.fileno(), size)
            client.shutdown(socket.SHUT_WR)


class Site:
    def __init__(self, nodes, ports, client):
        self.nodes, self.client = nodes, client
        self.kafka = {"bootstrap.servers": f"127.0.0.1:{ports['kafka']}", "log_level": 0}

    def fill(self, name, size_gb, **settings):
        """Return the number of records. Each key has the record's offset and checksum."""
        self.client.topic(name, partitions=PARTITIONS, **settings)
        options = {"enable.idempotence": True, "queue.buffering.max.kbytes": 32_000, "delivery.timeout.ms": 0}
        producer, bodies = Producer(self.kafka | options), [os.urandom(RECORD_BYTES) for _ in range(1_000)]
        for number in range(records := round(size_gb * 1e9 / RECORD_BYTES)):
            while len(producer) > 2_000:
                producer.poll(0.01)
            body = bodies[number % len(bodies)]
            producer.produce(name, body, _key(number // PARTITIONS, body), number % PARTITIONS)
        producer.flush()
        return records

    def local_bytes(self, name):
        return sum(each["local_bytes"] for each in self.client.describe(name).details["partitions_detail"])

    def replace_node(self, node_id):
        """Return the time from the start of a new node until the old one has left."""
        time.sleep(10)  # for the nodes to delete their unneeded files
        os.sync()
        began_s, nodes = time.perf_counter(), self.client.cluster_status()["nodes"]
        flags = [
            f"--{each}=127.0.0.1:{port}"
            for each, port in zip(("native", "peer", "kafka"), brokers.free_ports(3), strict=True)
        ]
        flags += ["--data", f"new-{node_id}", "--join", nodes[0]["peer"]]
        self.nodes.spawn(sys.executable, "-m", "plait", "serve", *flags)
        _until(lambda: sum(each["heard"] for each in self.client.cluster_status()["nodes"]) > len(nodes))
        self.client.change_node(node_id, "leaving")
        _until(lambda: len(self.client.cluster_status()["nodes"]) == len(nodes))
        return time.perf_counter() - began_s

    def probe(self):
        """Return the p99 of a publish, and of the time until it is read, with 5 ms between them."""
        topic, published, read, until_s = self.client.topic("tiered"), [], [], time.perf_counter() + PROBE_S
        with topic.read(from_="end") as reader:
            while (began_s := time.perf_counter()) < until_s:
                topic.publish(bytes(1_000), partition=len(read) % PARTITIONS)
                published.append(time.perf_counter() - began_s)
                next(iter(reader))
                read.append(time.perf_counter() - began_s)
                time.sleep(0.005)
        return [1_000 * quantiles(each, n=100)[-1] for each in (published, read)]


def _key(offset, body):
    return b"%d %d" % (offset, zlib.crc32(body))


def _evict(files):
    for path in files:
        with suppress(OSError), path.open() as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _until(condition):
    while not condition():
        time.sleep(0.1)


def read(kafka, name, records, *, at_least_s=0, each_tenth=None):
    """Return the rate in MB/s. With `each_tenth`, also check every record."""
    began_s, total = time.perf_counter(), 0
    while not total or time.perf_counter() < began_s + at_least_s:
        with closing(
            Consumer(kafka | {"group.id": "-", "enable.auto.commit": False, "fetch.queue.backoff.ms": 1})
        ) as consumer:
            consumer.assign([TopicPartition(name, each, 0) for each in range(PARTITIONS)])
            offsets = [0] * PARTITIONS
            for number in range(1, records + 1):
                record = consumer.poll(60)
                assert not record.error()
                if each_tenth:
                    assert record.key() == _key(offsets[record.partition()], record.value())
                    offsets[record.partition()] += 1
                    if number % (records // 10) == 0:
                        each_tenth()
        total += records
    return total * RECORD_BYTES / 1e6 / (time.perf_counter() - began_s)


@contextmanager
def running(folder, variables, disk_bytes=0):
    variables = variables | {"PLAIT_ARCHIVE": Minio.url, "PLAIT_ARCHIVE_INTERVAL": "2s"}
    with ExitStack() as disks, Processes(folder, variables) as nodes:
        for place in (f"{folder}/node-{n}" for n in range(3) if disk_bytes):
            run("mkfs.ext4", "-q", "-m0", f"{place}.img", f"{disk_bytes >> 10}k")
            run("mount", "--mkdir", "-o", "loop", f"{place}.img", place)
            disks.callback(run, "umount", "--lazy", place)
        ports = brokers.plait(nodes, 3, Path(sys.executable)).ports
        with plait.blocking.connect(f"127.0.0.1:{ports['native']}") as client:
            yield Site(nodes, ports, client)


def size(folder, minio, size_gb):
    with running(folder, minio.variables, round(size_gb * 1e8)) as site:
        began_s, memory = time.perf_counter(), []
        records = site.fill("large", size_gb, local_retention_bytes=round(size_gb * 1e7 / PARTITIONS))
        yield (
            f"Publishing {size_gb:g} GB to disks of a tenth of that",
            f"{size_gb * 1e3 / (time.perf_counter() - began_s):.0f} MB/s",
        )
        rate = read(
            site.kafka, "large", records, each_tenth=lambda: memory.append(site.nodes.memory_bytes() >> 20)
        )
        yield "Reading and checking all of it", f"{rate:.0f} MB/s"
        yield "Memory of the nodes and the archiver after each tenth, MiB", ", ".join(map(str, memory))


def reads(folder, minio, size_gb):
    delay = Delay(minio.variables["AWS_ENDPOINT_URL"])
    for delay_ms, variables in (0, {}), (30, {"AWS_ENDPOINT_URL": delay.url}):
        with (
            running(folder / str(delay_ms), minio.variables | variables) as site,
            ProcessPoolExecutor(1, get_context("spawn"), os.setsid) as pool,
        ):
            site.fill("local", size_gb / 25)
            records = site.fill("tiered", size_gb / 25, local_retention_ms=1)
            _until(lambda: not site.local_bytes("tiered"))
            site.client.change("tiered", local_retention_ms=3_600_000)
            os.sync()
            delay.delay_s = delay_ms / 1_000
            for source in "disk", "the page cache":
                rates = []
                for name in ["tiered", "local"] * ROUNDS:
                    _evict(folder.parent.rglob("*") if source == "disk" else ())
                    rates.append(pool.submit(read, site.kafka, name, records).result())
                ratios = spread([a / b for a, b in zip(rates[::2], rates[1::2], strict=True)])
                yield (
                    f"Reading, archive / local, from {source}, {delay_ms} ms added",
                    f"{ratios}; {median(rates[::2]):.0f} MB/s",
                )
            yield from () if delay_ms else _tails(site, pool, records)


def _tails(site, pool, records):
    found = {"quiet": [], "tiered": [], "local": []}
    for name in [*found] * ROUNDS:
        reader = name != "quiet" and pool.submit(read, site.kafka, name, records, at_least_s=PROBE_S)
        found[name].append(site.probe())
        assert not reader or reader.result()
    for at, what in enumerate(("publishes", "recent reads")):
        yield f"p99 of {what}, quiet, ms", spread([each[at] for each in found["quiet"]], 1)
        for name in "tiered", "local":
            ratios = [a[at] / b[at] for a, b in zip(found[name], found["quiet"], strict=True)]
            yield f"p99 of {what}, beside a reader of old {name} records / quiet", spread(ratios)


def replacement(folder, minio, size_gb):
    with running(folder, minio.variables) as site:
        site.fill("log", size_gb / 4)
        written = site.client.cluster_status()["archives"][0]["checkpoint"]
        _until(lambda: site.client.cluster_status()["archives"][0]["checkpoint"] > written + 1)
        local_s = site.replace_node(3)
        site.client.change("log", local_retention_bytes=round(size_gb * 5e6 / PARTITIONS))
        _until(lambda: site.local_bytes("log") < size_gb * 1e7)
        tiered_s = site.replace_node(2)
    yield f"Replacing a node with {size_gb / 4:g} GB, untiered / tiered", f"{local_s:.1f} / {tiered_s:.1f} s"


def main():
    parts = {each.__name__: each for each in (size, reads, replacement)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workloads", nargs="+", choices=parts, default=parts)
    parser.add_argument("--size-gb", type=float, default=20, help="needs twice as much disk (default: 20)")
    options = parser.parse_args()
    print("| Measure | Result |\n|-|-:|")
    for name in options.workloads:
        with tempfile.TemporaryDirectory() as folder, Minio(Path(folder, "minio")) as minio:
            for row in parts[name](Path(folder, name), minio, options.size_gb):
                print("|", " | ".join(row), "|", flush=True)


if __name__ == "__main__":
    main()
