"""Nodes that count their calls, and a way to make several requests arrive in one turn (Linux only)."""

import signal
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from plait.broker_process import BrokerProcess
from tests.calls.counted_node import count_calls, take_calls
from tests.integration.clusters import free_port

PROTOCOLS = ("native", "amqp", "kafka", "sqs", "redis")
TIMEOUT_S = 60
CONNECTIONS_MAX = 50


class Cluster:
    def __init__(self, brokers, ports, pool):
        self.nodes = len(brokers)
        self.ports = ports[0]
        """The first node's port for each protocol."""
        self._brokers = brokers
        self._client_ports = {each[name] for each in ports for name in PROTOCOLS}
        self._pool = pool

    def take_calls(self):
        """Return the calls of all nodes since the last time, by `file:function`."""
        return sum(map(take_calls, self._brokers), Counter())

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
        for broker in self._brokers:
            broker.process.send_signal(number)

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
        brokers = []
        for n in range(nodes):
            flags = [f"--{name}=127.0.0.1:{port}" for name, port in ports[n].items()]
            brokers.append(
                BrokerProcess(folder / f"node-{n}", flags + ([f"--initial={peers}"] if nodes > 1 else []))
            )
            count_calls(brokers[-1])
            stack.callback(brokers[-1].check_log)
            stack.callback(brokers[-1].kill)
            brokers[-1].launch()
        for broker in brokers:
            broker.wait_ready()
        yield Cluster(brokers, ports, pool)


def _wait(condition):
    until_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < until_s, "timed out"
        time.sleep(0.002)
