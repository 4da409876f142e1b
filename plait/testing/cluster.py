"""The value of the `plait_cluster` fixture."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from plait.common.ports import reserved_port
from plait.testing.controls import Controls
from plait.testing.process import POLL_S, BrokerProcess

if TYPE_CHECKING:
    import plait
    import plait.blocking

NODES = 3


class ClusterNode:
    """One node. Its addresses stay the same when it restarts."""

    def __init__(self, cluster: PlaitCluster, process: BrokerProcess) -> None:
        self._cluster = cluster
        self.address = process.address
        self.amqp_url = f"amqp://guest:guest@{process.amqp_address}/%2F"
        self.kafka_address = process.kafka_address
        self.sqs_url = f"http://{process.sqs_address}"
        self.redis_url = f"redis://{process.redis_address}"
        self.http_url = f"http://{process.http_address}/"
        self.process = process
        self.is_isolated = False

    def kill(self) -> None:
        """End the process with SIGKILL."""
        self.process.kill()
        self.is_isolated = False

    def restart(self) -> None:
        """Kill the node if it runs, and start it. Wait until it serves clients, if it can have a majority."""
        self.kill()
        self.process.start()
        if 2 * len(self._cluster.reachable()) > NODES:
            self.process.wait_until_ready()

    def isolate(self) -> None:
        """Cut the node off from the others. Clients can still reach it."""
        self._set_isolated(True)

    def reconnect(self) -> None:
        self._set_isolated(False)

    def _set_isolated(self, is_isolated: bool) -> None:
        self.process.call("POST", "testing", "isolate", isolated=is_isolated)
        self.is_isolated = is_isolated


class PlaitCluster(Controls):
    """Three nodes that only this test uses. Its clients use the default namespace."""

    def __init__(self, folder: Path, timeout_s: float, seed: int = 0, process_group: int | None = None) -> None:
        peers = [f"127.0.0.1:{reserved_port(self)}" for _ in range(NODES)]
        self.nodes: list[ClusterNode] = []
        for number, peer in enumerate(peers, 1):
            process = BrokerProcess(
                folder / f"node-{number}",
                timeout_s,
                f"--peer={peer}",
                f"--initial={','.join(peers)}",
                process_group=process_group,
                shared=folder,
            )
            self.nodes.append(ClusterNode(self, process))
        super().__init__([node.process for node in self.nodes], "", seed)
        self.address = ",".join(node.address for node in self.nodes)
        self.kafka_address = ",".join(node.kafka_address for node in self.nodes)
        self._timeout_s = timeout_s

    def restart(self) -> None:
        """Crash all nodes, and return when they are back on the same ports."""
        for node in self.nodes:
            node.kill()
        for process in self._processes:
            process.start()
        for process in self._processes:
            process.wait_until_ready()

    def close(self) -> None:
        for node in self.nodes:
            node.kill()

    def connect(self, **options: Any) -> plait.connect:
        """Connect for use with `async with`. Takes the options of `plait.connect`."""
        import plait

        return plait.connect(self.address, **options)

    def connect_blocking(self, **options: Any) -> plait.blocking.connect:
        import plait.blocking

        return plait.blocking.connect(self.address, **options)

    def reachable(self) -> list[ClusterNode]:
        """Return the nodes that are not killed, paused or isolated."""
        return [
            node
            for node in self.nodes
            if node.process.is_running and not (node.is_isolated or node.process.is_paused)
        ]

    def leader(self, name: str, partition: int = 0) -> ClusterNode:
        """Return the leader of a queue's or topic's partition, after any election. Raises NotFound or TimedOut."""
        import plait.blocking

        deadline_s = time.monotonic() + self._timeout_s
        with plait.blocking.connect(self._control_node().address) as client:
            while time.monotonic() < deadline_s:
                with suppress(plait.Unavailable):
                    partitions = client.describe(name).details["partitions_detail"]
                    if not 0 <= partition < len(partitions):
                        raise plait.NotFound(f"{name} has no partition {partition}")
                    leader: int | None = partitions[partition].get("leader")
                    # Node ids count from 1, in the order of `nodes`.
                    if leader and self.nodes[leader - 1] in self.reachable():
                        return self.nodes[leader - 1]
                time.sleep(POLL_S)
        raise plait.TimedOut(f"partition {partition} of {name} got no leader within {self._timeout_s:g} s")

    def _control_node(self) -> BrokerProcess:
        """Return a node of the majority, to send a control request to."""
        nodes = self.reachable()
        if 2 * len(nodes) < NODES:
            raise RuntimeError("the cluster has no majority; restart or reconnect a node first")
        # The request may move the clock. That must not happen while a starting node compares clocks with its
        # peers.
        for node in nodes:
            node.process.wait_until_ready()
        return nodes[0].process
