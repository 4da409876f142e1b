"""Nodes that count their calls, and a way to make several requests arrive in one turn (Linux only)."""

import json
import signal
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from plait.bench.harness.broker_process import environment
from tests.calls.counted_node import REPORT
from tests.integration.clusters import free_port
from tests.tidy.repository import ROOT

PROTOCOLS = ("native", "amqp", "kafka", "sqs", "redis")
TIMEOUT_S = 60
CONNECTIONS_MAX = 50


class Cluster:
    def __init__(self, processes, ports, pool):
        self.nodes = len(processes)
        self.ports = ports[0]
        """The first node's port for each protocol."""
        self._processes = processes
        self._client_ports = {each[name] for each in ports for name in PROTOCOLS}
        self._pool = pool

    def take_calls(self):
        """Return the calls of all nodes since the last time, by `file:function`."""
        calls = Counter()
        for process in self._processes:
            process.send_signal(REPORT)
            calls.update(json.loads(process.stdout.readline()))
        return calls

    def at_once(self, requests):
        """Call functions that each send one request on their own connection, and return their results.

        The nodes are paused until every request has arrived, so the batching does not depend on timing.
        """
        self._signal(signal.SIGSTOP)
        try:
            futures = [self._pool.submit(each) for each in requests]
            _wait(lambda: self._readable() + sum(each.done() for each in futures) >= len(futures))
        finally:
            self._signal(signal.SIGCONT)
        return [each.result(TIMEOUT_S) for each in futures]

    def _signal(self, number):
        for process in self._processes:
            process.send_signal(number)

    def _readable(self):
        """Count the client connections on which a node has unread input."""
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
        return sum(int(row[1][-4:], 16) in self._client_ports and int(row[4][-8:], 16) > 0 for row in rows)


@contextmanager
def running_cluster(folder, nodes):
    ports = [{name: free_port() for name in (*PROTOCOLS, "peer", "http")} for _ in range(nodes)]
    peers = ",".join(f"127.0.0.1:{each['peer']}" for each in ports)
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(CONNECTIONS_MAX))
        processes = []
        for n in range(nodes):
            flags = [f"--{name}=127.0.0.1:{port}" for name, port in ports[n].items()]
            flags += [f"--data={folder}/node-{n}", f"--ready-file={folder}/ready-{n}"]
            flags += [f"--initial={peers}"] if nodes > 1 else []
            process = subprocess.Popen(
                [sys.executable, "-m", "tests.calls.counted_node", "serve", *flags],
                cwd=ROOT,
                env=environment({}),
                stdout=subprocess.PIPE,
                stderr=stack.enter_context(open(folder / f"node-{n}.log", "w")),
            )
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        _wait(lambda: all((folder / f"ready-{n}").exists() for n in range(nodes)))
        yield Cluster(processes, ports, pool)


def _wait(condition):
    until_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < until_s, "timed out"
        time.sleep(0.002)
